use std::path::PathBuf;

use icefield_spec::{SecretVariable, expand_all};

use super::{Driver, DriverHost, DriverSpec, Launch, find_executable};
use crate::StartError;
use crate::launch::ProgramSpec;

/// Runs programs that are installed on the node.
pub(super) struct ExecDriver;

impl Driver for ExecDriver {
    fn name(&self) -> &'static str {
        "exec"
    }

    fn build_spec(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverSpec, StartError> {
        let directory = host.exec_dir.clone().unwrap_or_else(|| launch.dirs.work());
        program(host, launch, None, directory).map(DriverSpec::from)
    }
}

/// Resolves the executable of a unit's command. `own_path` is searched before the node's `PATH`. Relative paths are resolved against
/// `directory`, which is also the working directory.
pub(super) fn program(
    host: &DriverHost,
    launch: &Launch<'_>,
    own_path: Option<String>,
    directory: PathBuf,
) -> Result<ProgramSpec, StartError> {
    let arguments = expand_variables(launch, launch.unit.run.command())?;
    let mut environment = host.environment(launch.variables);
    if let Some(own) = own_path {
        let path = match environment.get("PATH").filter(|path| !path.is_empty()) {
            Some(path) => format!("{own}:{path}"),
            None => own,
        };
        environment.insert("PATH".into(), path);
    }
    let name = arguments.first().ok_or_else(|| StartError::permanent("the command is empty"))?;
    let path = environment.get("PATH").map_or("", String::as_str);
    let program = find_executable(name, path, &directory).map_err(StartError::unexecutable)?;
    Ok(ProgramSpec { program, arguments, environment, directory })
}

/// Expands the replica's variables in the arguments of a command.
pub(super) fn expand_variables(launch: &Launch<'_>, words: &[String]) -> Result<Vec<String>, StartError> {
    let lookup = |name: &str| launch.variables.get(name).cloned().or_else(|| SecretVariable::deferred_reference(name));
    expand_all(words, &lookup).map_err(|error| StartError::permanent(format!("invalid command: {error}")))
}
