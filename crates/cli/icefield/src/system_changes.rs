//! The differences between the NixOS systems that nodes run and those of a spec.

use std::collections::BTreeMap;

use icefield_api::ClosureManifest;
use icefield_api::operations::GetClosure;
use icefield_build::packages::local_manifest;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_nix::Nix;
use icefield_spec::{Name, Spec, StorePath};
use serde::Serialize;

use crate::args::build::BuildArgs;
use crate::{connect, render};

/// The change for those nodes of a base that run the same system now.
#[derive(Debug, Serialize)]
pub(crate) struct SystemChange {
    pub(crate) base: Name,
    pub(crate) nodes: u64,
    pub(crate) from: StorePath,
    pub(crate) to: StorePath,
    /// A line for each package that is added, is removed, or gets another version.
    pub(crate) packages: Vec<String>,
    /// The settings that need a reboot; `None` if a system is neither in this machine's store nor in the cluster's cache.
    pub(crate) reboot: Option<Vec<String>>,
}

pub(crate) async fn system_changes(
    client: &Client,
    spec: &Spec,
    build: &BuildArgs,
) -> Result<Vec<SystemChange>, CommandError> {
    if spec.bases.values().all(|base| base.system.is_none()) {
        return Ok(Vec::new());
    }
    let status = client.status(None, connect::NO_WAIT).await?;
    let mut groups = BTreeMap::<_, u64>::new();
    for node in &status.nodes {
        if let Some(name) = spec.fleet_node(node.name.as_str()).and_then(|node| node.machine.base.clone())
            && let Some(to) = spec.bases.get(&name).and_then(|base| base.system.as_ref())
            && let Some(from) = node.system.as_ref().and_then(|system| system.running.as_ref())
            && from != to
        {
            *groups.entry((name, from, to)).or_default() += 1;
        }
    }
    let nix = Nix::find(build.nix.config()).ok();
    let describe =
        async |system: &StorePath| match nix.as_ref().and_then(|nix| local_manifest(nix, system, true).ok()?) {
            Some(manifest) => Some(manifest),
            None => client.call(GetClosure, [&system.base_name()], &()).await.ok(),
        };
    let mut changes = Vec::new();
    for ((base, from, to), nodes) in groups {
        let mut change =
            SystemChange { base, nodes, from: from.clone(), to: to.clone(), packages: Vec::new(), reboot: None };
        if let Some((old, new)) = describe(from).await.zip(describe(to).await) {
            change.packages = render::version_changes(&sizes(&old), &sizes(&new));
            change.reboot = old.boot.zip(new.boot).map(|(old, new)| old.reboot_reasons(&new));
        }
        if spec.bases[&change.base].reboot {
            change.reboot.get_or_insert_default().push("reboot = True".into());
        }
        changes.push(change);
    }
    Ok(changes)
}

fn sizes(manifest: &ClosureManifest) -> BTreeMap<String, u64> {
    manifest.paths.iter().map(|(path, own)| (path.to_string(), own.nar_size)).collect()
}
