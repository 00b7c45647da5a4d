//! The paths of a service's secrets on a node. Emitted files contain only these paths, never the values.

use icefield_spec::{Run, ServiceName, Unit};

use crate::EmitError;

/// Returns the path of the file with the service's secret variables, one `NAME=value` per line. Whoever deploys the
/// units must write this file.
pub(crate) fn environment_file(service: &ServiceName) -> String {
    format!("/run/icefield/secrets/{}.env", service.file_name())
}

/// Checks that the service's kind can have secrets as variables.
pub(crate) fn check(service: &ServiceName, unit: &Unit) -> Result<(), EmitError> {
    match &unit.run {
        Run::Nixos(_) | Run::Microvm { .. } if !unit.secret_env.is_empty() => {
            Err(EmitError::Secrets { service: service.clone(), kind: unit.run.kind() })
        }
        _ => Ok(()),
    }
}
