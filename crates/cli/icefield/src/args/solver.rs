use clap::builder::{PossibleValuesParser, TypedValueParser};
use icefield_spec::SolverChoice;

/// The value of `--solver`.
#[derive(Debug, Clone, Copy)]
pub enum SolverArg {
    /// Solvers that need no add-on.
    BuiltIn(SolverChoice),
    /// The solver of the quantum add-on, which runs on this machine.
    Qaoa,
}

impl Default for SolverArg {
    fn default() -> Self {
        Self::BuiltIn(SolverChoice::default())
    }
}

impl SolverArg {
    /// Returns the parser for the names of all solvers.
    pub fn parser() -> impl TypedValueParser<Value = Self> {
        let all = || {
            let built_in = SolverChoice::ALL.map(|(word, choice)| (word, Self::BuiltIn(choice)));
            built_in.into_iter().chain([("qaoa", Self::Qaoa)])
        };
        let find =
            move |word: String| all().find(|(own, _)| *own == word).map(|(_, solver)| solver).ok_or("no such solver");
        PossibleValuesParser::new(all().map(|(word, _)| word)).try_map(find)
    }
}
