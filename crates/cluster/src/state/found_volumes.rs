//! The return of volumes that were left behind: to the replica that left them, or to the service that names their data.

use std::collections::BTreeSet;

use icefield_api::VolumeOwner;
use icefield_placement::ReplicaId;
use icefield_plan::VolumeFolder;
use icefield_spec::{Name, ReplicaIndex, Service, ServiceName, Timestamp};

use super::State;
use super::event::{EventBatch, EventDetails, VolumeEvent};
use super::left_volumes::{LeftVolume, MOST};

/// Volumes that were left behind, and the declared replica or job that gets them.
struct FoundVolumes {
    owner: VolumeOwner,
    /// The replica or job that left them.
    former: VolumeOwner,
    /// True if the owner's service declares the name of the data.
    by_name: bool,
    node: Name,
    namespace: Option<Name>,
    folder: Option<VolumeFolder>,
    since: Timestamp,
}

impl State {
    /// Ties declared replicas and jobs that are on no node to the node where their newest volumes were left.
    pub(super) fn find_volumes(&mut self, events: &mut EventBatch) {
        let mut found: Vec<FoundVolumes> =
            self.left.iter().filter_map(|(owner, left)| self.found(&owner, left)).collect();
        // Data that a service names comes before data that it has left under its own name, and then the newest.
        found.sort_by(|a, b| (!a.by_name, &a.owner, b.since).cmp(&(!b.by_name, &b.owner, a.since)));
        let mut owners = BTreeSet::new();
        found.retain(|found| owners.insert(found.owner.clone()));
        for FoundVolumes { owner, former, node, namespace, folder, .. } in found {
            let replica = ReplicaId::new(owner.service.clone(), owner.index.unwrap_or(ReplicaIndex::new(0)));
            self.ties.tie(&replica, &node);
            self.left.forget(&former, &node, namespace.as_ref());
            self.give_volumes(&replica, namespace, folder);
            events.add(EventDetails::Volume(match owner == former {
                true => VolumeEvent::Found { owner, node },
                false => VolumeEvent::TakenOver { owner, former, node },
            }));
        }
        let forgotten = self.left.shorten(MOST);
        if forgotten > 0 {
            events.add(EventDetails::Volume(VolumeEvent::Forgotten { volumes: forgotten as u64 }));
        }
    }

    /// Returns the declared replica or job that gets these volumes of `former`; `None` if there is none.
    fn found(&self, former: &VolumeOwner, left: &LeftVolume) -> Option<FoundVolumes> {
        let by_name = left.named.as_ref().and_then(|named| self.owner_of_data(&named.name, left.namespace.as_ref()));
        let owner = match by_name {
            Some(service) => VolumeOwner { service: service.clone(), index: former.index },
            None => former.clone(),
        };
        // A service that names other data gets that.
        let names_other = by_name.is_none()
            && left.named.is_some()
            && self.declared_service(&owner.service).is_some_and(|service| service.named_volume.is_some());
        if names_other || !self.is_found(&owner, left) {
            return None;
        }
        let own = || {
            let replica = ReplicaId::new(former.service.clone(), former.index?);
            Some(VolumeFolder::of(&replica, left.namespace.as_ref()))
        };
        Some(FoundVolumes {
            by_name: by_name.is_some(),
            owner,
            former: former.clone(),
            node: left.node.clone(),
            namespace: left.namespace.clone(),
            folder: left.folder.clone().or_else(own),
            since: left.since,
        })
    }

    /// Returns the service of `namespace` that declares the data called `name`.
    fn owner_of_data(&self, name: &Name, namespace: Option<&Name>) -> Option<&ServiceName> {
        let services = &self.spec.as_ref()?.services;
        let claims = |service: &Service| {
            service.namespace.as_ref() == namespace
                && service.named_volume.as_ref().is_some_and(|own| own.name == *name)
        };
        services.iter().find(|(_, service)| claims(service)).map(|(name, _)| name)
    }

    /// Returns the declaration of a service.
    pub(super) fn declared_service(&self, name: &ServiceName) -> Option<&Service> {
        self.spec.as_ref()?.services.get(name)
    }

