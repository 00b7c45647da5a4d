use std::collections::BTreeMap;

use icefield_api::{CopyProgress, CopyState, VolumeCopy};
use icefield_plan::{NodePlan, ReplicaId, VolumeFolder};
use icefield_spec::Name;

use crate::invariants::volumes::Writes;

/// The time that a copy takes, in milliseconds.
const COPY: u64 = 600;

/// The volumes on a machine's disk, by folder. Each is the number of the writes to it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    folders: BTreeMap<VolumeFolder, u64>,
    /// The copies that are under way: the content, and the time when they began. They do not survive a power cut.
    copying: BTreeMap<VolumeFolder, (u64, u64)>,
}

/// The volumes that machines let others copy, and the number of all writes.
#[derive(Debug, Default)]
pub(crate) struct SharedVolumes {
    pub(crate) writes: Writes,
    offers: BTreeMap<(Name, VolumeFolder), u64>,
}

impl Disk {
    /// Lets each of the replicas `running` write to its volumes.
    pub(crate) fn write(
        &mut self,
        plan: &NodePlan,
        running: impl Iterator<Item = ReplicaId>,
        shared: &mut SharedVolumes,
    ) -> Result<(), String> {
        for replica in running {
            let Some(planned) = plan.replicas.get(&replica).filter(|_| is_tied(plan, &replica)) else { continue };
            let own = || VolumeFolder::of(&replica, planned.volumes.as_ref());
            let content = self.folders.entry(planned.folder.clone().unwrap_or_else(own)).or_default();
            *content = shared.writes.write(&replica, &plan.node, *content)?;
        }
        Ok(())
    }

    /// Lets others copy the volumes that the plan sends, and copies those that it fetches. Returns a report of the copies.
    pub(crate) fn copy(&mut self, plan: &NodePlan, shared: &mut SharedVolumes, now: u64) -> Vec<VolumeCopy> {
        shared.offers.retain(|(node, _), _| *node != plan.node);
        for sent in plan.sends.values() {
            let content = self.folders.get(&sent.folder).copied().unwrap_or_default();
            shared.offers.insert((plan.node.clone(), sent.folder.clone()), content);
        }
        let mut reports = Vec::new();
        for fetch in plan.fetches.values() {
            let offer = shared.offers.get(&(fetch.from.clone(), fetch.source.clone()));
            if let (None, Some(content)) = (self.copying.get(&fetch.folder), offer) {
                self.copying.insert(fetch.folder.clone(), (*content, now));
            }
            if let Some((content, since)) = self.copying.get(&fetch.folder)
                && now >= since + COPY
            {
                self.folders.insert(fetch.folder.clone(), *content);
            }
            let is_done = self.folders.contains_key(&fetch.folder);
            let state = if is_done { CopyState::Done } else { CopyState::Copying(CopyProgress::default()) };
            reports.push(VolumeCopy { folder: fetch.folder.clone(), state });
        }
        reports
    }

    /// Forgets everything that is not safely on disk.
    pub(crate) fn lose_power(&mut self) {
        self.copying.clear();
    }
}

fn is_tied(plan: &NodePlan, replica: &ReplicaId) -> bool {
    plan.unit(replica).is_some_and(|planned| planned.unit.is_tied())
}
