use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_api::{SessionEnd, SessionRequest, TerminalRequest};
use icefield_runtime::launch::{DEFERRED_ENV_PREFIX, LaunchSpec};
use icefield_runtime::process::{Process, signal_pid};
use parking_lot::Mutex;
use rustix::fs::{Gid, Mode, OFlags, Uid, fchmod, fchown};
use rustix::process::{Pid, Signal};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tokio::io::Interest;
use tokio::process::Child;
use tokio::sync::watch;

use super::channel::Channel;
use super::replica::{RunningReplica, SessionError};
use super::streams::{Streams, set_size};

/// The time that the shim gets to stop a command. It kills any remaining processes after its own grace period.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);
/// The exit code of a command that got SIGKILL, and the time for which its replica's exit still counts as the cause.
const KILLED: u8 = 128 + 9;
const REPLICA_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// An `exec` command in a replica.
#[derive(Debug)]
pub(super) struct Command {
    /// The shim that supervises it.
    shim: Child,
    streams: Arc<Streams>,
    /// `None` for a build.
    replica: Option<Process>,
}

impl Command {
    /// Starts the command of a session. If it cannot be executed, the shim says so in its stderr.
    pub(super) fn start(
        replica: RunningReplica,
        shim: &[OsString],
        request: SessionRequest,
    ) -> Result<Self, SessionError> {
        let (role, arguments, input, terminal) = match request {
            SessionRequest::Exec { command, .. } if command.first().is_none_or(String::is_empty) => {
                return Err(SessionError::NoCommand);
            }
            SessionRequest::Exec { command, input, terminal: None } => ("command", command, input, None),
            SessionRequest::Exec { command, input, terminal } => ("terminal", command, input, terminal),
            SessionRequest::Run { command, entrypoint, env, terminal } => {
                let overrides = serde_json::json!({"entrypoint": entrypoint, "env": env}).to_string();
                ("run", [vec![overrides], command].concat(), true, terminal)
            }
            SessionRequest::Pack { path } => ("pack", vec![path], false, None),
            SessionRequest::Unpack { path } => ("unpack", vec![path], true, None),
            SessionRequest::Forward { .. }
            | SessionRequest::ExportVolumes { .. }
            | SessionRequest::ImportVolumes { .. } => {
                return Err(SessionError::NoCommand);
            }
        };
        let (streams, ends) = match &terminal {
            Some(terminal) => open_terminal(terminal, &replica.spec)?,
            None => open_pipes(input)?,
        };
        let mut command = replica.command(shim, role, &arguments);
        if let Some(term) = terminal.and_then(|terminal| terminal.term) {
            command.env(format!("{DEFERRED_ENV_PREFIX}TERM"), term);
        }
        let [stdin, stdout, stderr] = ends;
        let shim = command.stdin(stdin).stdout(stdout).stderr(stderr).spawn()?;
        Ok(Self { shim, streams: Arc::new(streams), replica: Some(replica.process) })
    }

    /// Starts `icefield git remote-build`, which keeps its caches in `directory`.
    pub(super) fn start_build(shim: &[OsString], directory: &std::path::Path) -> io::Result<Self> {
        let (streams, [stdin, stdout, stderr]) = open_pipes(true)?;
        let mut command = tokio::process::Command::new(shim.first().ok_or(io::ErrorKind::InvalidInput)?);
        command.args(["git", "remote-build"]).arg(directory);
        let shim = command.stdin(stdin).stdout(stdout).stderr(stderr).spawn()?;
        Ok(Self { shim, streams: Arc::new(streams), replica: None })
    }

    pub(super) fn streams(&self) -> Arc<Streams> {
        Arc::clone(&self.streams)
    }

    /// Waits until the command and its descendants have exited.
    pub(super) async fn exited(&mut self) {
        let code = self.shim.wait().await.map_or(1, code);
        let has_exited = || self.replica.as_ref().is_some_and(|replica| !replica.is_alive());
        // A replica that stops kills its containers first, and exits after them.
        let deadline = Instant::now() + if code == KILLED { REPLICA_EXIT_TIMEOUT } else { Duration::ZERO };
        while !has_exited() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let replica_exited = has_exited();
        self.streams.end.send_replace(Some(SessionEnd { code, replica_exited }));
    }

    /// Terminates the command and its descendants.
    pub(super) async fn end(&mut self) {
        // Interactive shells ignore SIGTERM, but exit on SIGHUP.
        let signal = if self.streams.has_terminal { Signal::HUP } else { Signal::TERM };
        // The shim has not been reaped, so its PID cannot have been reused.
        if let Some(pid) = self.shim.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) {
            signal_pid(pid, signal);
        }
        if tokio::time::timeout(CLEANUP_TIMEOUT, self.shim.wait()).await.is_err() {
            tracing::warn!("timed out waiting for an exec command to exit");
        }
    }
}

fn code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// The command's ends of its standard streams.
type ChildStdio = [Stdio; 3];

/// Creates a pipe for each standard stream.
fn open_pipes(has_input: bool) -> io::Result<(Streams, ChildStdio)> {
    let pipe = || {
        let (reader, writer) = io::pipe()?;
        // Programs may open /dev/stderr again after they have changed their user. Nobody else has a path to the pipe.
        fchmod(&writer, Mode::from_raw_mode(0o666))?;
        Ok::<(OwnedFd, OwnedFd), io::Error>((reader.into(), writer.into()))
    };
    let (input, stdin) = match has_input {
        true => {
            let (stdin, input) = pipe()?;
            (Some(Arc::new(Channel::pipe(input, Interest::WRITABLE)?)), stdin.into())
        }
        false => (None, Stdio::null()),
    };
    let (output, stdout) = pipe()?;
    let (errors, stderr) = pipe()?;
    let streams = Streams {
        input: Mutex::new(input),
        output: Arc::new(Channel::pipe(output, Interest::READABLE)?),
        errors: Some(Channel::pipe(errors, Interest::READABLE)?),
        has_terminal: false,
        end: watch::Sender::new(None),
    };
    Ok((streams, [stdin, stdout.into(), stderr.into()]))
}

/// Creates a terminal that belongs to the replica's user.
fn open_terminal(request: &TerminalRequest, spec: &LaunchSpec) -> io::Result<(Streams, ChildStdio)> {
    let own = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    grantpt(&own)?;
    unlockpt(&own)?;
    let name = ptsname(&own, Vec::new())?;
    let end = rustix::fs::open(&name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty())?;
    if let Some(account) = &spec.account {
        fchown(&end, Some(Uid::from_raw(account.uid)), Some(Gid::from_raw(account.gid)))?;
    }
    let terminal = Arc::new(Channel::terminal(own)?);
    set_size(&terminal, request.size)?;
    let streams = Streams {
        input: Mutex::new(Some(Arc::clone(&terminal))),
        output: terminal,
        errors: None,
        has_terminal: true,
        end: watch::Sender::new(None),
    };
    Ok((streams, [end.try_clone()?.into(), end.try_clone()?.into(), end.into()]))
}
