use std::ffi::OsString;
use std::process::Command;
use std::process::Stdio;
use std::time::{Duration, Instant};

use icefield_process::{Run, last_line};
use icefield_runtime::driver::find_executable;
use icefield_runtime::launch::{DEFERRED_ENV_PREFIX, ProgramSpec};
use icefield_spec::expand_all;

use super::CheckFailure;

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
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env_clear().envs(variables).current_dir(&program.directory);
    match Run::new(&mut command, timeout + CLEANUP_TIMEOUT).stdout(Stdio::null()).survive_drop().output_async().await {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) if begun.elapsed() < timeout => Err(CheckFailure::Failed {
            program: name.clone(),
            status: output.status,
            output: last_line(&output.stderr),
        }),
        Err(error) if error.kind() != std::io::ErrorKind::TimedOut => Err(not_run(error)),
        _ => Err(CheckFailure::TimedOut { program: name.clone(), limit: timeout }),
    }
}
