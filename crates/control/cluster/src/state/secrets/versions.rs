//! The versions of a secret that are kept, and those that are in use.
//!
//! A server accepts all versions in use of its clients' password, so that the clients can change over one by one.

use std::collections::BTreeSet;
use std::sync::Arc;

use icefield_plan::{NodeConfig, SecretVersions};
use icefield_spec::{Name, SecretName, SecretVersion, ServiceName, Unit};

use super::resolve::secrets_in;
use super::{SecretId, SecretRecord};
use crate::state::State;

impl State {
    /// Returns the versions in use of the live secrets of `unit`, which belongs to `service`.
    pub(crate) fn live_versions(&self, service: &ServiceName, unit: &Unit) -> SecretVersions {
        let versions = |name: &SecretName| {
            let record = self.secrets.records.get(&SecretId::of_user(Some(service), name))?;
            let in_use = record.versions.keys().filter(|number| !record.retired.contains(number));
            Some((name.clone(), in_use.copied().collect()))
        };
        unit.live_secrets().filter_map(versions).collect()
    }

    pub(in crate::state) fn fill_live_secrets(&self, config: &mut NodeConfig) {
        for (id, replica) in &mut config.replicas {
            if let Some(planned) = config.units.get(&replica.revision) {
                replica.secret_versions = self.live_versions(&id.service, &planned.unit);
            }
        }
    }

    /// Updates the configs of the nodes that get secrets without a rollout.
    pub(super) fn refresh_live_secrets(&mut self) {
        let services = self.services.iter().map(|(name, record)| (name, &record.units));
        let jobs = self.jobs.iter().map(|(name, record)| (name, &record.units));
        let users = services
            .chain(jobs)
            .filter(|(_, units)| units.values().any(|planned| planned.unit.live_secrets().next().is_some()));
        let replicas = users.flat_map(|(name, _)| self.placed.placement().service(name.as_str()));
        let nodes: BTreeSet<Name> =
            replicas.map(|(_, assignment)| assignment.node.clone()).chain(self.gateway_nodes(None)).collect();
        self.refresh_node_configs(&nodes);
    }

    /// Retires the versions that only an undo would need, and drops those that nothing needs. The newest one is always in use.
    pub(in crate::state) fn forget_versions(&mut self) {
        if self.secrets.records.values().all(|record| record.versions.len() < 2) {
            return;
        }
        let (in_use, for_undo) = self.needed_versions();
        let pruned = |(id, record): (&SecretId, &SecretRecord)| {
            let earlier = record.versions.keys().rev().skip(1).filter(|number| !in_use.contains(number));
            let (retired, dropped): (BTreeSet<_>, BTreeSet<_>) = earlier.partition(|number| for_undo.contains(number));
            (retired != record.retired || !dropped.is_empty()).then(|| {
                let mut versions = record.versions.clone();
                versions.retain(|number, _| !dropped.contains(number));
                (id.clone(), SecretRecord { versions, retired })
            })
        };
        let changed: Vec<_> = self.secrets.records.iter().filter_map(pruned).collect();
        if !changed.is_empty() {
            Arc::make_mut(&mut self.secrets).records.extend(changed);
            self.refresh_live_secrets();
        }
    }

    /// Returns the versions that replicas have or may get, and those that an undo would need.
    fn needed_versions(&self) -> (BTreeSet<SecretVersion>, BTreeSet<SecretVersion>) {
        let attempts = self.jobs.values().flat_map(|record| record.units.values()).map(|planned| &planned.unit.secrets);
        let declared = self.spec.iter().flat_map(|spec| secrets_in(spec));
        let mut in_use: BTreeSet<_> = attempts.chain(declared).flat_map(|secrets| secrets.values().copied()).collect();
        let mut for_undo = BTreeSet::new();
        for (name, record) in &self.services {
            for (revision, planned) in &record.units {
                let versions = planned.unit.secrets.values().copied();
                if versions.clone().all(|number| in_use.contains(&number)) {
                    continue;
                }
                let mut replicas = self.placed.placement().service(name.as_str());
                let is_used = [Some(record.target), record.good].contains(&Some(*revision))
                    || replicas.any(|(_, assignment)| assignment.revision == *revision);
                if is_used { &mut in_use } else { &mut for_undo }.extend(versions);
            }
        }
        (in_use, for_undo)
    }
}
