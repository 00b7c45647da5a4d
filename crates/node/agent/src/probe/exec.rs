use std::ffi::OsString;
use std::process::Stdio;
use std::time::{Duration, Instant};

use icefield_runtime::driver::find_executable;
use icefield_runtime::launch::{DEFERRED_ENV_PREFIX, ProgramSpec};
use icefield_spec::expand_all;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use super::CheckFailure;

/// The maximum number of stderr bytes in an error message.
const MAX_STDERR: usize = 512;

/// The time that the shim gets to kill the processes of a command that timed out.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `command` in the replica's environment, through `shim`. Status 0 means healthy. After `timeout`, the shim kills the command
/// and everything it has started. `enter` runs a program in the replica's sandbox, if it has one.
pub(super) async fn run(
    command: &[String],
    program: &ProgramSpec,
    (shim, enter): (&[OsString], Option<&[OsString]>),
    timeout: Duration,
) -> Result<(), CheckFailure> {
    let lookup = |name: &str| {
        program.environment.get(name).cloned().or_else(|| icefield_spec::SecretVariable::deferred_reference(name))
    };
    let arguments = expand_all(command, &lookup)?;
    let (name, rest) = arguments.split_first().ok_or(CheckFailure::NoCommand)?;
    let path = program.environment.get("PATH").map_or("", String::as_str);
    let found = match enter {
        Some(enter) => [enter, &[name.into()]].concat(),
        None => vec![find_executable(name, path, &program.directory)?.into_os_string()],
    };
    let limit = timeout.as_millis().to_string().into();
    let words: Vec<OsString> =
        shim.iter().cloned().chain([limit]).chain(found).chain(rest.iter().map(Into::into)).collect();
    // A sandbox has its variables already. Outside of it, they would reach programs with the agent's privileges.
    let variables = if enter.is_none() { program.environment.iter() } else { Default::default() };
    let variables = variables.map(|(name, value)| (format!("{DEFERRED_ENV_PREFIX}{name}"), value));
    let not_run = |source| CheckFailure::Spawn { program: name.clone(), source };
    let begun = Instant::now();
    // It is not killed with this task: if the agent exits, the shim still has to kill what the command has started.
    let mut child = Command::new(&words[0])
        .args(&words[1..])
        .env_clear()
        .envs(variables)
        .current_dir(&program.directory)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(not_run)?;
    let group = child.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
    let mut output = Vec::new();
    let mut errors = child.stderr.take();
    let watched = async {
        loop {
            tokio::select! {
                biased;
                length = read(errors.as_mut(), &mut output), if errors.is_some() => if length == 0 { errors = None },
                status = child.wait() => break status,
            }
        }
    };
    let status = tokio::time::timeout(timeout + CLEANUP_TIMEOUT, watched).await;
    if status.is_err()
        && let Some(group) = group
    {
        // The child has not been reaped, so its PID cannot have been reused.
        let _ = kill_process_group(group, Signal::KILL);
    }
    match status {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) if begun.elapsed() < timeout => {
            let output = String::from_utf8_lossy(&output);
            let last_line = output.trim().lines().next_back().unwrap_or_default().to_owned();
            Err(CheckFailure::Failed { program: name.clone(), status, output: last_line })
        }
        Ok(Err(error)) => Err(not_run(error)),
        _ => Err(CheckFailure::TimedOut { program: name.clone(), limit: timeout }),
    }
}

/// Reads a chunk of the command's stderr into `output`, which keeps only the newest bytes.
async fn read(errors: Option<&mut tokio::process::ChildStderr>, output: &mut Vec<u8>) -> usize {
    let mut buffer = [0; MAX_STDERR];
    let length = match errors {
        Some(errors) => errors.read(&mut buffer).await.unwrap_or(0),
        None => 0,
    };
    output.extend_from_slice(&buffer[..length]);
    output.drain(..output.len().saturating_sub(MAX_STDERR));
    length
}
