//! The namespaces of replicas' volumes.
//!
//! Volumes stay on their node when a service is gone, and another service may then get its name. So agents keep the
//! volumes of each namespace in a folder of its own, and a service gets only volumes of its own namespace back.

use icefield_api::StateVersion;
use icefield_placement::{Assignment, ReplicaId};
use icefield_plan::{NodePlan, PlannedUnit, VolumeFolder};
use icefield_spec::{Name, ServiceName};

use super::State;

impl State {
    /// Returns the namespace that a service or a job is declared in.
    pub(super) fn namespace_of(&self, name: &ServiceName) -> Option<&Name> {
        let spec = self.spec.as_deref()?;
        let service = spec.services.get(name).and_then(|service| service.namespace.as_ref());
        service.or_else(|| spec.jobs.get(name)?.namespace.as_ref())
    }

    /// Records the namespace and the folder of the volumes of a replica that is placed, unless it is tied to volumes already.
    pub(super) fn own_volumes(&mut self, version: StateVersion, replica: &ReplicaId, to: &Assignment) {
        let has_volumes = |planned: &PlannedUnit| !planned.unit.volumes.is_empty();
        if self.tied_to(replica).is_some() || !self.unit(&replica.service, to.revision).is_some_and(has_volumes) {
            return;
        }
        let namespace = self.namespace_of(&replica.service).cloned();
        let folder = self.free_folder(version, replica, &to.node, namespace.as_ref());
        self.give_volumes(replica, namespace, folder);
    }

    /// Records that `replica` has volumes of `namespace`, in `folder` if that is not named after the replica.
    pub(super) fn give_volumes(&mut self, replica: &ReplicaId, namespace: Option<Name>, folder: Option<VolumeFolder>) {
        if self.is_job(&replica.service) {
            if let Some(record) = self.jobs.get_mut(&replica.service) {
                record.volumes = namespace;
            }
        } else if let Some(record) = self.services.get_mut(&replica.service) {
            match folder.filter(|folder| *folder != VolumeFolder::of(replica, namespace.as_ref())) {
                Some(folder) => {
                    record.folders.insert(replica.index, folder);
                }
                None => {
                    record.folders.remove(&replica.index);
                }
            }
            match namespace {
                Some(namespace) => {
                    record.volumes.insert(replica.index, namespace);
                }
                None => {
                    record.volumes.remove(&replica.index);
                }
            }
        }
    }

    /// Returns the namespace of the volumes of `replica`; `None` if they belong to no namespace.
    pub(crate) fn volumes_of(&self, replica: &ReplicaId) -> Option<&Name> {
        match self.services.get(&replica.service) {
            // A job may have the name of a service whose last replicas are still there.
            Some(record) if !self.is_job(&replica.service) => record.volumes.get(&replica.index),
            _ => self.jobs.get(&replica.service)?.volumes.as_ref(),
        }
    }

    /// Forgets the namespace of the volumes of `replica`, if it is neither placed nor tied to them.
    pub(super) fn disown_volumes(&mut self, replica: &ReplicaId) {
        if self.placed.get(replica).is_none()
            && self.ties.get(replica).is_none()
            && let Some(record) = self.services.get_mut(&replica.service)
        {
            record.volumes.remove(&replica.index);
            record.folders.remove(&replica.index);
        }
    }

    /// Writes the namespaces of the replicas' volumes into `plan`.
    pub(super) fn plan_volumes(&self, plan: &mut NodePlan) {
        for (id, replica) in &mut plan.replicas {
            if plan.units.get(&replica.revision).is_none_or(|planned| planned.unit.volumes.is_empty()) {
                continue;
            }
            replica.volumes = self.volumes_of(id).cloned();
            replica.folder = self.special_folder(id).cloned();
        }
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::RunCause;
    use icefield_placement::{Change, ChangeKind};
    use icefield_spec::{Job, ReplicaIndex, Spec, Volume};

    use super::*;
    use crate::state::sample::{Sample, name, replica, spec, time, unit};
    use crate::state::{Command, JobStep};

    /// Returns a spec with the service "vault" of `namespace`, which has a volume.
    fn vault(namespace: Option<&str>) -> Spec {
        let mut spec = spec(&["n1"], &[("vault", "a", 1)]);
        let service = spec.services.get_mut("vault").unwrap();
        service.unit.volumes.insert(name("data"), Volume::default());
        service.namespace = namespace.map(name);
        spec
    }

    /// Returns the namespace of the volumes of a replica on n1, from the node's plan.
    fn volumes(sample: &Sample, text: &str) -> Option<String> {
        let generation = sample.state.node_plan(&name("n1")).unwrap();
        assert_eq!(generation.hash, generation.plan.hash());
        generation.plan.replicas[&replica(text)].volumes.as_ref().map(ToString::to_string)
    }

    #[test]
    fn a_service_has_the_volumes_of_its_own_namespace() {
        let mut sample = Sample::with(&["n1"], &vault(Some("bank")));
        sample.place("bank/vault/0", "n1");
        assert_eq!(volumes(&sample, "bank/vault/0").as_deref(), Some("bank"));
        sample.apply(&spec(&["n1"], &[]));
        assert_eq!(volumes(&sample, "bank/vault/0").as_deref(), Some("bank"), "until it has ended");
        sample.remove("bank/vault/0");
        sample.apply(&vault(Some("shop")));
        sample.place("shop/vault/0", "n1");
        assert_eq!(volumes(&sample, "shop/vault/0").as_deref(), Some("shop"));
        sample.remove("shop/vault/0");
        sample.place("shop/vault/0", "n1");
        assert_eq!(volumes(&sample, "shop/vault/0").as_deref(), Some("shop"), "it is tied to them");
    }

    #[test]
    fn a_job_has_the_volumes_of_its_namespace_for_all_its_attempts() {
        let mut declared = spec(&["n1"], &[]);
        let mut unit = unit("a");
        unit.volumes.insert(name("data"), Volume::default());
        declared.jobs.insert(name("bank/move"), Job { namespace: Some(name("bank")), ..Job::new(unit) });
        let mut sample = Sample::with(&["n1"], &declared);
        let revision = sample.state.jobs["bank/move"].revision;
        let step = |step| Command::Job { at: time(5), job: name("bank/move"), step };
        sample.done(step(JobStep::Start { cause: RunCause::Declared, revision, next: None }));
        for attempt in 0..2 {
            sample.done(step(JobStep::Attempt { run: 1 }));
            let replica = ReplicaId::new(name("bank/move"), ReplicaIndex::new(attempt));
            let to = Assignment { node: name("n1"), revision, ports: Default::default() };
            let change = Change { replica: replica.clone(), kind: ChangeKind::Place { to }, reason: "new".into() };
            sample.done(Command::Place { at: time(5), seen: sample.state.version, changes: vec![change] });
            assert_eq!(volumes(&sample, &replica.to_string()).as_deref(), Some("bank"));
            let (exit_code, took, message) = (Some(1), None, None);
            sample.done(step(JobStep::Ended {
                index: ReplicaIndex::new(attempt),
                succeeded: false,
                exit_code,
                took,
                message,
            }));
        }
    }
}
