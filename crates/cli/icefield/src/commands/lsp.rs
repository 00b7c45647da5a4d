use std::io;
use std::process::Command;

use clap::Args;
use icefield_command::CommandError;
use icefield_command::environment::own_binary;
use icefield_lsp::Workers;

/// Runs the language server for your editor
///
/// It speaks the Language Server Protocol (LSP) on standard input and output, and provides diagnostics, completion,
/// hover and go-to-definition for icefield.star.
#[derive(Debug, Args)]
pub(crate) struct LspArgs {
    /// Handle one query for a language server, as its worker process
    #[arg(long, hide = true)]
    worker: bool,
}

pub(crate) fn run(arguments: &LspArgs) -> Result<u8, CommandError> {
    let result = if arguments.worker {
        icefield_lsp::worker_main(io::stdin().lock(), io::stdout().lock())
    } else {
        icefield_lsp::serve(Workers { evaluation: || worker(&["eval-worker"]), query: || worker(&["lsp", "--worker"]) })
    };
    result.map_err(|error| CommandError::caused_by("the language server failed", &error))?;
    Ok(0)
}

fn worker(arguments: &[&str]) -> Command {
    let mut command = Command::new(own_binary());
    command.args(arguments);
    command
}
