use std::io::IsTerminal as _;

use clap::Args;
use icefield_api::{SessionEnd, SessionRequest};
use icefield_client::{Client, Session};
use icefield_command::CommandError;
use icefield_placement::ReplicaId;
use tokio::signal::unix::{SignalKind, signal};

use super::streams::{copy, session_error, standard_input};
use super::target::choose;
use super::terminal;
use super::terminal::RawTerminal;
use crate::args::ClusterArgs;
use crate::{connect, output};

/// Runs a command in a replica's environment
///
/// The command runs on the replica's node, as its user, in its working directory, with its environment, secrets and limits. The command and
/// its children are killed when `icefield exec` exits. The exit code is the command's; 128 + N if it was killed by signal N, and 127 if it
/// could not be started.
///
///   icefield exec web                     a shell, beside any healthy replica
///   icefield exec web/3 ls -l             one replica
///   icefield exec -i db psql < dump.sql   with input from a file
#[derive(Debug, Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct ExecArgs {
    /// A replica, or a service of which any healthy replica will do
    #[arg(value_name = "SERVICE[/N]")]
    replica: String,
    /// Pass stdin to the command
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a TTY, if run from a terminal
    #[arg(short, long)]
    tty: bool,
    /// The program and its arguments; by default an interactive shell
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    command: Vec<String>,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ExecArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let runtime = connect::runtime()?;
    let done = runtime.block_on(async {
        let replica = choose(&client, &arguments.replica).await?;
        execute(&client, &replica, arguments).await
    });
    // A blocked write to stdout must not prevent this process from exiting.
    runtime.shutdown_background();
    done
}

async fn execute(client: &Client, replica: &ReplicaId, arguments: &ExecArgs) -> Result<u8, CommandError> {
    let is_shell = arguments.command.is_empty();
    let input = arguments.interactive || is_shell;
    let has_terminal = (arguments.tty || is_shell) && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    let terminal = has_terminal.then(terminal::describe);
    let request = match is_shell {
        true => SessionRequest::shell(terminal),
        false => SessionRequest::Exec { command: arguments.command.clone(), input, terminal },
    };
    run_session(client, replica, &request, (has_terminal, input)).await
}

/// Connects a command in `replica` to the streams of this process, and returns its exit code.
pub(super) async fn run_session(
    client: &Client,
    replica: &ReplicaId,
    request: &SessionRequest,
    (has_terminal, has_input): (bool, bool),
) -> Result<u8, CommandError> {
    // A script expects the stderr of its command, and nothing else.
    if std::io::stderr().is_terminal() {
        connect::announce_target();
    }
    let session = client.session(&replica.service, replica.index, request).await?;
    let raw = if has_terminal && has_input { Some(RawTerminal::enter()?) } else { None };
    let end = tokio::select! {
        end = attach(&session, has_terminal, has_input) => end,
        code = termination_signal(), if has_terminal => return Ok(code),
    };
    drop(raw);
    let SessionEnd { code, replica_exited } = match end {
        Ok(end) => end,
        Err(error) => {
            // A server also closes the session when the user loses permission. This request then fails with the reason.
            client.members().await?;
            return Err(error);
        }
    };
    if replica_exited {
        output::print_to_stderr(&format!("{replica} stopped, which terminated the command\n"));
    }
    Ok(code)
}

/// Forwards all streams until the command exits and its output is flushed.
async fn attach(session: &Session, has_terminal: bool, has_input: bool) -> Result<SessionEnd, CommandError> {
    let input = async {
        if has_input {
            // A command need not read all of its input.
            let _ = session.write(standard_input()).await;
        }
        std::future::pending().await
    };
    let errors = async {
        match has_terminal {
            true => Ok(()),
            false => copy(session.read("errors").await.map_err(session_error)?, std::io::stderr).await,
        }
    };
    let output = async { copy(session.read("output").await.map_err(session_error)?, std::io::stdout).await };
    let end = async { session.end().await.map_err(session_error) };
    tokio::select! {
        done = async { tokio::try_join!(output, errors, end) } => done.map(|((), (), end)| end),
        never = input => never,
        error = forward_resizes(session), if has_terminal => Err(error),
    }
}

/// Forwards terminal resizes to the remote TTY.
async fn forward_resizes(session: &Session) -> CommandError {
    let mut changes = match signal(SignalKind::window_change()) {
        Ok(changes) => changes,
        Err(error) => return error.into(),
    };
    while changes.recv().await.is_some() {
        if let Err(error) = session.resize(terminal::window_size()).await {
            return session_error(error);
        }
    }
    std::future::pending().await
}

/// Waits for a termination signal and returns its exit code, so that the terminal can be restored before exiting.
pub(super) async fn termination_signal() -> u8 {
    let signals =
        [SignalKind::terminate(), SignalKind::hangup(), SignalKind::interrupt()].map(|kind| (kind, signal(kind)));
    let waits = signals.into_iter().filter_map(|(kind, signal)| Some((kind, signal.ok()?)));
    let waits = waits.map(|(kind, mut signal)| {
        Box::pin(async move {
            signal.recv().await;
            kind
        })
    });
    let (kind, ..) = futures_util::future::select_all(waits).await;
    u8::try_from(128 + kind.as_raw_value()).unwrap_or(1)
}
