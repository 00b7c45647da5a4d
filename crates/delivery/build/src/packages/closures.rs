//! Uploads Nix closures to the cluster's cache.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures_util::{TryStreamExt as _, stream};
use icefield_api::operations::PublishClosure;
use icefield_api::{ClosureManifest, ManifestPath};
use icefield_cache::{MAX_PACKAGE_SIZE, Packages};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::format::{count, size};
use icefield_nix::{Nix, NixError, boot_settings};
use icefield_spec::{Spec, StorePath};

use super::{path_in_cluster, send_from};

/// Most store paths are small, so round trips dominate.
const CONCURRENT_UPLOADS: usize = 4;

/// Returns the closures that a spec references.
pub fn closures_of(spec: &Spec) -> BTreeSet<&StorePath> {
    let of_units = spec.units().filter_map(|(_, unit)| unit.run.closures()).flat_map(|closures| closures.values());
    of_units.chain(spec.bases.values().flat_map(|base| &base.system)).collect()
}

/// Describes a closure in the store of `nix`; `None` if it is not there.
pub fn local_manifest(nix: &Nix, root: &StorePath, is_system: bool) -> Result<Option<ClosureManifest>, NixError> {
    let config = nix.config();
    let directory = config.physical_directory().join(root.base_name());
    if !root.as_str().starts_with(config.store_directory()) || directory.symlink_metadata().is_err() {
        return Ok(None);
    }
    let paths = nix.closure(root)?.paths.into_iter();
    let paths = paths.map(|(path, own)| {
        (path, ManifestPath { nar_hash: own.nar_hash, nar_size: own.size, references: own.references })
    });
    Ok(Some(ClosureManifest {
        root: root.clone(),
        paths: paths.collect(),
        boot: is_system.then(|| boot_settings(&directory)),
    }))
}

/// Uploads the closures of `spec` that exist in the local store. Paths that the cluster lacks are staged in `packages`.
pub async fn publish(
    client: &Client,
    (nix, packages): (&Nix, &Packages),
    spec: &Spec,
    report: &dyn Fn(&str),
) -> Result<(), CommandError> {
    for root in closures_of(spec) {
        let is_system = spec.bases.values().any(|base| base.system.as_ref() == Some(root));
        publish_closure(client, (nix, packages), root, is_system, report).await?;
    }
    Ok(())
}

/// Like [`publish`], for one closure.
pub async fn publish_closure(
    client: &Client,
    (nix, packages): (&Nix, &Packages),
    root: &StorePath,
    is_system: bool,
    report: &dyn Fn(&str),
) -> Result<(), CommandError> {
    let failed = |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot upload {root}"), error);
    let Some(manifest) = local_manifest(nix, root, is_system).map_err(|error| failed(&error))? else { return Ok(()) };
    let mut missing = client.call(PublishClosure, [], &manifest).await?.missing;
    missing.retain(|path| manifest.paths.contains_key(path));
    if missing.is_empty() {
        return Ok(());
    }
    for (path, _) in manifest.paths.iter().filter(|(_, own)| own.nar_size > MAX_PACKAGE_SIZE) {
        report(&format!("{path} is too large for the cluster's cache; nodes must find it in their own substituters"));
    }
    let bytes = missing.iter().map(|path| manifest.paths[path].nar_size).sum();
    report(&format!("sending {}: {} with {} …", root.short(), count(missing.len() as u64, "path"), size(bytes)));
    let send = async |path: &StorePath| {
        let source = PathBuf::from(nix.config().physical_path(path.as_str()));
        let packer = packages.clone();
        // On this thread, a large path would let the other uploads' connections time out.
        let packed = tokio::task::spawn_blocking(move || packer.pack_store_path(&source)).await;
        let packed = packed.map_err(|error| failed(&error))?;
        let package = path_in_cluster(&packed.map_err(|error| failed(&error))?)?;
        Ok::<_, CommandError>(send_from(packages, client, [&package], |_| {}).await?)
    };
    stream::iter(missing.iter().map(Ok)).try_for_each_concurrent(CONCURRENT_UPLOADS, |path| send(path)).await?;
    if let Some(path) = client.call(PublishClosure, [], &manifest).await?.missing.first() {
        return Err(CommandError::new(format!("{path} was uploaded, but is still missing from the cluster"))
            .hint("apply again; `nix store verify` shows whether the local path is corrupt"));
    }
    Ok(())
}
