use std::collections::BTreeSet;

use icefield_cluster::state::TrustRejection;
use icefield_raft::Group;
use icefield_spec::Name;
use parking_lot::{Mutex, MutexGuard};

/// The node names reserved for pool machines that are currently joining.
///
/// The state alone makes sure that no name is given twice. Without reservations, though, a thousand machines that boot together
/// would all try the same name, and only one of them would get it.
#[derive(Debug, Default)]
pub(crate) struct JoiningNames {
    /// Locked while a name is chosen.
    allocation_lock: tokio::sync::Mutex<()>,
    names: Mutex<BTreeSet<Name>>,
}

/// A name that no other request gets until this value is dropped.
pub(crate) struct ReservedName<'a> {
    all: &'a JoiningNames,
    name: Name,
}

impl JoiningNames {
    /// Reserves the next free name of a pool.
    pub(crate) async fn reserve(&self, group: &Group, pool: &Name) -> Result<ReservedName<'_>, TrustRejection> {
        let _guard = self.allocation_lock.lock().await;
        // A reservation ends only after the state has its name. So with this order, a taken name is in one of the two.
        let reserved = self.names().clone();
        let name = group.state().await.free_name(pool, |name| reserved.contains(name))?;
        self.names().insert(name.clone());
        Ok(ReservedName { all: self, name })
    }

    fn names(&self) -> MutexGuard<'_, BTreeSet<Name>> {
        self.names.lock()
    }
}

impl ReservedName<'_> {
    pub(crate) const fn name(&self) -> &Name {
        &self.name
    }
}

impl Drop for ReservedName<'_> {
    fn drop(&mut self) {
        self.all.names().remove(&self.name);
    }
}
