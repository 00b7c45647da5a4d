//! Takes settings from an image: its web port, and an ordinary local volume for each `VOLUME`, which then has all the protection of a
//! declared one.

use std::collections::BTreeSet;
use std::io::{self, BufReader};
use std::path::{Component, Path, PathBuf};

use icefield_cache::UnpackedPackages;
use icefield_command::CommandError;
use icefield_spec::{
    Container, ContainerMount, ImageFiles, Name, Port, PortKind, Run, Service, ServiceName, StorePath, Unit,
    VolumeMount, volume_key,
};
use serde_json::Value;

use super::layout::read_document;

const KEY_PREFIX: &str = "image-";

/// Removes the volumes of images with their mounts, and the number of an image's port, for comparing a built unit with a declared one.
pub fn remove_image_settings(unit: &mut Unit) {
    if let Some(port) = unit.run.containers().next().and_then(|main| main.image_port.clone()) {
        unit.ports.remove(&port);
    }
    let is_of_image = |key: &Name| key.as_str().starts_with(KEY_PREFIX);
    unit.volumes.retain(|key, _| !is_of_image(key));
    unit.run.for_each_container_mut(|container| {
        container
            .mounts
            .retain(|_, mount| !matches!(mount, ContainerMount::Volume(mount) if is_of_image(&mount.volume)));
    });
}

/// Gives the unit's `image_port` the number that its image exposes. Of several, it takes the most likely to speak HTTP.
pub(super) fn take_port(unit: &mut Unit) -> io::Result<()> {
    let Run::Container(main) = &unit.run else { return Ok(()) };
    let files = main.stored.as_ref().and_then(|stored| stored.systems.values().next());
    let Some((name, files)) = main.image_port.as_ref().zip(files) else { return Ok(()) };
    let config = read_config(&files.config)?;
    // An image also exposes the ports of its base. The history tells which of them its author has added.
    let steps = config["history"].as_array().into_iter().flatten().filter_map(|step| step["created_by"].as_str());
    let last = steps.rev().find_map(|step| Some(step.split_once("EXPOSE ")?.1)).unwrap_or_default();
    let is_inherited =
        |port: u16| !last.split(|letter: char| !letter.is_ascii_digit()).any(|word| word.parse() == Ok(port));
    let exposed = config["config"]["ExposedPorts"].as_object().into_iter().flat_map(|ports| ports.keys());
    let numbers = exposed.filter_map(|port| port.trim_end_matches("/tcp").parse::<u16>().ok());
    let rank = |port: &u16| (PortKind::of(*port) == PortKind::Other, is_inherited(*port), PortKind::of(*port));
    if let Some(number) = numbers.filter(|port| *port > 0).min_by_key(rank) {
        unit.ports.insert(name.clone(), Port::Fixed(number));
    }
    Ok(())
}

/// Adds the volumes to a service whose images have just been stored. Init steps get none, as they run only once.
pub(super) fn declare(name: &ServiceName, service: &mut Service) -> Result<(), CommandError> {
    let Run::Container(main) = &mut service.unit.run else { return Ok(()) };
    let failed =
        |error: io::Error| CommandError::caused_by(format!("cannot read the VOLUMEs of the image of {name}"), &error);
    let mut added = mount_volumes(main, "").map_err(failed)?;
    for sidecar in &mut main.sidecars {
        added.extend(mount_volumes(&mut sidecar.container, &format!("{}:", sidecar.name)).map_err(failed)?);
    }
    let is_interchangeable = service.autoscale.as_ref().is_some_and(|auto| auto.max > 1)
        || service.update.may_surge()
        || main.vm.is_some_and(|vm| vm.snapshot);
    if is_interchangeable && let Some((path, _)) = added.first() {
        return Err(CommandError::new(format!(
            "the image of {name} keeps data in {path}, so the service cannot autoscale, surge or use a snapshot"
        ))
        .hint("if that data may be lost, set container(image_volumes = False)"));
    }
    for (_, key) in added {
        service.unit.volumes.entry(key).or_default();
    }
    Ok(())
}

/// Adds the mounts, and returns their paths and keys. `scope` keeps the keys of a replica's containers apart.
fn mount_volumes(container: &mut Container, scope: &str) -> io::Result<Vec<(String, Name)>> {
    let mut paths = BTreeSet::new();
    if container.image_volumes {
        for files in container.stored.iter().flat_map(|stored| stored.systems.values()) {
            paths.extend(volume_paths(&read_config(&files.config)?));
        }
    }
    let mut added = Vec::new();
    for path in paths {
        if !is_covered(container, &path) {
            let key = volume_key(KEY_PREFIX, &format!("{scope}{}", path.trim_start_matches('/')));
            container.mounts.insert(path.clone(), ContainerMount::Volume(VolumeMount::new(key.clone())));
            added.push((path, key));
        }
    }
    Ok(added)
}

/// True if a declared mount decides what becomes of the files at `path`. Inside a writable bind, a `VOLUME` is the usual way to keep the
/// image's `node_modules`, so there it applies.
fn is_covered(container: &Container, path: &str) -> bool {
    let contains = |outer: &String| Path::new(path).starts_with(outer);
    let is_writable_bind = |mount: &ContainerMount| matches!(mount, ContainerMount::Bind(bind) if !bind.read_only);
    container.mounts.contains_key(path)
        || container.tmpfs.iter().any(contains)
        || container.mounts.iter().any(|(outer, mount)| contains(outer) && !is_writable_bind(mount))
}

/// Returns the normalized paths of the volumes in an image config, except those that the kernel provides.
fn volume_paths(config: &Value) -> Vec<String> {
    let mut paths = Vec::new();
    for declared in config["config"]["Volumes"].as_object().into_iter().flat_map(|volumes| volumes.keys()) {
        let mut path = PathBuf::from("/");
        for component in Path::new(declared).components() {
            if component == Component::ParentDir {
                path.pop();
            } else if let Component::Normal(name) = component {
                path.push(name);
            }
        }
        if path.parent().is_some() && !["/dev", "/proc", "/sys"].iter().any(|kernel| path.starts_with(kernel)) {
            paths.push(path.display().to_string());
        }
    }
    paths
}

fn read_config(package: &StorePath) -> io::Result<Value> {
    let packages = crate::packages::open().map_err(|error| io::Error::other(error.text()))?;
    let archive = packages.open_nar(&package.base_name().parse().map_err(io::Error::other)?)?;
    let (archive, _) = archive.ok_or(io::ErrorKind::NotFound)?;
    let directory = tempfile::tempdir()?;
    let unpacked = UnpackedPackages::new(directory.path());
    unpacked.add("config", BufReader::new(archive))?;
    let text = read_document(&unpacked.path("config").join(ImageFiles::BLOB_FILE_NAME));
    // Unpacked packages are read-only, so dropping the directory is not enough.
    unpacked.move_to_trash("config").and_then(|()| unpacked.empty_trash())?;
    Ok(serde_json::from_slice(&text?)?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_are_normalized() {
        let config = json!({"config": {"Volumes": {"/": {}, "/a/../../b/": {}, "/sys/fs/cgroup": {}, "data": {}}}});
        assert_eq!(volume_paths(&config), ["/b", "/data"]);
        assert!(volume_paths(&json!({"config": {"Volumes": null}})).is_empty());
    }
}
