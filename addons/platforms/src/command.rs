//! The input and the messages that the commands of both add-ons share.

use icefield::paint::{one_line, style};
use icefield::platform::SpecSource;
use icefield::{CommandError, output};
use icefield_lang::PLATFORM_VARIABLE;
use icefield_spec::ResolvedSpec;

use crate::{Difference, PackageFiles, Rejected, program_files, summary};

/// A spec with its closures built and the files of its programs read.
pub struct LoadedSpec {
    /// The resolved spec to compile for the platform.
    pub spec: ResolvedSpec,
    /// The files of its packages.
    pub packages: PackageFiles,
}

impl LoadedSpec {
    /// Evaluates and builds a file, and reads its packages. It blocks, so call it outside an async runtime.
    pub fn load(source: &SpecSource<'_>) -> Result<Self, CommandError> {
        let spec = source.build()?;
        Ok(Self { packages: program_files::read(&spec)?, spec: spec.resolve() })
    }
}

impl From<Rejected> for CommandError {
    fn from(Rejected(reasons): Rejected) -> Self {
        let error = summary(&reasons)
            .into_iter()
            .fold(Self::new("the spec uses features that this platform does not support"), Self::cause);
        error.hint(format!("use var({PLATFORM_VARIABLE:?}, default = \"icefield\") to vary the spec by platform"))
    }
}

/// Writes a line for each difference to stderr.
pub fn report(differences: &[Difference]) {
    for line in summary(differences) {
        warn(&one_line(line));
    }
}

/// Writes a warning to stderr.
pub fn warn(text: &str) {
    output::print_to_stderr(&format!("{} {text}\n", style("!").yellow().for_stderr()));
}
