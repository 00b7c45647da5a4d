//! The index of the cluster's cache of Nix closures. Their contents are packages.

use std::collections::BTreeSet;

use icefield_spec::{Millis, Name, StorePath, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::{Effect, State};

/// The garbage collection grace period of an unused closure. A saved plan may still need it.
const GC_GRACE_PERIOD: Millis = Millis::new(24 * 3_600_000);

/// A closure that nodes trust.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedClosure {
    /// The package with its [`icefield_api::ClosureManifest`].
    pub manifest: StorePath,
    /// The namespaces of the tenants who have published it, and so may run it.
    pub tenants: BTreeSet<Name>,
    /// The time of its last publication.
    pub published: Timestamp,
}

impl State {
    /// Returns the cached closures that are recent, or that a node may need, also for a rollback.
    pub fn live_closures(&self, now: Timestamp) -> impl Iterator<Item = (&StorePath, &CachedClosure)> {
        let mut used: BTreeSet<&StorePath> = self.kept_units().flat_map(|(_, unit)| unit.run.paths()).collect();
        for base in self.bases.values() {
            used.extend([&base.target].into_iter().chain(&base.good).chain(&base.previous));
            used.extend(base.nodes.values().map(|node| &node.system));
        }
        // Systems are large, so those of earlier specs are not kept.
        used.extend(self.spec.iter().flat_map(|spec| spec.bases.values()).flat_map(|base| &base.system));
        self.closures
            .iter()
            .filter(move |(root, closure)| used.contains(root) || now - closure.published < GC_GRACE_PERIOD)
    }

    pub(in crate::state) fn publish_closure(&mut self, root: StorePath, mut closure: CachedClosure) -> Effect {
        closure.tenants.extend(self.closures.get(&root).into_iter().flat_map(|known| known.tenants.iter().cloned()));
        self.closures =
            self.live_closures(closure.published).map(|(root, kept)| (root.clone(), kept.clone())).collect();
        self.closures.insert(root, closure);
        Effect::Noted
    }
}
