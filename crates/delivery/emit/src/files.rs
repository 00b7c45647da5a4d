//! The paths of replicas' config files on a node. Contents are rendered at compile time; for secret files only the path is emitted.

use icefield_spec::{ConfigFile, FileContent, FileMode, ReplicaIndex, Run, ServiceName, Unit, credential_name};

use crate::{EmitError, Target};

/// Returns the directory with the files of a replica.
pub(crate) fn directory(service: &ServiceName, index: ReplicaIndex) -> String {
    format!("/etc/icefield/files/{}-{index}", service.file_name())
}

/// Returns the path of a replica's file within the emitted files. `path` is the file's declared path.
pub(crate) fn emitted_path(service: &ServiceName, index: ReplicaIndex, path: &str) -> String {
    format!("{}-{index}/{}", service.file_name(), path.trim_start_matches('/'))
}

/// Returns the replica's systemd credentials directory.
pub(crate) fn credentials(service: &ServiceName, index: ReplicaIndex) -> String {
    format!("/run/credentials/icefield-{}@{index}.service", service.file_name())
}

/// Returns the secret files of a unit, each with the path that its value is read from. Whoever deploys the units must
/// write the values there.
pub(crate) fn secret_files<'u>(service: &'u ServiceName, unit: &'u Unit) -> impl Iterator<Item = (&'u str, String)> {
    unit.files.iter().filter_map(move |(path, file)| match &file.content {
        FileContent::Secret { secret } => {
            Some((path.as_str(), format!("/run/icefield/secrets/{}/{secret}", service.file_name())))
        }
        FileContent::Text { .. } | FileContent::Template { .. } => None,
    })
}

/// Returns the files of a unit whose mode is not the default, except for secret files.
pub(crate) fn special_modes(unit: &Unit) -> impl Iterator<Item = (&str, FileMode)> {
    let plain = unit.files.iter().filter(|(_, file)| !is_secret(file) && file.mode != FileMode::DEFAULT);
    plain.map(|(path, file)| (path.as_str(), file.mode))
}

/// Returns the path on the node of each file of a replica, by its declared path.
pub(crate) fn on_node(
    service: &ServiceName,
    index: ReplicaIndex,
    unit: &Unit,
) -> impl Iterator<Item = (String, String)> {
    let directory = directory(service, index);
    let credentials = credentials(service, index);
    unit.files.iter().map(move |(path, file)| {
        let on_node = if is_secret(file) {
            format!("{credentials}/{}", credential_name(path))
        } else {
            format!("{directory}/{}", path.trim_start_matches('/'))
        };
        (path.clone(), on_node)
    })
}

/// Checks that the content of a service's files is known at compile time, and that the service's kind can have files.
pub(crate) fn check(service: &ServiceName, unit: &Unit, target: Target) -> Result<(), EmitError> {
    for (path, file) in &unit.files {
        let service = service.clone();
        let file_path = path.clone();
        if let Some(peer) = file.peers().into_iter().next() {
            return Err(EmitError::Peers { service, file: file_path, peer, target });
        }
        if !is_secret(file)
            && let Some(secret) = file.secrets().into_iter().next()
        {
            return Err(EmitError::SecretInTemplate { service, file: file_path, secret });
        }
        let is_unsupported = match unit.run {
            Run::Microvm { .. } => true,
            Run::Nixos(_) => is_secret(file),
            Run::Exec { .. }
            | Run::Package { .. }
            | Run::Nix { .. }
            | Run::Container { .. }
            | Run::Gateway {}
            | Run::Mesh {} => false,
        };
        if is_unsupported {
            return Err(EmitError::File { service, file: file_path, kind: unit.run.kind() });
        }
    }
    Ok(())
}

fn is_secret(file: &ConfigFile) -> bool {
    matches!(file.content, FileContent::Secret { .. })
}
