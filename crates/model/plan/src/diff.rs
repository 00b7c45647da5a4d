use icefield_spec::{Name, StorePath};
use serde::{Deserialize, Serialize};

use crate::ReplicaId;
use crate::{NodeConfig, PlannedSystem};

/// The difference between two configs of the same node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ConfigDiff {
    /// The base before and after, if it changed.
    pub base: Option<(Option<Name>, Option<Name>)>,
    /// The address before and after, if it changed.
    pub address: Option<(String, String)>,
    /// The system double before and after, if it changed.
    pub system: Option<(String, String)>,
    /// The NixOS system before and after, if it changed.
    pub nixos: Option<(Option<StorePath>, Option<StorePath>)>,
    /// The settings for activating the NixOS system before and after, if both configs name a system and any setting other than
    /// the path changed.
    pub activation: Option<(PlannedSystem, PlannedSystem)>,
    /// The replicas that changed, ordered by service and index.
    pub replicas: Vec<(ReplicaId, ReplicaChange)>,
}

/// The kind of change to one replica of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicaChange {
    /// The replica is new on the node.
    Added,
    /// The replica is no longer on the node.
    Removed,
    /// The replica has another revision.
    Revised,
    /// Only the replica's ports changed.
    Rewired,
    /// The replica's volumes changed, but not its revision or ports.
    Remounted,
    /// A user requested a restart between the two configs.
    Restarted,
}

impl ConfigDiff {
    /// True if no difference was found.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns the difference from `old` to `new`, two configs of the same node. `old` may be the newer one.
///
/// Units are compared by revision only, since a revision is the hash of its unit.
pub fn diff(old: &NodeConfig, new: &NodeConfig) -> ConfigDiff {
    let mut replicas = Vec::new();
    for (id, replica) in &new.replicas {
        let change = match old.replicas.get(id) {
            None => ReplicaChange::Added,
            Some(before) if before.revision != replica.revision => ReplicaChange::Revised,
            Some(before) if before.ports != replica.ports => ReplicaChange::Rewired,
            Some(before) if before.volume_ids() != replica.volume_ids() => ReplicaChange::Remounted,
            Some(before) if before.restart != replica.restart => ReplicaChange::Restarted,
            Some(_) => continue,
        };
        replicas.push((id.clone(), change));
    }
    let removed = old.replicas.keys().filter(|id| !new.replicas.contains_key(*id));
    replicas.extend(removed.map(|id| (id.clone(), ReplicaChange::Removed)));
    replicas.sort_by(|a, b| a.0.cmp(&b.0));
    let system = |config: &NodeConfig| config.nixos.as_ref().map(|planned| planned.path.clone());
    ConfigDiff {
        base: (old.base != new.base).then(|| (old.base.clone(), new.base.clone())),
        address: (old.address != new.address).then(|| (old.address.clone(), new.address.clone())),
        system: (old.system != new.system).then(|| (old.system.clone(), new.system.clone())),
        nixos: (system(old) != system(new)).then(|| (system(old), system(new))),
        activation: activation(old, new),
        replicas,
    }
}

fn activation(old: &NodeConfig, new: &NodeConfig) -> Option<(PlannedSystem, PlannedSystem)> {
    let before = old.nixos.as_ref()?;
    let after = new.nixos.as_ref()?;
    let same_path = PlannedSystem { path: after.path.clone(), ..before.clone() };
    (same_path != *after).then(|| (before.clone(), after.clone()))
}
