//! The namespaces of replicas' volumes.
//!
//! Volumes stay on their node when a service is gone, and another service may then get its name. So agents keep the
//! volumes of each namespace in a folder of its own, and a service gets only volumes of its own namespace back.

use std::collections::BTreeMap;

use icefield_api::StateVersion;
use icefield_placement::{Assignment, ReplicaId};
use icefield_plan::{MOVES_SCHEMA, NodePlan, PlannedUnit, VOLUMES_SCHEMA, VolumeFolder};
use icefield_spec::{Name, ServiceName, Spec};

use super::State;

impl State {
    /// Returns true if every server knows the namespaces of volumes.
    ///
    /// Agents are upgraded after all servers, so a new agent shows that. Rules that servers of earlier releases do not
    /// have must not change the outcome of a command before that, or the states of the servers would differ.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.nodes.values().any(|record| record.plan_schema >= VOLUMES_SCHEMA)
    }

    /// Returns the namespace that a service or a job is declared in.
    pub(super) fn namespace_of(&self, name: &ServiceName) -> Option<&Name> {
        let spec = self.spec.as_deref()?;
        let service = spec.services.get(name).and_then(|service| service.namespace.as_ref());
        service.or_else(|| spec.jobs.get(name)?.namespace.as_ref())
    }

    /// Returns the services and jobs whose replicas have volumes of another namespace than the one in `spec`, each with
    /// the namespace of the volumes.
    ///
    /// Such a spec must not be put in force. The service would go on to write to these volumes, and the next service of
    /// its name in their namespace would get them. Volumes of no namespace may move along, because only operators can
    /// reach them.
    pub fn foreign_volumes<'a>(&'a self, spec: &'a Spec) -> impl Iterator<Item = (&'a ServiceName, &'a Name)> {
        let services = spec.services.iter().filter_map(|(name, service)| {
            let record = self.services.get(name)?;
            let is_tied = record.units.values().any(|planned| planned.unit.is_tied());
            let mut others = record.volumes.values().filter(|own| is_tied && service.namespace.as_ref() != Some(*own));
            Some((name, others.next()?))
        });
        let jobs = spec.jobs.iter().filter_map(|(name, job)| {
            let record = self.jobs.get(name)?;
            let is_tied = record.units.values().any(|planned| planned.unit.is_tied());
            let other = record.volumes.as_ref().filter(|own| is_tied && job.namespace.as_ref() != Some(*own));
            Some((name, other?))
        });
        services.chain(jobs)
    }

    /// Returns a service without a namespace in `spec` that would get the volumes of another one, and that other one.
    ///
    /// Volumes that a service of a namespace has from before agents kept namespaces apart are in folders without the
    /// namespace in their names.
    pub fn taken_folder<'a>(&'a self, spec: &'a Spec) -> Option<(&'a ServiceName, &'a ServiceName)> {
        let mut owners: BTreeMap<&str, &ServiceName> = BTreeMap::new();
        for owner in self.ties.services().filter(|owner| owner.namespace().is_some()) {
            let mut indexes = self.ties.service(owner.as_str()).into_iter().flat_map(BTreeMap::keys);
            if indexes.any(|index| self.volumes_of(&ReplicaId::new(owner.clone(), *index)).is_none()) {
                owners.insert(owner.name(), owner);
            }
        }
        let services = spec.services.iter().map(|(name, service)| (name, &service.unit));
        let jobs = spec.jobs.iter().map(|(name, job)| (name, &job.unit));
        let tied = services.chain(jobs).filter(|(name, unit)| name.namespace().is_none() && unit.is_tied());
        let mut taken = tied.filter_map(|(name, _)| Some((name, *owners.get(name.as_str())?)));
        taken.next()
    }

    /// Records the namespace and the folder of the volumes of a replica that is placed, unless it is tied to volumes already.
    pub(super) fn own_volumes(&mut self, version: StateVersion, replica: &ReplicaId, to: &Assignment) {
        let has_volumes = |planned: &PlannedUnit| !planned.unit.volumes.is_empty();
        if self.tied_to(replica).is_some() || !self.unit(&replica.service, to.revision).is_some_and(has_volumes) {
            return;
        }
        // Agents of earlier releases have one folder for all namespaces.
        let is_kept_apart = self.nodes.get(&to.node).is_some_and(|record| record.plan_schema >= VOLUMES_SCHEMA);
        let namespace = self.namespace_of(&replica.service).filter(|_| is_kept_apart).cloned();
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
        if plan.replicas.values().any(|replica| replica.volumes.is_some()) {
            plan.schema = plan.schema.max(VOLUMES_SCHEMA);
        }
        if plan.replicas.values().any(|replica| replica.folder.is_some()) {
            plan.schema = plan.schema.max(MOVES_SCHEMA);
        }
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::{Capacity, RunCause};
    use icefield_placement::{Change, ChangeKind};
    use icefield_plan::PLAN_SCHEMA;
    use icefield_spec::{Bytes, Cpu, Job, ReplicaIndex, Volume};

    use super::*;
    use crate::state::sample::{Sample, name, replica, spec, time, unit};
    use crate::state::{Command, JobStep, State};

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
        let volumes = generation.plan.replicas[&replica(text)].volumes.as_ref().map(ToString::to_string);
        assert_eq!(generation.plan.schema, if volumes.is_some() { VOLUMES_SCHEMA } else { PLAN_SCHEMA });
        volumes
    }

    fn register(sample: &mut Sample, plan_schema: u32) {
        let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(1 << 30), ports: None };
        let (address, api, drivers) = ("10.0.0.1".to_owned(), "http://127.0.0.1:1".to_owned(), vec!["exec".to_owned()]);
        let node = name("n1");
        sample.done(Command::Register {
            at: time(1),
            node,
            address,
            api,
            capacity,
            drivers,
            plan_schema,
            started: time(7),
        });
    }

    #[test]
    fn a_service_has_the_volumes_of_its_own_namespace() {
        let mut sample = Sample::with(&["n1"], &vault(Some("bank")));
        sample.place("vault/0", "n1");
        assert_eq!(volumes(&sample, "vault/0").as_deref(), Some("bank"));
        sample.apply(&spec(&["n1"], &[]));
        assert_eq!(volumes(&sample, "vault/0").as_deref(), Some("bank"), "until it has ended");
        sample.remove("vault/0");
        sample.apply(&vault(Some("shop")));
        sample.place("vault/0", "n1");
        assert_eq!(volumes(&sample, "vault/0").as_deref(), Some("shop"));
        sample.remove("vault/0");
        sample.place("vault/0", "n1");
        assert_eq!(volumes(&sample, "vault/0").as_deref(), Some("shop"), "it is tied to them");
    }

    #[test]
    fn volumes_stay_in_the_namespace_that_has_them() {
        let mut sample = Sample::with(&["n1"], &vault(Some("bank")));
        assert_eq!(sample.state.foreign_volumes(&vault(Some("shop"))).count(), 0, "there are none yet");
        sample.place("vault/0", "n1");
        for other in [Some("shop"), None] {
            let (other, bank) = (vault(other), name("bank"));
            assert_eq!(sample.state.foreign_volumes(&other).collect::<Vec<_>>(), [(&name("vault"), &bank)]);
        }
        assert_eq!(sample.state.foreign_volumes(&vault(Some("bank"))).count(), 0);
        sample.apply(&spec(&["n1"], &[]));
        assert_eq!(sample.state.foreign_volumes(&vault(Some("shop"))).count(), 1, "it has not ended yet");
        sample.remove("vault/0");
        assert_eq!(sample.state.foreign_volumes(&vault(Some("shop"))).count(), 0);
    }

    #[test]
    fn volumes_of_no_namespace_are_taken_along_into_one() {
        let mut sample = Sample::with(&["n1"], &vault(None));
        sample.place("vault/0", "n1");
        let generation = sample.generation("n1");
        assert_eq!(sample.state.foreign_volumes(&vault(Some("bank"))).count(), 0);
        sample.apply(&vault(Some("bank")));
        assert_eq!((volumes(&sample, "vault/0"), sample.generation("n1")), (None, generation));
        sample.remove("vault/0");
        sample.place("vault/0", "n1");
        assert_eq!(volumes(&sample, "vault/0"), None);
        let text = serde_json::to_string(&sample.state).unwrap();
        assert_eq!(serde_json::from_str::<State>(&text).unwrap(), sample.state);
    }

    #[test]
    fn an_older_agent_has_one_folder_for_all_and_its_successor_goes_on_with_it() {
        let mut sample = Sample::with(&["n1"], &vault(Some("bank")));
        register(&mut sample, 0);
        assert!(!sample.state.is_upgraded());
        sample.place("vault/0", "n1");
        let generation = sample.generation("n1");
        assert_eq!(volumes(&sample, "vault/0"), None);
        register(&mut sample, VOLUMES_SCHEMA);
        assert!(sample.state.is_upgraded());
        assert_eq!((volumes(&sample, "vault/0"), sample.generation("n1")), (None, generation));
    }

    #[test]
    fn a_state_from_before_volumes_were_kept_apart_is_read() {
        let mut sample = Sample::with(&["n1"], &vault(Some("bank")));
        register(&mut sample, 0);
        sample.place("vault/0", "n1");
        let text = serde_json::to_string(&sample.state).unwrap();
        let old = text.replace("\"plan_schema\":0,", "");
        assert!(old.len() < text.len() && !old.contains("\"volumes\":{\"0\""), "{old}");
        assert_eq!(serde_json::from_str::<State>(&old).unwrap(), sample.state);
        let node = r#"{"address":"10.0.0.1","api":"http://127.0.0.1:1","capacity":{"cpu":"4","memory":"1GiB","ports":null},
            "drivers":["exec"],"started":7,"lost":false,"removed":false,"cordoned":false,"draining":false,"generation":2,
            "hash":null}"#;
        assert_eq!(serde_json::from_str::<crate::state::NodeRecord>(node).unwrap().plan_schema, 0);
    }

    #[test]
    fn a_job_has_the_volumes_of_its_namespace_for_all_its_attempts() {
        let mut declared = spec(&["n1"], &[]);
        let mut unit = unit("a");
        unit.volumes.insert(name("data"), Volume::default());
        declared.jobs.insert(name("move"), Job { namespace: Some(name("bank")), ..Job::new(unit) });
        let mut sample = Sample::with(&["n1"], &declared);
        let revision = sample.state.jobs["move"].revision;
        let step = |step| Command::Job { at: time(5), job: name("move"), step };
        sample.done(step(JobStep::Start { cause: RunCause::Declared, revision, next: None }));
        for attempt in 0..2 {
            sample.done(step(JobStep::Attempt { run: 1 }));
            let replica = ReplicaId::new(name("move"), ReplicaIndex::new(attempt));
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
