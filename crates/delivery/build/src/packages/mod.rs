//! Packages: the files of services and jobs, packed from directories and downloads, and uploaded to the cluster.

pub(crate) mod binds;
mod closures;
mod directory;
pub mod directory_cache;
mod download;
mod send;

use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_cache::{Packages, StoreDir};
use icefield_command::CommandError;
use icefield_command::environment::user_state_dir;
use icefield_spec::{Package, Spec, StorePath, Unit};

pub use self::binds::upload as upload_binds;
pub use self::closures::{closures_of, local_manifest, publish, publish_closure};
pub use self::directory::within;
pub use self::send::{SendError, send_from};
use crate::BuildFailure;

/// The retention period of an unused local package.
const RETENTION: Duration = Duration::from_secs(3600);

/// Opens the per-user package cache.
pub fn open() -> Result<Packages, CommandError> {
    let directory = user_state_dir()?.join("packages");
    Packages::open(directory).map_err(|error| CommandError::caused_by("cannot open the local package store", &error))
}

/// Packs the directories and downloads of `spec`, and replaces them with content-addressed paths. `directory` is the project directory.
/// Returns the packed source paths.
pub fn pack(spec: &mut Spec, directory: &Path) -> Result<Vec<PathBuf>, BuildFailure> {
    let services = spec.services.iter_mut().map(|(name, service)| (name, &mut service.unit));
    let units = services.chain(spec.jobs.iter_mut().map(|(name, job)| (name, &mut job.unit)));
    let mut unpacked: Vec<_> =
        units.flat_map(|(name, unit)| sources_to_pack(unit).map(move |package| (name, package))).collect();
    if unpacked.is_empty() {
        return Ok(Vec::new());
    }
    let packages = open()?;
    let mut watched = Vec::new();
    // Services often share their files.
    let mut known: Vec<(Package, StorePath)> = Vec::new();
    for (name, package) in &mut unpacked {
        let path = match known.iter().find(|(other, _)| *other == **package) {
            Some((_, path)) => path.clone(),
            None => {
                let packed = match &**package {
                    Package::Directory { path, exclude } => {
                        directory::pack_self_contained(&packages, directory, path, exclude, &mut watched)
                    }
                    Package::File { path } => directory::pack_file(&packages, directory, path, &mut watched),
                    Package::Download { url, sha256 } => download::pack(&packages, url, sha256.as_deref()),
                    Package::Stored { .. } => continue,
                };
                let path = packed.and_then(|path| path_in_cluster(&path));
                let path = path.map_err(|error| {
                    let error = error.cause(format!("required by {name}"));
                    BuildFailure { error, watched: watched.clone() }
                })?;
                known.push(((*package).clone(), path.clone()));
                path
            }
        };
        **package = Package::Stored { path };
    }
    Ok(watched)
}

/// Packs all files of a directory, for a spec that a program generates. `send` uploads the package.
///
/// # Errors
/// The files cannot be read or stored, or exceed the size limit of a package.
pub fn pack_directory(directory: &Path) -> Result<Package, CommandError> {
    let packed = open()?.pack(directory, &mut |_| true);
    let path =
        packed.map_err(|error| CommandError::caused_by(format!("cannot pack {}", directory.display()), &error))?;
    delete_old();
    Ok(Package::Stored { path: path_in_cluster(&path)? })
}

fn path_in_cluster(path: &icefield_cache::StorePath) -> Result<StorePath, CommandError> {
    let path = StoreDir::packages().join(path).parse::<StorePath>();
    path.map_err(|error| CommandError::caused_by("cannot compute the package's store path", &error))
}

/// Deletes packages that were not used recently. Failures are retried on a later run.
pub fn delete_old() {
    if user_state_dir().is_ok_and(|home| home.join("packages").exists())
        && let Ok(packages) = open()
    {
        let _ = packages.remove_unreferenced(crate::images::recently_used(), RETENTION);
    }
}

/// Returns the files of a unit that are not packed yet.
fn sources_to_pack(unit: &mut Unit) -> impl Iterator<Item = &mut Package> {
    unit.run.packages_mut().into_iter().filter(|package| package.stored().is_none())
}
