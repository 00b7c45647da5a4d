//! Environment variables. An empty one counts as unset, because scripts and units pass on variables that nobody has set as
//! empty ones.

use clap::Command;
pub use icefield_command::environment::variable;

/// Makes the options of a command and its subcommands ignore empty environment variables.
pub(crate) fn ignore_empty_env_vars(command: Command) -> Command {
    command
        .mut_args(|argument| {
            let is_empty = argument.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
            if is_empty { argument.env(None::<&'static str>) } else { argument }
        })
        .mut_subcommands(ignore_empty_env_vars)
}
