use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Arg, Args, Command, CommandFactory as _};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate};
use icefield_command::CommandError;

use crate::args::ClusterArgs;
use crate::cli::Cli;
use crate::contexts::Contexts;
use crate::{connect, output};

/// The variable with which a shell asks for completions.
const VARIABLE: &str = "ICEFIELD_COMPLETE";

/// Prints a shell completion script
///
/// It also completes the names of services, jobs, nodes and contexts. For example: source <(icefield completions bash)
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell to write the script for
    #[arg(value_parser = PossibleValuesParser::new(Shells::builtins().names()))]
    shell: String,
}

/// Prints the script, which asks this program for each completion.
pub(crate) fn run(arguments: &CompletionsArgs) -> Result<u8, CommandError> {
    let mut script = Vec::new();
    if let Some(shell) = Shells::builtins().completer(&arguments.shell) {
        shell.write_registration(VARIABLE, "icefield", "icefield", "icefield", &mut script)?;
    }
    output::content(&String::from_utf8_lossy(&script))?;
    Ok(0)
}

/// Prints the completions and exits, if the script has started this process.
pub(crate) fn answer_shell() {
    CompleteEnv::with_factory(|| with_names(crate::guesses::with_aliases(Cli::command()))).var(VARIABLE).complete();
}

/// Makes the arguments of a command and its subcommands complete to what their placeholders stand for.
fn with_names(command: Command) -> Command {
    let add = |argument: Arg| {
        let placeholder = argument.get_value_names().and_then(|names| names.first()).map(ToString::to_string);
        let placeholder = placeholder.unwrap_or_else(|| argument.get_id().as_str().to_uppercase());
        let kinds: &[&str] = match placeholder.as_str() {
            _ if argument.get_id() == "context" => return argument.add(ArgValueCandidates::new(contexts)),
            "CONTEXT" => return argument.add(ArgValueCandidates::new(contexts)),
            "SERVICE" => &["service"],
            "SERVICE[/N]" => &["service", "job"],
            "JOB" => &["job"],
            "NODE" => &["node"],
            // `describe` takes a name in the place of its kind, too.
            _ if placeholder == "SUBJECT" || argument.is_positional() && argument.get_id() == "kind" => {
                &["service", "job", "node"]
            }
            _ => return argument,
        };
        argument.add(ArgValueCandidates::new(move || names(kinds).unwrap_or_default()))
    };
    command.mut_args(add).mut_subcommands(with_names)
}

fn contexts() -> Vec<CompletionCandidate> {
    Contexts::load().unwrap_or_default().logins.into_iter().map(|login| CompletionCandidate::new(login.name)).collect()
}

/// Returns the names of the objects of these kinds; `None` if the cluster does not answer at once, because the shell is waiting.
fn names(kinds: &[&str]) -> Option<Vec<CompletionCandidate>> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    // The shell passes the line after a `--`.
    let line: Vec<_> = std::env::args_os().skip_while(|word| word != "--").skip(1).collect();
    let mut cluster = ClusterArgs::typed_in(&line);
    if cluster.server.is_empty() {
        let servers = crate::environment::variable("ICEFIELD_SERVER").and_then(|urls| urls.into_string().ok());
        cluster.server.extend(servers.iter().flat_map(|urls| urls.split(',')).map(str::to_owned));
    }
    let client = connect::find(&cluster).ok()??;
    let status = async { tokio::time::timeout(TIMEOUT, client.status(None, connect::NO_WAIT)).await };
    let status = connect::runtime().ok()?.block_on(status).ok()?.ok()?;
    let services = status.services.iter().map(|service| ("service", service.name.as_str()));
    let jobs = status.jobs.iter().map(|job| ("job", job.name.as_str()));
    let nodes = status.nodes.iter().map(|node| ("node", node.name.as_str()));
    let wanted = services.chain(jobs).chain(nodes).filter(|(kind, _)| kinds.contains(kind));
    Some(wanted.map(|(_, name)| CompletionCandidate::new(name)).collect())
}
