use std::collections::BTreeMap;
use std::path::Path;

use prism_q::circuit::openqasm::parse_dynamic;
use prism_q::{DynamicProgram, PrismError};

use super::QasmError;
use super::aliases::OUT_OF_BOUNDS_OFFSET;
use super::lexer::{Position, Token, to_source};
use crate::Register;

/// The separator between a local variable's name and its unique suffix.
pub(super) const LOCAL_NAME_MARKER: &str = "__local";

/// The name of the subroutine that checks the width of an argument.
pub(super) const WIDTH_CHECK: &str = "width__local";

/// Parts of the messages about common errors, each with its hint.
const HINTS: [(&str, &str); 5] = [
    ("is already an alias", "an alias in a `for` cannot be joined with `++`"),
    ("`^` takes", "a power is written `**`"),
    ("expected `;`", "a comma may be missing here, or a `;` at the end of the line before"),
    ("invalid qubit index", "indexes begin at 0, and a range like [0:3] includes its end"),
    ("not a known gate", "the standard gates are written in lower case; others need a definition by `gate`"),
];

/// A declaration of bits.
#[derive(Debug)]
pub(super) struct BitRegister {
    /// The name; `None` for a local variable.
    pub(super) name: Option<String>,
    pub(super) is_output: bool,
    pub(super) width: Option<Vec<Token>>,
}

/// A program as one text that the library can parse.
#[derive(Debug)]
pub(crate) struct Lowered {
    pub(crate) text: String,
    pub(crate) warnings: Vec<QasmError>,
    file: String,
    /// The origin of each line of the text.
    origins: Vec<Position>,
    constants: String,
    registers: Vec<BitRegister>,
}

impl Lowered {
    pub(super) fn new(
        file: &Path,
        tokens: &[Token],
        constants: &[Token],
        registers: Vec<BitRegister>,
        warnings: Vec<QasmError>,
    ) -> Self {
        let mut text = String::new();
        let mut origins: Vec<Position> = Vec::new();
        let mut after_pragma = false;
        for token in tokens {
            if origins.is_empty() {
                origins.push(token.at.clone());
            } else if token.spaced && (origins.last() != Some(&token.at) || token.is_pragma() || after_pragma) {
                text.push('\n');
                origins.push(token.at.clone());
            } else if token.spaced {
                text.push(' ');
            }
            text.push_str(&token.text);
            after_pragma = token.is_pragma();
        }
        Self { text, warnings, file: file.display().to_string(), origins, constants: to_source(constants), registers }
    }

    /// Parses the text with the library.
    pub(crate) fn parse(&self) -> Result<DynamicProgram, QasmError> {
        parse_dynamic(&self.text).map_err(|error| self.explain(&error))
    }

    /// Returns the location of each `while` in the files, by its line in the text.
    pub(crate) fn loops(&self) -> BTreeMap<usize, String> {
        let lines = (1..).zip(self.text.lines().zip(&self.origins));
        lines.filter(|(_, (text, _))| text.contains("while")).map(|(line, (_, at))| (line, at.to_string())).collect()
    }

    /// Returns the registers that make up a result: those marked `output`, or else all global ones.
    pub(crate) fn results(&self) -> Result<Vec<Register>, QasmError> {
        let has_outputs = self.registers.iter().any(|register| register.is_output);
        let mut widths: BTreeMap<String, usize> = BTreeMap::new();
        let mut results = Vec::new();
        let mut offset = 0;
        for register in &self.registers {
            let written = register.width.as_deref().map_or_else(|| "1".to_owned(), to_source);
            let width = match written.parse().ok().or_else(|| widths.get(&written).copied()) {
                Some(width) => width,
                None => self.evaluate_width(&written)?,
            };
            widths.insert(written, width);
            let name = if register.is_output || !has_outputs { register.name.clone() } else { None };
            results.extend(name.map(|name| Register { name, offset, width }));
            offset += width;
        }
        Ok(results)
    }

    fn evaluate_width(&self, width: &str) -> Result<usize, QasmError> {
        let program = parse_dynamic(&format!("{} bit[{width}] {WIDTH_CHECK};", self.constants));
        let problem = |_| self.error(format!("the width `{}` of a register is not a constant", demangle_names(width)));
        program.map(|program| program.num_classical_bits()).map_err(problem)
    }

    /// Returns an error for the whole file.
    pub(crate) fn error(&self, message: impl Into<String>) -> QasmError {
        QasmError::new(&self.file, message)
    }

    /// Converts a library error, mapping its location back to the source files.
    fn explain(&self, error: &PrismError) -> QasmError {
        let (line, message) = match error {
            PrismError::Parse { line, message } if is_wrong_width(message) => {
                (*line, "an argument has a different number of qubits than the subroutine declares".to_owned())
            }
            // The column is that of the rewritten text.
            PrismError::Parse { line, message } => {
                (*line, message.split(" at column ").next().unwrap_or(message).into())
            }
            PrismError::UndefinedRegister { line, name } => (*line, format!("`{name}` is not declared")),
            PrismError::UnsupportedConstruct { line, construct } if !construct.contains(' ') => {
                (*line, format!("`{construct}` is not a known gate or statement"))
            }
            PrismError::UnsupportedConstruct { line, construct } => (*line, format!("not supported: {construct}")),
            PrismError::InvalidQubit { index, .. } | PrismError::InvalidClassicalBit { index, .. }
                if *index >= OUT_OF_BOUNDS_OFFSET / 2 =>
            {
                (
                    self.first_line_with(error),
                    "an index or an argument does not fit the width of an alias or a parameter".into(),
                )
            }
            other => (self.first_line_with(other), without_line(&other.to_string())),
        };
        let message = demangle_names(&message);
        let hint = HINTS.iter().find(|(part, _)| message.contains(part)).map(|(_, hint)| (*hint).to_owned());
        let place = self.origins.get(line.wrapping_sub(1)).map_or_else(|| self.file.clone(), Position::to_string);
        QasmError { place, message, hint }
    }

    /// Finds the line of an error that names none, by bisection: the first one up to which the text has that error.
    fn first_line_with(&self, error: &PrismError) -> usize {
        let ends: Vec<usize> = self.text.match_indices('\n').map(|(end, _)| end).collect();
        let has_error = |end: usize| {
            let start = &self.text[..end];
            let open = start.matches('{').count().saturating_sub(start.matches('}').count());
            parse_dynamic(&format!("{start}\n{}", "}".repeat(open))).err().as_ref() == Some(error)
        };
        ends.partition_point(|end| !has_error(*end)) + 1
    }
}

fn is_wrong_width(message: &str) -> bool {
    message.contains(WIDTH_CHECK) || message.contains("- 1:-1]")
}

/// Strips the generated suffixes from the names in a message.
fn demangle_names(message: &str) -> String {
    let mut parts = message.split(LOCAL_NAME_MARKER);
    let first = parts.next();
    first.into_iter().chain(parts.map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()))).collect()
}

/// Strips the line number of the lowered source from a message.
fn without_line(message: &str) -> String {
    match message.split_once(" at line ") {
        Some((before, after)) => format!("{before}{}", after.trim_start_matches(|c: char| c.is_ascii_digit())),
        None => message.to_owned(),
    }
}
