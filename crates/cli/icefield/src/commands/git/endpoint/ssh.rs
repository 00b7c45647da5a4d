//! The non-git commands available over SSH.

use std::collections::BTreeMap;
use std::error::Error;

use clap::{Parser, Subcommand};
use icefield_api::BranchName;
use icefield_api::operations::GetReleases;
use icefield_command::client::applied_spec;
use icefield_command::rollout::RolloutScope;
use icefield_command::{CommandError, Reporter as _};
use icefield_gitops::{
    BuildSettings, Session, addresses, describe_route, rollback, routes_of, stack_of, unknown_stack,
};
use icefield_spec::{RepositoryName, ServiceName, StackName};

use crate::commands::logs::LogsArgs;
use crate::commands::replica::run::{self, RunArgs};
use crate::commands::secret::SecretArgs;
use crate::commands::{logs, secret};
use crate::output::Terminal;
use crate::{connect, output, render};

/// This is Icefield. It has no shell: deploy with `git push`, and use these commands.
#[derive(Debug, Parser)]
#[command(name = "ssh HOST", no_binary_name = true, arg_required_else_help = true, max_term_width = 110)]
struct SshCommandLine {
    #[command(subcommand)]
    command: SshCommand,
}

#[derive(Debug, Subcommand)]
enum SshCommand {
    /// Shows the status of your stacks
    Status {
        /// Only this one: shop, shop/blog, or shop@staging for a branch
        #[arg(value_parser = parse_stack)]
        name: Option<StackName>,
    },
    Logs(LogsArgs),
    Secret(SecretArgs),
    Run(RunArgs),
    /// Rolls back to the previous release, and resets the branch to its commit
    Rollback {
        /// The repository, with the branch if that is not main: shop, shop/blog, shop@staging
        #[arg(value_parser = parse_stack)]
        name: StackName,
    },
}

/// Parses the name of a stack, whose branch may also be spelled as in git: `shop@feature/X`.
fn parse_stack(text: &str) -> Result<StackName, Box<dyn Error + Send + Sync>> {
    let parsed = text.parse::<StackName>();
    if parsed.is_err()
        && let Some((repository, branch)) = text.split_once('@')
    {
        return Ok(stack_of(&repository.parse::<RepositoryName>()?, &branch.parse::<BranchName>()?)?);
    }
    Ok(parsed?)
}

/// Runs a command, and returns the exit code.
pub(super) fn run(session: &Session, build_settings: &BuildSettings, words: &[String]) -> Result<u8, CommandError> {
    if words.first().is_some_and(|program| program.starts_with("git-lfs-")) {
        return Err(CommandError::new(icefield_gitops::NO_LFS_SERVER));
    }
    let command = match SshCommandLine::try_parse_from(words) {
        Ok(line) => line.command,
        Err(error) => {
            output::print_to_stderr(&error.to_string());
            return Ok(u8::from(error.use_stderr()));
        }
    };
    match command {
        SshCommand::Status { name } => status(session, name.as_ref()).map(|()| 0),
        SshCommand::Rollback { name } => {
            rollback(session, build_settings, &name, &|text| Terminal.info(text.trim_end())).map(|()| 0)
        }
        // It would be a file of the server.
        SshCommand::Secret(arguments) if arguments.names_file() => {
            Err(CommandError::new("over SSH, secrets come from stdin").hint("ssh HOST secret import < .env"))
        }
        SshCommand::Secret(arguments) => session.wait(secret::execute(&session.client, &arguments)),
        SshCommand::Run(arguments) => {
            let (hang_up, hung_up) = tokio::sync::oneshot::channel::<()>();
            Session::on_hang_up(|| drop(hang_up));
            session.wait(run::execute(&session.client, &arguments, hung_up))
        }
        SshCommand::Logs(arguments) => {
            Session::on_hang_up(|| std::process::exit(1));
            let spec = session.wait(applied_spec(&session.client))?;
            let may_read = |service: &ServiceName| {
                let namespace = service.namespace().unwrap_or_default();
                let team = spec.namespaces.get(namespace).and_then(|quota| quota.team.as_ref());
                session.can_access(namespace) || team.is_some_and(|team| session.can_access(team.as_str()))
            };
            logs::read(&arguments, || Ok(session.client.clone()), may_read)
        }
    }
}

fn status(session: &Session, only: Option<&StackName>) -> Result<(), CommandError> {
    let status = session.wait(session.client.status(None, connect::NO_WAIT))?;
    let is_wanted =
        |name: &&StackName| session.can_access(name.team().as_str()) && only.is_none_or(|only| only == *name);
    let mut shown = BTreeMap::new();
    for name in status.declared_by.values().filter(is_wanted) {
        if shown.contains_key(name) {
            continue;
        }
        let releases = session.wait(session.client.call(GetReleases, [name], &()))?.releases;
        let Some(release) = releases.first() else { continue };
        let mut own = status.clone();
        RolloutScope { part: Some(name), ..RolloutScope::default() }.restrict(&mut own);
        let commit = release.commit.as_ref().map_or_else(String::new, |commit| format!(" · commit {}", commit.short()));
        let by =
            release.entry.by.as_ref().filter(|by| *by != "local").map_or_else(String::new, |by| format!(" by {by}"));
        let mut head = format!("── {name}{commit} · {}{by}\n", render::time(release.entry.at, "%Y-%m-%d %H:%M:%S"));
        head.extend(release.variables.iter().map(|(name, value)| format!("{name}={value}\n")));
        let routes = session.wait(routes_of(&session.client, name))?.routes;
        head.extend(routes.iter().map(|route| describe_route(route).trim_start().to_owned() + "\n"));
        head.extend(addresses(&release.spec, &own, &routes).into_iter().map(|address| address + "\n"));
        let blocks = [head, render::services(&own.services), render::jobs(&own.jobs), render::replicas(&own.services)];
        shown.insert(name, blocks.into_iter().filter(|block| !block.is_empty()).collect::<Vec<_>>().join("\n"));
    }
    match (shown.is_empty(), only) {
        (true, Some(name)) => Err(unknown_stack(name)),
        (true, None) => output::line("You have no stacks yet; deploy a repository with `git push`."),
        (false, _) => output::print(&shown.into_values().collect::<Vec<_>>().join("\n")),
    }
}
