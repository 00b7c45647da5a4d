use std::fmt::Write as _;

use clap::{Arg, Command};

/// The top-level commands by group, most used first.
pub(crate) const GROUPS: [(&str, &[&str]); 7] = [
    ("Deploy", &["dev", "check", "plan", "apply", "rollout"]),
    (
        "Inspect and debug",
        &["status", "describe", "logs", "events", "explain", "top", "dashboard", "exec", "run", "cp", "port-forward"],
    ),
    ("Manage", &["service", "job", "route", "secret", "volume", "backup", "stack", "node", "cluster"]),
    ("Setup", &["init", "install", "machine", "server", "agent", "git", "gitops"]),
    ("Access", &["login", "logout", "whoami", "context", "auth"]),
    ("Tools", &["docs", "library", "import", "build", "lock", "compile", "completions", "lsp"]),
    ("Add-ons", &["kubernetes", "nomad", "quantum"]),
];

/// The number of groups listed with summaries. The others get one line each, so that the help fits on a screen.
const DETAILED_GROUPS: usize = 3;

/// Makes the top-level help list the commands by group.
pub(crate) fn group_commands_in_help(program: Command) -> Command {
    let styles = program.get_styles();
    let header = *styles.get_header();
    let literal = *styles.get_literal();
    let width = GROUPS.iter().flat_map(|(_, names)| names.iter()).map(|name| name.len()).max().unwrap_or(0);
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    let (detailed, compact) = GROUPS.split_at(DETAILED_GROUPS);
    for &(title, names) in detailed {
        let _ = writeln!(template, "{header}{title}:{header:#}");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(template, "  {literal}{name:<width$}{literal:#}  {about}");
        }
        template.push('\n');
    }
    for (title, names) in compact {
        let title = format!("{title}:");
        let names: Vec<&str> = names.iter().copied().filter(|name| program.find_subcommand(name).is_some()).collect();
        let _ = writeln!(template, "{header}{title:<width$}{header:#}    {literal}{}{literal:#}", names.join(", "));
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

/// The subcommands that few users need, by their parents.
const EXPERT_COMMANDS: [(&str, &[&str]); 7] = [
    ("backup", &["credentials"]),
    ("cluster", &["metrics", "promote", "rebalance", "recover", "restore"]),
    ("git", &["keys"]),
    ("machine", &["autoscale", "join", "seed", "serve"]),
    ("node", &["diff", "show"]),
    ("service", &["forecast", "replay"]),
    ("volume", &["detach", "release", "resume", "use"]),
];

/// The headings of the options that few users need.
const EXPERT_HEADINGS: [&str; 3] = ["Building", "Compose projects", "Other platforms"];

/// Hides the commands and options for experts. They still work, and `--help` shows them.
pub(crate) fn shorten_help(program: Command) -> Command {
    fn hide_options(command: Command) -> Command {
        let hide = |option: Arg| {
            let is_expert = option.get_help_heading().is_some_and(|heading| EXPERT_HEADINGS.contains(&heading));
            if is_expert || option.get_id() == "stale" { option.hide_short_help(true) } else { option }
        };
        command.mut_args(hide).mut_subcommands(hide_options)
    }
    hide_options(program).mut_subcommands(|parent| {
        let Some((_, experts)) = EXPERT_COMMANDS.iter().find(|(name, _)| *name == parent.get_name()) else {
            return parent;
        };
        let hide = |command: Command| if experts.contains(&command.get_name()) { command.hide(true) } else { command };
        parent.mut_subcommands(hide).after_help(format!("--help also shows: {}", experts.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_is_in_one_group() {
        let program = Cli::command();
        let shown = program.get_subcommands().filter(|command| !command.is_hide_set());
        let shown: BTreeSet<&str> = shown.map(Command::get_name).collect();
        let grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        assert_eq!(grouped.iter().copied().collect::<BTreeSet<_>>(), shown);
        assert_eq!(grouped.len(), shown.len(), "a command is in two groups");
    }

    #[test]
    fn only_the_long_help_is_for_experts() {
        let help = |words: &str| Cli::from_command_line(words.split(' ').map(Into::into)).unwrap_err().to_string();
        for (command, expert) in [("icefield apply", "--nixpkgs"), ("icefield volume", "  detach")] {
            assert!(!help(&format!("{command} -h")).contains(expert), "{command}");
            assert!(help(&format!("{command} --help")).contains(expert), "{command}");
        }
        let program = Cli::command();
        for (parent, experts) in EXPERT_COMMANDS {
            let parent = program.find_subcommand(parent).unwrap();
            assert!(experts.iter().all(|name| parent.find_subcommand(name).is_some()), "{experts:?}");
        }
    }

    #[test]
    fn the_list_of_commands_fits_on_a_terminal() {
        let help = Cli::from_command_line(["icefield".into(), "--help".into()]).unwrap_err().to_string();
        assert!(help.lines().count() <= 48, "{help}");
        let (_, list) = help.split_once("Deploy:").unwrap();
        let (list, options) = list.split_once("Options:").unwrap();
        assert!(options.contains("--context"), "{options}");
        for line in list.lines() {
            assert!(line.chars().count() <= 80, "{line}");
        }
    }
}
