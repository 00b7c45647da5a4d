use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;

use icefield_api::Exit;
use icefield_cgroup::OrphanProcesses;
use icefield_runtime::StartError;
use icefield_runtime::data::{ReplicaDir, record};
use icefield_runtime::driver::sandbox::RunProgress;
use icefield_runtime::launch::{ExitRecord, LaunchSpec, Outcome, ProcessRecord};
use icefield_runtime::process::{Process, kill_session};
use icefield_runtime::shim::STARTED_LINE;
use icefield_spec::Millis;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;

use super::watch::RunWatch;

/// The timeout for a supervisor to start its process.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The time to wait for the remaining processes after their supervisor has exited.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a prepared replica under a supervisor.
pub(crate) async fn launch(
    dirs: &ReplicaDir,
    spec: &LaunchSpec,
    shim: &[OsString],
) -> Result<(Process, RunWatch), StartError> {
    let (process, watch) = launch_supervisor(dirs, spec.run, shim).await?;
    await_ready(dirs, spec, process, watch).await
}

/// Waits until the container of a run has started, or its virtual machine has booted. The monitor limits that time.
pub(crate) async fn await_ready(
    dirs: &ReplicaDir,
    spec: &LaunchSpec,
    process: Process,
    mut watch: RunWatch,
) -> Result<(Process, RunWatch), StartError> {
    let started = tokio::time::Instant::now();
    let is_waiting = || spec.sandbox.is_some() && !RunProgress::is_ready(dirs);
    while is_waiting() {
        // A slow start costs few polls, and a fast one is detected quickly.
        let delay = (started.elapsed() / 32).clamp(Duration::from_millis(5), Duration::from_millis(200));
        if tokio::time::timeout(delay, watch.exited()).await.is_ok() && is_waiting() {
            return Err(match wait_for_exit(dirs, spec, &process, &mut watch).await.0 {
                Outcome::NotStarted { message } => StartError::unexecutable(message),
                outcome => StartError::retryable(outcome),
            });
        }
    }
    Ok((process, watch))
}

async fn launch_supervisor(dirs: &ReplicaDir, run: u64, shim: &[OsString]) -> Result<(Process, RunWatch), StartError> {
    let fail = |message: String| StartError::retryable(format!("cannot start a supervisor: {message}"));
    let (program, arguments) = shim.split_first().ok_or_else(|| fail("the shim command is empty".into()))?;
    let mut child = Command::new(program)
        .args(arguments)
        .arg("supervise")
        .arg(dirs.root())
        .args(shim)
        .env_clear()
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| fail(format!("{}: {error}", program.display())))?;
    let answer = match child.stdout.take() {
        Some(output) => tokio::time::timeout(START_TIMEOUT, first_line(output)).await,
        None => Ok(String::new()),
    };
    match answer.as_deref() {
        Ok(STARTED_LINE) => {}
        Ok("") => return Err(fail("the supervisor exited without output".into())),
        Ok(message) => return Err(fail(message.to_owned())),
        Err(_) => {
            // It may have exited already.
            let _ = child.kill().await;
            return Err(fail("timed out".into()));
        }
    }
    match record::read::<ProcessRecord>(&dirs.process()) {
        Ok(Some(record)) if record.run == run => Ok((record.process, RunWatch::Own(child))),
        other => {
            // It may have exited already.
            let _ = child.kill().await;
            let reason = other
                .err()
                .map_or_else(|| "the supervisor did not record the replica's PID".into(), |error| error.to_string());
            Err(fail(reason))
        }
    }
}

async fn first_line(output: impl tokio::io::AsyncRead + Unpin) -> String {
    let mut line = String::new();
    // After an error, the line does not report a start, so the caller knows that there was none.
    let _ = BufReader::new(output.take(4096)).read_line(&mut line).await;
    line.trim_end().to_owned()
}

/// Waits until a run has exited and all of its processes are gone.
pub(crate) async fn wait_for_exit(
    dirs: &ReplicaDir,
    spec: &LaunchSpec,
    process: &Process,
    watch: &mut RunWatch,
) -> (Outcome, Exit) {
    if let Err(error) = watch.exited().await {
        tracing::error!(replica = %spec.replica, %error, "cannot watch the replica's supervisor");
    }
    let outcome = outcome(dirs, spec, process);
    // A supervisor that recorded the exit has also killed any orphans.
    if matches!(outcome.0, Outcome::Unknown { .. }) {
        kill_orphans(spec, process).await;
    }
    outcome
}

/// Returns a run's outcome after its supervisor has exited.
pub(super) fn outcome(dirs: &ReplicaDir, spec: &LaunchSpec, process: &Process) -> (Outcome, Exit) {
    let started = record::read_or_warn::<ProcessRecord>(&dirs.process()).map(|record| record.started_at);
    match record::read::<ExitRecord>(&dirs.exit()) {
        Ok(Some(record)) if record.run == spec.run => {
            let took = started.map_or(Millis::default(), |started| record.at - started);
            let exit = Exit { code: record.outcome.code(), took: took.min(Millis::MAX) };
            return (record.outcome, exit);
        }
        Ok(_) => {}
        Err(error) => tracing::warn!(replica = %spec.replica, %error, "cannot read the exit status"),
    }
    let message = if process.is_from_current_boot() {
        "its supervisor was killed, and the process with it"
    } else {
        "the machine rebooted"
    };
    (Outcome::Unknown { message: message.into() }, Exit { code: None, took: Millis::default() })
}

/// Kills the processes that were orphaned when their supervisor was killed.
pub(super) async fn kill_orphans(spec: &LaunchSpec, process: &Process) {
    let leftovers = OrphanProcesses::new(&spec.groups);
    let started = tokio::time::Instant::now();
    while process.is_from_current_boot() && kill_session(process) + leftovers.kill() > 0 {
        if started.elapsed() > KILL_TIMEOUT {
            tracing::error!(replica = %spec.replica, "some processes have not exited after SIGKILL");
            return;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
