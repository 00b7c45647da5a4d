use clap::{Arg, Command};
use clap_markdown::{MarkdownOptions, help_markdown_command_custom};

use crate::addon;

/// Returns the reference of all commands as a Markdown page. `program` is the definition of the whole command line.
pub(crate) fn commands_markdown(program: &Command) -> String {
    let program = program.clone().after_long_help(
        "An option's environment variable applies if the option is not given. An empty variable counts as unset. \
         `icefield docs --commands` generates this page.",
    );
    page("Commands".to_owned(), program.mut_subcommands(link_to_addon))
}

/// Returns the reference of an add-on's commands as a Markdown page.
pub(crate) fn addon_markdown(addon: &Command) -> String {
    let program = Command::new("icefield")
        .about("[Commands](commands.md) has the exit codes and the global options.")
        .subcommand(addon.clone());
    page(format!("Commands of icefield-{}", addon.get_name()), program)
}

fn page(title: String, program: Command) -> String {
    let options = MarkdownOptions::new().title(title).show_footer(false);
    let page = help_markdown_command_custom(&adapt_help(program), &options);
    format!("{}\n", page.trim_end())
}

fn link_to_addon(command: Command) -> Command {
    let name = command.get_name();
    if !addon::is_known(name) {
        return command;
    }
    let link = format!("Its commands are in [commands-{name}.md](commands-{name}.md).");
    command.after_long_help(link)
}

/// Adapts the help of a command and its subcommands, which is written for a terminal.
fn adapt_help(mut command: Command) -> Command {
    if let Some(description) = command.get_long_about().map(ToString::to_string) {
        // Examples are indented by two spaces; a Markdown code block needs four.
        command = command.long_about(description.replace("\n  ", "\n    "));
    }
    command.mut_args(mention_variable).mut_subcommands(adapt_help)
}

/// Adds an option's environment variable to its help, because clap-markdown omits it.
fn mention_variable(argument: Arg) -> Arg {
    let Some(variable) = argument.get_env() else { return argument };
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    let help = format!("{help}\n\nEnvironment variable: `{}`", variable.display());
    argument.long_help(help)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn the_reference_in_the_documentation_is_up_to_date() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/commands.md");
        let now = commands_markdown(&Cli::command());
        if std::env::var_os("UPDATE_SCHEMAS").is_some() {
            fs::write(&path, &now).unwrap();
        }
        let committed = fs::read_to_string(&path).unwrap_or_default();
        assert!(committed == now, "docs/commands.md is out of date; UPDATE_SCHEMAS=1 cargo test -p icefield writes it");
    }

    #[test]
    fn a_command_line_shows_what_must_be_given() {
        let page = commands_markdown(&Cli::command());
        for usage in [
            "compile [OPTIONS] --target <TARGET> --out <DIR> [FILE]",
            "check [OPTIONS] [FILE]",
            "login [OPTIONS] [URL]...",
            "node <COMMAND>",
            "exec [OPTIONS] <SERVICE[/N]> [COMMAND]...",
        ] {
            assert!(page.contains(&format!(" {usage}`")), "{usage}");
        }
    }

    #[test]
    fn flags_take_no_value_and_options_name_their_variable() {
        let page = commands_markdown(&Cli::command());
        assert!(page.contains("`--detach` — "));
        assert!(!page.contains("`true`, `false`"));
        assert!(page.contains("Environment variable: `ICEFIELD_SERVER`"));
    }
}
