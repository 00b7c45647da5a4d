//! The language server for `icefield.star` and the files that it loads.
//!
//! The server process only tracks the editor's buffers. It never parses them, because a hostile file can overflow the parser's stack
//! or keep the interpreter busy. That happens in worker processes with limited memory and time:
//!
//! - Diagnostics come from the same evaluation as `icefield check`, in the background.
//! - Completion, hover and go-to-definition come from `starlark_lsp`, which [`worker_main`] runs for one request.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod builtins;
mod context;
mod diagnostics;
mod document;
mod query;
mod recovery;
mod server;

pub use query::worker_main;
pub use server::{Workers, serve};

/// An error of the server or of one request.
#[derive(Debug, thiserror::Error)]
pub enum LspError {
    /// The client violated the protocol.
    #[error(transparent)]
    Protocol(#[from] lsp_server::ProtocolError),
    /// A message has the wrong structure.
    #[error("invalid LSP message: {0}")]
    InvalidMessage(#[from] serde_json::Error),
    /// `starlark_lsp` failed.
    #[error(transparent)]
    Starlark(#[from] starlark_lsp::server::LspServerError),
    /// A worker crashed or exceeded a limit.
    #[error("cannot analyze the file: {0}")]
    Worker(#[from] icefield_worker::WorkerError),
    /// The other side closed the connection.
    #[error("the LSP connection is closed")]
    Disconnected,
    /// Standard input or output failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