    /// Returns true if `owner` is declared and can get these volumes.
    fn is_found(&self, owner: &VolumeOwner, volume: &LeftVolume) -> bool {
        let Some(spec) = &self.spec else { return false };
        let is_tied = match owner.index {
            Some(index) => {
                let replica = ReplicaId::new(owner.service.clone(), index);
                spec.services.get(&owner.service).is_some_and(|service| service.unit.is_tied())
                    && self.declares_replica(&replica)
                    && self.placed.get(&replica).is_none()
                    && self.ties.get(&replica).is_none()
            }
            None => {
                spec.jobs.get(&owner.service).is_some_and(|job| job.unit.is_tied())
                    && !self.placed.has_service(owner.service.as_str())
                    && self.ties.service(owner.service.as_str()).is_none()
            }
        };
        !volume.is_given_up()
            && is_tied
            && self.namespace_of(&owner.service) == volume.namespace.as_ref()
            && self.declares(volume.node.as_str())
            && self.nodes.get(&volume.node).is_some_and(|record| !record.removed)
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{NamedVolume, Spec, Volume};

    use super::*;
    use crate::state::sample::{Sample, name, replica, spec};
    use crate::state::{Command, NamedVolumeProblem};

    const NODES: [&str; 2] = ["n1", "n2"];

    /// Returns a spec with databases of these names, each with the name of its data.
    fn databases(services: &[(&str, Option<&str>)]) -> Spec {
        let declared: Vec<_> = services.iter().map(|(service, _)| (*service, "a", 2)).collect();
        let mut spec = spec(&NODES, &declared);
        for (service, data) in services {
            let service = spec.services.get_mut(*service).unwrap();
            service.unit.volumes.insert(name("data"), Volume::default());
            service.named_volume = data.map(|data| NamedVolume { volume: name("data"), name: name(data) });
        }
        spec
    }

    /// Returns a state with a database on both nodes, whose data is called "orders".
    fn placed() -> Sample {
        let mut sample = Sample::with(&NODES, &databases(&[("db", Some("orders"))]));
        sample.place("db/0", "n1");
        sample.place("db/1", "n2");
        sample
    }

    /// Returns the folder of a replica's volumes, from the plan of its node.
    fn folder(sample: &Sample, node: &str, text: &str) -> Option<String> {
        let plan = sample.state.node_plan(&name(node)).unwrap().plan;
        plan.replicas[&replica(text)].folder.as_ref().map(ToString::to_string)
    }

    #[test]
    fn a_service_gets_the_data_that_it_names() {
        let mut sample = placed();
        sample.apply(&databases(&[("postgres", Some("orders"))]));
        assert!(sample.state.left.is_empty());
        assert_eq!(sample.state.tied_to(&replica("postgres/1")), Some(&name("n2")));
        assert_eq!(sample.last_message(), "takes over the data of db/1 on n2");
        sample.place("postgres/0", "n1");
        assert_eq!(folder(&sample, "n1", "postgres/0").as_deref(), Some("db-0"));
        // Back to the first name, which needs no special folder.
        for gone in ["db/0", "db/1", "postgres/0"] {
            sample.remove(gone);
        }
        sample.apply(&databases(&[("db", Some("orders"))]));
        sample.place("db/0", "n1");
        assert_eq!(folder(&sample, "n1", "db/0"), None);
    }

    #[test]
    fn a_new_service_of_the_former_name_gets_other_folders() {
        let mut sample = placed();
        sample.apply(&databases(&[("postgres", Some("orders"))]));
        let both = databases(&[("db", None), ("postgres", Some("orders"))]);
        assert_eq!(
            sample.state.check_named_volumes(&both),
            Err(NamedVolumeProblem::StillEnding { service: "db".into() })
        );
        sample.remove("db/0");
        sample.remove("db/1");
        sample.state.check_named_volumes(&both).unwrap();
        sample.apply(&both);
        sample.place("db/0", "n1");
        let own = folder(&sample, "n1", "db/0").unwrap();
        assert!(own.starts_with("db-0~"), "{own}");
    }

    #[test]
    fn data_that_waits_is_found_by_its_name_and_else_by_its_owner() {
        let mut sample = placed();
        sample.apply(&spec(&NODES, &[]));
        sample.remove("db/0");
        sample.remove("db/1");
        let mut other = sample.state.clone();
        sample.apply(&databases(&[("db", Some("invoices")), ("web", None)]));
        assert_eq!(sample.state.ties.services().count(), 0, "this is other data");
        sample.apply(&databases(&[("db", None), ("web", Some("orders"))]));
        assert_eq!(sample.state.tied_to(&replica("web/0")), Some(&name("n1")));
        assert_eq!(sample.state.tied_to(&replica("db/0")), None);
        other.apply(
            other.version.next(),
            Command::Apply { at: Timestamp::EPOCH, spec: Box::new(databases(&[("db", None)])), expect: None },
        );
        assert_eq!(other.tied_to(&replica("db/0")), Some(&name("n1")));
    }

    #[test]
    fn data_that_another_service_goes_on_to_use_is_refused() {
        let sample = placed();
        let problem = |spec: &Spec| sample.state.check_named_volumes(spec).unwrap_err().to_string();
        let taken = problem(&databases(&[("db", None), ("postgres", Some("orders"))]));
        assert!(taken.starts_with("postgres claims the data \"orders\", which db has"), "{taken}");
        let mut renamed = databases(&[("db", Some("orders"))]);
        let service = renamed.services.get_mut("db").unwrap();
        let volume = service.unit.volumes.remove("data").unwrap();
        service.unit.volumes.insert(name("files"), volume);
        service.named_volume.as_mut().unwrap().volume = name("files");
        assert!(problem(&renamed).contains("is the volume \"data\", and db calls it \"files\""));
    }
}
