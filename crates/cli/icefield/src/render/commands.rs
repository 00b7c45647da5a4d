use std::fmt::Write as _;

use clap::builder::PossibleValue;
use clap::{Arg, Command};

use crate::addon;
use crate::command_groups::GROUPS;
use crate::render::docs::cell;

/// Returns the reference of all commands as a Markdown page. `program` is the definition of the whole command line.
pub(crate) fn commands_markdown(program: &Command) -> String {
    let mut text = String::from(
        "# Commands\n\nAll commands of `icefield`, in the order in which people need them. `icefield COMMAND --help` shows the \
         same on a terminal. Made by `icefield docs --commands`.\n",
    );
    text.push_str(&details(program));
    text.push_str(
        "\nWhere a table names an environment variable, the variable is used if the option is not given. An empty one counts as \
         unset.\n\nEvery command takes this option:\n",
    );
    text.push_str(&options(program));
    for (title, names) in GROUPS {
        let _ = writeln!(text, "\n## {title}");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            text.push_str(&section(program.get_name(), command));
            let name = command.get_name();
            if addon::is_known(name) {
                let _ = writeln!(text, "\nIts commands are in [commands-{name}.md](commands-{name}.md).");
            }
        }
    }
    text
}

/// Returns the reference of an add-on's commands as a Markdown page.
pub(crate) fn addon_markdown(addon: &Command) -> String {
    format!(
        "# Commands of icefield-{}\n\nGenerated from the add-on's `--help`. [Commands](commands.md) has the exit codes and the \
         global options.\n{}",
        addon.get_name(),
        section("icefield", addon)
    )
}

/// Returns the description of a command, followed by those of its subcommands. `parent` is the command line before its name.
fn section(parent: &str, command: &Command) -> String {
    let line = format!("{parent} {}", command.get_name());
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut text = format!("\n### {line}\n\n{about}.\n\n    {}\n", usage(&line, command));
    text.push_str(&details(command));
    text.push_str(&options(command));
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        text.push_str(&section(&line, subcommand));
    }
    text
}

/// Returns the description of a command without its first paragraph.
fn details(command: &Command) -> String {
    let description = command.get_long_about().map(ToString::to_string).unwrap_or_default();
    let Some((_, details)) = description.split_once("\n\n") else { return String::new() };
    let mut text = String::from("\n");
    for line in details.lines() {
        // Examples are indented by two spaces; Markdown wants four.
        let indent = if line.starts_with("  ") { "  " } else { "" };
        let _ = writeln!(text, "{indent}{line}");
    }
    text
}

/// Returns the form of a command line: `icefield node show [OPTIONS] --target TARGET NODE`.
fn usage(line: &str, command: &Command) -> String {
    let shown = command.get_arguments().filter(|argument| !argument.is_hide_set());
    let (values, options): (Vec<&Arg>, Vec<&Arg>) = shown.partition(|argument| argument.is_positional());
    let (required, optional): (Vec<&Arg>, Vec<&Arg>) = options.into_iter().partition(|option| option.is_required_set());
    let mut usage = line.to_owned();
    if !optional.is_empty() {
        usage.push_str(" [OPTIONS]");
    }
    for option in required {
        let _ = write!(usage, " {}", long_form(option));
    }
    for value in values {
        let mut name = value_name(value);
        if value.get_num_args().is_some_and(|number| number.max_values() > 1) {
            name.push('…');
        }
        let name = if value.is_required_set() { name } else { format!("[{name}]") };
        if value.is_last_set() {
            usage.push_str(" --");
        }
        let _ = write!(usage, " {name}");
    }
    if command.is_subcommand_required_set() {
        usage.push_str(" COMMAND");
    } else if command.has_subcommands() {
        usage.push_str(" [COMMAND]");
    }
    usage
}

/// Returns a table of a command's arguments and options, and one for each group of options that has a heading.
fn options(command: &Command) -> String {
    let shown: Vec<&Arg> = command.get_arguments().filter(|argument| !argument.is_hide_set()).collect();
    let mut headings: Vec<Option<&str>> = Vec::new();
    for argument in &shown {
        if !headings.contains(&argument.get_help_heading()) {
            headings.push(argument.get_help_heading());
        }
    }
    let mut text = String::new();
    for heading in headings {
        let _ = writeln!(text, "\n| {} | meaning |\n|---|---|", heading.unwrap_or("option"));
        for argument in shown.iter().filter(|argument| argument.get_help_heading() == heading) {
            let _ = writeln!(text, "| {} | {} |", forms(argument), cell(&meaning(argument)));
        }
    }
    text
}

/// Returns the ways to write an argument: `` `-D`, `--define NAME=VALUE` ``.
fn forms(argument: &Arg) -> String {
    let long = if argument.is_positional() { value_name(argument) } else { long_form(argument) };
    let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    format!("{short}{}", quoted(&cell(&long)))
}

fn long_form(option: &Arg) -> String {
    let name = option.get_long().unwrap_or_default();
    if option.get_action().takes_values() { format!("--{name} {}", value_name(option)) } else { format!("--{name}") }
}

fn value_name(argument: &Arg) -> String {
    argument.get_value_names().and_then(|names| names.first()).map(ToString::to_string).unwrap_or_default()
}

/// Returns the help of an argument with its possible values, its default, and the environment variable that sets it too.
fn meaning(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut text = format!("{}.", help.trim_end_matches('.'));
    let value = |value: &PossibleValue| match value.get_help() {
        Some(help) => format!("{} ({help})", quoted(value.get_name())),
        None => quoted(value.get_name()),
    };
    let values: Vec<String> = argument.get_possible_values().iter().map(value).collect();
    if !values.is_empty() {
        let _ = write!(text, " One of {}.", values.join(", "));
    }
    let defaults = argument.get_default_values().iter().filter(|value| !value.is_empty());
    let defaults: Vec<String> = defaults.map(|value| quoted(&value.to_string_lossy())).collect();
    if !defaults.is_empty() {
        let _ = write!(text, " Default: {}.", defaults.join(", "));
    }
    if let Some(variable) = argument.get_env() {
        let _ = write!(text, " Environment: {}.", quoted(&variable.to_string_lossy()));
    }
    text
}

fn quoted(text: &str) -> String {
    format!("`{text}`")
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
        let program = Cli::command();
        let usage = |name| usage(name, program.find_subcommand(name).unwrap());
        assert_eq!(usage("compile"), "compile [OPTIONS] --target TARGET --out DIR [FILE]");
        assert_eq!(usage("check"), "check [OPTIONS] [FILE]");
        assert_eq!(usage("login"), "login [OPTIONS] [URL…]");
        assert_eq!(usage("node"), "node COMMAND");
        assert_eq!(usage("exec"), "exec [OPTIONS] SERVICE[/N] -- COMMAND…");
    }
}
