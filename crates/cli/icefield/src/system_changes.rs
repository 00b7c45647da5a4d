//! The differences between the NixOS systems that nodes run and those of a spec.

use std::collections::BTreeMap;

use icefield_api::operations::GetClosure;
use icefield_api::{ClosureManifest, NodeStatus};
use icefield_build::packages::local_manifest;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_nix::Nix;
use icefield_spec::{Name, RebootPolicy, Spec, StorePath};
use semver::{BuildMetadata, Version};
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
    /// False if the base forbids reboots.
    pub(crate) may_reboot: bool,
}

/// Compares the systems.
///
/// # Errors
/// One of them has an older Icefield than its nodes run.
pub(crate) async fn system_changes(
    client: &Client,
    spec: &Spec,
    build: &BuildArgs,
) -> Result<Vec<SystemChange>, CommandError> {
    if spec.bases.values().all(|base| base.system.is_none()) {
        return Ok(Vec::new());
    }
    let status = client.status(None, connect::NO_WAIT).await?;
    let mut groups = BTreeMap::<_, Vec<&NodeStatus>>::new();
    for node in &status.nodes {
        if let Some(name) = spec.fleet_node(node.name.as_str()).and_then(|node| node.machine.base.clone())
            && let Some(to) = spec.bases.get(&name).and_then(|base| base.system.as_ref())
            && let Some(from) = node.system.as_ref().and_then(|system| system.running.as_ref())
            && from != to
        {
            groups.entry((name, from, to)).or_default().push(node);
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
        let policy = spec.bases[&base].reboot;
        let mut change = SystemChange {
            base,
            nodes: nodes.len() as u64,
            from: from.clone(),
            to: to.clone(),
            packages: Vec::new(),
            reboot: None,
            may_reboot: policy.reboots(true),
        };
        if let Some(new) = describe(to).await {
            reject_downgrade(&change.base, &nodes, new.paths.keys())?;
            if let Some(old) = describe(from).await {
                change.packages = render::version_changes(&sizes(&old), &sizes(&new));
                change.reboot = old.boot.zip(new.boot).map(|(old, new)| old.reboot_reasons(&new));
            }
        }
        if policy == RebootPolicy::Always {
            change.reboot.get_or_insert_default().push("reboot = \"always\"".into());
        }
        changes.push(change);
    }
    Ok(changes)
}

/// A base has the binary of whoever applies it, so an outdated one on a laptop would reach all servers.
fn reject_downgrade<'a>(
    base: &Name,
    nodes: &[&NodeStatus],
    closure: impl Iterator<Item = &'a StorePath>,
) -> Result<(), CommandError> {
    let release =
        |text: &str| Version::parse(text).ok().map(|version| Version { build: BuildMetadata::EMPTY, ..version });
    let new = closure.filter_map(|path| release(path.base_name().split_once('-')?.1.strip_prefix("icefield-")?)).max();
    let newest = nodes.iter().filter_map(|node| Some((release(&node.info.version)?, &node.name))).max();
    match new.zip(newest) {
        Some((new, (running, node))) if new < running => Err(CommandError::new(format!(
            "base {base} would downgrade Icefield on {node} from {running} to {new}"
        ))
        .hint(format!(
            "use icefield {running} or newer, or pass it with --program; `icefield rollout undo base/{base}` goes back"
        ))),
        _ => Ok(()),
    }
}

fn sizes(manifest: &ClosureManifest) -> BTreeMap<String, u64> {
    manifest.paths.iter().map(|(path, own)| (path.to_string(), own.nar_size)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_release_is_a_downgrade() {
        let mut node = icefield_cluster::view::unseen_node(&"db".parse().unwrap());
        node.info.version = "0.10.0".into();
        let check = |name: &str| {
            let closure = [name, "icefield-agent-start"]
                .map(|name| format!("/nix/store/{}-{name}", "a".repeat(32)).parse().unwrap());
            reject_downgrade(&node.name, &[&node], closure.iter()).map_err(|error| error.text())
        };
        assert!(check("icefield-0.9.0+zzzzzzz").unwrap_err().contains("on db from 0.10.0 to 0.9.0"));
        for name in ["icefield-0.10.0+0aaaaaa", "icefield-0.11.0", "htop-0.1.0"] {
            assert_eq!(check(name), Ok(()));
        }
    }
}
