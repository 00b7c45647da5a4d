//! The part of the agent's loop that stops replicas while their volumes are copied or replaced.

use std::collections::BTreeMap;

use icefield_plan::{NodePlan, ReplicaId};

use super::AgentLoop;
use crate::core::Incarnation;
use crate::data::volume_lock;
use crate::volumes::{NodeVolumes, ReplicaVolumes, SentVolumes};

impl AgentLoop {
    /// Finds out which replicas must not run for now.
    pub(super) fn hold_replicas(&mut self) {
        let mut held = self.holds.reasons();
        let sends = self.generation.plan().into_iter().flat_map(|plan| &plan.sends);
        held.extend(sends.map(|(id, sent)| (id.clone(), format!("waits until its volumes are copied to {}", sent.to))));
        self.state.set_held(held);
    }

    /// Tells those who copy volumes which ones are here, and whether their replicas have ended.
    pub(super) fn publish_volumes(&self) {
        let Some(plan) = self.generation.plan() else { return self.holds.set_volumes(NodeVolumes::default()) };
        let sends = plan.sends.iter().map(|(id, sent)| {
            (sent.folder.clone(), SentVolumes { to: sent.to.clone(), is_still: self.state.is_still(id) })
        });
        let replicas = plan.replicas.keys().filter_map(|id| Some((id.clone(), self.replica_volumes(plan, id)?)));
        self.holds.set_volumes(NodeVolumes { replicas: replicas.collect(), sends: sends.collect() });
    }

    /// Returns the volumes that a replica has on the node's disk; `None` if it has none.
    fn replica_volumes(&self, plan: &NodePlan, id: &ReplicaId) -> Option<ReplicaVolumes> {
        let replica = plan.replicas.get(id)?;
        let unit = &plan.unit(id)?.unit;
        let own = unit.volumes.iter().filter(|(_, volume)| volume.source.is_host());
        let names: Vec<String> = own.map(|(name, _)| name.to_string()).collect();
        let folder = self.launcher.home.volumes_used(id, unit.once, &Incarnation::of(plan, replica));
        (!names.is_empty() && !unit.once).then(|| ReplicaVolumes { folder, names, is_still: self.state.is_still(id) })
    }

    /// Returns the replicas that cannot start yet because the former owner of their volumes still runs, each with the reason.
    pub(super) fn waiting_for_volumes(&self) -> BTreeMap<ReplicaId, String> {
        let Some(plan) = self.generation.plan() else { return BTreeMap::new() };
        let wait = |id: &ReplicaId| {
            let replica = plan.replicas.get(id)?;
            let unit = &plan.unit(id)?.unit;
            let folder = replica.folder.as_ref().filter(|_| unit.is_tied())?;
            let lock = volume_lock(&self.launcher.home.volume_folder(folder));
            let mut others = self.runs.iter().filter(|(other, run)| *other != id && run.process.is_some());
            let (other, _) = others.find(|(_, run)| run.order.lock.as_ref() == Some(&lock))?;
            Some((id.clone(), format!("waits for the end of {other}, whose volumes it takes over")))
        };
        plan.replicas.keys().filter_map(wait).collect()
    }
}
