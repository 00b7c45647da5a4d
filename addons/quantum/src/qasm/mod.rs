//! The layer between OpenQASM as users write it and the part of it that `prism-q` parses.
//!
//! It rewrites source text, and evaluates nothing. The result is one text without includes, which is all that replicas get.
//!
//! | file | purpose |
//! |---|---|
//! | `sources.rs`, `lexer.rs` | files as tokens that know their file and line |
//! | `statement.rs` | tokens as a tree of statements |
//! | `lower.rs`, `declarations.rs` | scopes, declarations, inputs and checks |
//! | `calls.rs` | subroutines, inlined at their calls |
//! | `aliases.rs` | aliases and parameters in `for` loops |
//! | `expression.rs` | operators, literals and conditions that the library lacks or misreads |
//! | `widths.rs` | bit operations and angles, which the library computes without their widths |
//! | `traps.rs` | the arithmetic of OpenQASM 2, and warnings about that of version 3 |
//! | `gates.rs` | missing gates of `qelib1.inc`, and gates that are not unitary |
//! | `text.rs` | the resulting text, and the library's errors with their locations in the files |

mod aliases;
mod calls;
mod declarations;
mod expression;
mod gates;
mod lexer;
mod lower;
mod sources;
mod statement;
mod text;
mod traps;
mod widths;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub(crate) use self::lower::lower;
pub(crate) use self::text::Lowered;

/// An OpenQASM file and its parse options.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct QasmFile {
    /// The file. It may include files of its directory and below.
    pub path: PathBuf,
    /// The values of its `input` declarations.
    pub inputs: BTreeMap<String, f64>,
    /// True to omit, with a warning, measurements of undeclared registers and gates that name a qubit twice.
    pub lenient: bool,
}

/// An error or warning in an OpenQASM file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QasmError {
    /// The file and line, like `bell.qasm:4`; only the file if no single line is at fault.
    pub place: String,
    /// The error message.
    pub message: String,
    /// A suggested fix.
    pub hint: Option<String>,
}

impl QasmError {
    pub(crate) fn new(place: impl fmt::Display, message: impl Into<String>) -> Self {
        Self { place: place.to_string(), message: message.into(), hint: None }
    }

    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}

impl fmt::Display for QasmError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.message)
    }
}

impl std::error::Error for QasmError {}
