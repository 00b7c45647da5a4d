//! Directories in the cluster's cache that Nix did not build. Each is a closure of one store path, which is named after its inputs.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use icefield_api::operations::{GetClosure, PublishClosure};
use icefield_api::{ClosureManifest, ErrorCode, ManifestPath};
use icefield_cache::{NarInfo, Packages, StoreDir, StorePath, manifest_narinfos, unpack_verified};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use tokio::time::timeout;

use super::{path_in_cluster, send_from};
use crate::BuildListener;

/// The time for which a download may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the directory `to` with the contents of `path`. Returns false if the cluster lacks it. The download is staged in `scratch`.
pub async fn fetch(client: &Client, path: &StorePath, scratch: &Path, to: &Path) -> Result<bool, CommandError> {
    let Some(manifest) = find(client, path).await? else { return Ok(false) };
    let Some(info) = manifest_narinfos(&manifest)?.into_iter().find(|info| info.path == *path) else {
        return Ok(false);
    };
    let failed = |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot fetch {path}"), error);
    let response = client.forward(Default::default(), &format!("/v1/nix/{}", info.url), Bytes::new()).await?;
    let mut response = response.error_for_status().map_err(|error| failed(&error))?;
    let mut nar = tempfile::tempfile_in(scratch)?;
    while let Some(chunk) = timeout(STALL_TIMEOUT, response.chunk())
        .await
        .map_err(|error| failed(&error))?
        .map_err(|error| failed(&error))?
    {
        nar.write_all(&chunk)?;
    }
    unpack_verified(&nar, info.nar_hash, to).map_err(|error| failed(&error))?;
    Ok(true)
}

/// Uploads the directory `from` as `path`, or resets its age if the cluster has it. The upload is staged in `scratch`.
pub async fn store(
    client: &Client,
    path: &StorePath,
    from: &Path,
    scratch: &Path,
    listener: &dyn BuildListener,
) -> Result<(), CommandError> {
    if let Some(manifest) = find(client, path).await?
        && client.call(PublishClosure, [], &manifest).await?.missing.is_empty()
    {
        return Ok(());
    }
    let failed = |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot upload {path}"), error);
    let packages = Packages::open(scratch).map_err(|error| failed(&error))?;
    let package = packages.pack(from, &mut |_| true).map_err(|error| failed(&error))?;
    let info: NarInfo =
        packages.narinfo(package.hash())?.unwrap_or_default().parse().map_err(|error| failed(&error))?;
    send_from(&packages, client, [&path_in_cluster(&package)?], |line| listener.note(line)).await?;
    let root: icefield_spec::StorePath = StoreDir::default().join(path).parse().map_err(|error| failed(&error))?;
    let entry =
        ManifestPath { nar_hash: info.nar_hash.to_string(), nar_size: info.nar_size, references: Default::default() };
    let manifest = ClosureManifest { paths: [(root.clone(), entry)].into(), root, boot: None };
    if !client.call(PublishClosure, [], &manifest).await?.missing.is_empty() {
        return Err(CommandError::new(format!("{path} was uploaded, but is still missing from the cluster")));
    }
    Ok(())
}

async fn find(client: &Client, path: &StorePath) -> Result<Option<ClosureManifest>, CommandError> {
    match client.call(GetClosure, [path], &()).await {
        Err(ClientError::Rejected(body)) if body.code == ErrorCode::NotFound => Ok(None),
        found => Ok(Some(found?)),
    }
}
