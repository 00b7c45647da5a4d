//! Evaluation of Starlark: turns `icefield.star` and the files it loads into a [`Spec`](icefield_spec::Spec).
//!
//! [`evaluate`] is pure: files come from a [`Loader`] and external values from `vars`. There is no clock, no network
//! and no environment, so the same files always give the same spec. Evaluation does not stop at the first error:
//!
//! - A function with an invalid argument records a [`Diagnostic`] that points at the argument, and continues.
//! - An undefined name, a file that cannot be loaded or a value that could not be made is replaced by a placeholder.
//!   All functions accept it silently, so each error is reported once and hides no other.
//! - A statement that fails in the language itself (`1 + "a"`) is reported, and evaluation continues with the next one.
//! - Problems that [`Spec::validate`](icefield_spec::Spec::validate) finds are traced back to the call and the argument
//!   that caused them.
//!
//! Files may be too large, or never finish. [`Limits`] bound steps, memory, depth and size, but the interpreter only checks them
//! between steps. So [`evaluate_isolated`] runs the evaluation in a separate process, in which the kernel limits memory and time.
//! The caller provides the command that starts this process, and the command calls [`worker_main`].
//!
//! `functions/` has the functions of the language, one file for each topic. Each function is a table entry that
//! contains both its documentation and its code, so [`docs`], suggestions and behaviour always agree.
//!
//! | module | content |
//! |---|---|
//! | `evaluate` | the entry point: the root file, validation, the result |
//! | `module`, `loaded`, `resume` | a file: parsing, loading, running, continuing after a failed statement |
//! | `library` | the built-in modules of the directory `library/`, such as `postgres()` |
//! | `session` | everything that an evaluation collects |
//! | `call`, `arg` | a call of a function, and its arguments read as types |
//! | `call_site`, `source` | the locations of calls and of their arguments in the text |
//! | `blame`, `clue` | the way from a problem of the spec to the text that caused it |
//! | `infrastructure`, `reference` | the declarations beside the spec, and values that only Terraform will know |
//! | `diagnostic`, `render` | messages to the author, and their formatting |
//! | `watch` | the location where a file is busy when it hits a limit |
//! | `isolated`, `worker`, `directory` | the separate process, and access to the file system |

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod arg;
mod blame;
mod call;
mod call_site;
mod call_syntax;
mod clue;
mod component;
mod declarations;
mod diagnostic;
mod directory;
mod docs;
mod edit;
mod evaluate;
mod failure;
mod functions;
mod infrastructure;
mod isolated;
mod library;
mod limits;
mod loaded;
mod loader;
mod module;
mod names;
mod nesting;
mod other_tools;
mod reference;
mod report;
mod resume;
mod session;
mod source;
mod team;
mod value;
mod watch;
mod worker;

pub use diagnostic::{Diagnostic, Excerpt, Level, Note, SourceSpan};
pub use directory::DirectoryLoader;
pub use docs::{FunctionDoc, ParameterDoc, docs};
pub use edit::{Edit, edit};
pub use evaluate::{Evaluation, PLATFORM_VARIABLE, evaluate};
pub use isolated::{Request, evaluate_isolated};
pub use library::{LIBRARY_FILES, LIBRARY_PREFIX, library_file};
pub use limits::Limits;
pub use loader::{LoadError, Loader};
pub use source::dialect;
pub use team::TeamContext;
pub use worker::worker_main;
