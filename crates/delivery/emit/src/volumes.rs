//! The paths of replicas' volumes on a node, shared by all targets.

use icefield_spec::{ReplicaIndex, ServiceName, Unit, VolumeSource};

/// The directory in which systemd keeps the state of units.
const STATE: &str = "/var/lib";

/// Returns the directory that contains a replica's volumes.
pub(crate) fn directory(service: &ServiceName, index: ReplicaIndex) -> String {
    format!("{STATE}/{}", state_directory(service, index))
}

/// Returns the path of each volume of a replica.
pub(crate) fn paths(service: &ServiceName, index: ReplicaIndex, unit: &Unit) -> impl Iterator<Item = String> {
    let directory = directory(service, index);
    unit.volumes.keys().map(move |volume| format!("{directory}/{volume}"))
}

/// Returns the volumes that are directories on the node, for systemd's `StateDirectory=`. systemd creates them before the
/// replica starts, and keeps them.
pub(crate) fn state_directories(
    service: &ServiceName,
    index: ReplicaIndex,
    unit: &Unit,
) -> impl Iterator<Item = String> {
    let directory = state_directory(service, index);
    let own = unit.volumes.iter().filter(|(_, volume)| volume.source.is_host());
    own.map(move |(volume, _)| format!("{directory}/{volume}"))
}

/// Returns the volumes of a replica that must be mounted, each with its directory and its source.
pub(crate) fn mounted<'u>(
    service: &ServiceName,
    index: ReplicaIndex,
    unit: &'u Unit,
) -> impl Iterator<Item = (String, &'u VolumeSource)> + use<'u> {
    let directory = directory(service, index);
    let elsewhere = unit.volumes.iter().filter(|(_, volume)| !volume.source.is_host());
    elsewhere.map(move |(name, volume)| (format!("{directory}/{name}"), &volume.source))
}

fn state_directory(service: &ServiceName, index: ReplicaIndex) -> String {
    format!("icefield/volumes/{}-{index}", service.file_name())
}
