use clap::{Args, Command};
use clap_complete::Shell;
use icefield_command::CommandError;

use crate::output;

/// Prints a shell completion script
///
/// For example: icefield completions bash > /etc/bash_completion.d/icefield
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell to write the script for
    shell: Shell,
}

/// Prints the script. `command` is the command line to complete.
pub(crate) fn run(arguments: &CompletionsArgs, mut command: Command) -> Result<u8, CommandError> {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut command, "icefield", &mut script);
    output::content(&String::from_utf8_lossy(&script))?;
    Ok(0)
}
