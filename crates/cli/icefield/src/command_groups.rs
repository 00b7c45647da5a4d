use std::fmt::Write as _;

use clap::Command;

/// The groups of commands, and the commands in each, in the order in which people need them.
pub(crate) const GROUPS: [(&str, &[&str]); 9] = [
    ("Start here", &["dev", "check", "docs", "login", "import", "completions"]),
    ("Look at a cluster", &["status", "watch", "logs", "explain", "events", "history", "show", "diff"]),
    ("See how well it does", &["dashboard", "kpi", "metrics", "forecast", "replay"]),
    ("Reach into running replicas", &["exec", "cp", "port-forward", "top"]),
    (
        "Change a cluster",
        &["plan", "apply", "rollout", "restart", "scale", "job", "secret", "volume", "rebalance", "build", "lock"],
    ),
    ("Deploy from git, team by team", &["git", "follow", "stack"]),
    (
        "Set up machines",
        &[
            "node",
            "machine",
            "image",
            "install",
            "upgrade",
            "join-token",
            "agent",
            "server",
            "member",
            "cache",
            "compile",
            "xds",
        ],
    ),
    ("Administer a cluster", &["token", "sso", "security", "audit", "backup", "restore", "recover", "ca"]),
    ("Add-ons (separate programs)", &["kubernetes", "bridge", "nomad", "quantum"]),
];

/// Makes the help of the whole program list its commands in groups.
pub(crate) fn with_groups(program: Command) -> Command {
    let styles = program.get_styles();
    let header = *styles.get_header();
    let literal = *styles.get_literal();
    let width = GROUPS.iter().flat_map(|(_, names)| names.iter()).map(|name| name.len()).max().unwrap_or(0);
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (title, names) in GROUPS {
        let _ = writeln!(template, "{header}{title}:{header:#}");
        for name in names {
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(template, "  {literal}{name:<width$}{literal:#}  {about}");
        }
        template.push('\n');
    }
    let _ = write!(template, "{header}Options:{header:#}\n{{options}}");
    program.help_template(template)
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
    fn the_list_of_commands_fits_on_a_terminal() {
        let help = with_groups(Cli::command()).render_help().to_string();
        let (_, list) = help.split_once("Start here:").unwrap();
        let (list, options) = list.split_once("Options:").unwrap();
        assert!(options.contains("--server"), "{options}");
        for line in list.lines() {
            assert!(line.chars().count() <= 80, "{line}");
        }
    }
}
