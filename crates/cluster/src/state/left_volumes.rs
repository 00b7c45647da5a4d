//! Volumes that were left behind. They stay on their nodes until a user removes them, and their owner gets them back if
//! it is declared again.

use std::collections::BTreeMap;

use icefield_api::{LeftReason, VolumeOwner};
use icefield_placement::ReplicaId;
use icefield_plan::VolumeFolder;
use icefield_spec::{Name, NamedVolume, ReplicaIndex, ServiceName, Spec, Timestamp};
use serde::{Deserialize, Serialize};

use super::State;

/// The limit for each namespace. Only a service that is renamed again and again leaves more volumes, and it must not
/// push out those of other namespaces.
pub(super) const MOST: usize = 10_000;

/// The volumes that were left behind, by service or job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LeftVolumes(BTreeMap<ServiceName, Vec<LeftVolume>>);

/// The volumes that a replica or a job has left on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftVolume {
    /// The index of the replica; `None` for a job.
    pub index: Option<ReplicaIndex>,
    /// The namespace of the volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// Their folder, if it is not named after the owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<VolumeFolder>,
    /// The name of the data, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named: Option<NamedVolume>,
    /// The node.
    pub node: Name,
    /// The time when they were left.
    pub since: Timestamp,
    /// The reason.
    pub reason: LeftReason,
    /// True once a user has asked for their removal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removing: bool,
}

impl LeftVolume {
    /// Returns true if no replica gets these volumes back, unless a user chooses them.
    pub(super) fn is_given_up(&self) -> bool {
        use LeftReason::{CopyUnused, Moved, NodeRemoved, Released};
        self.removing || matches!(self.reason, Released | NodeRemoved | Moved | CopyUnused)
    }

    /// Returns true if these are the volumes of `owner` on `node` in `namespace`. The service is compared by the
    /// caller.
    fn is(&self, owner: &VolumeOwner, node: &Name, namespace: Option<&Name>) -> bool {
        self.index == owner.index && self.node == *node && self.namespace.as_ref() == namespace
    }
}

impl LeftVolumes {
    /// Returns true if no volumes were left behind.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all volumes with their owners, each owner's newest last.
    pub fn iter(&self) -> impl Iterator<Item = (VolumeOwner, &LeftVolume)> {
        let owner = |service: &ServiceName, index| VolumeOwner { service: service.clone(), index };
        self.0
            .iter()
            .flat_map(move |(service, left)| left.iter().map(move |volume| (owner(service, volume.index), volume)))
    }

    /// Returns the volumes that `owner` has left on `node` in `namespace`.
    pub fn find(&self, owner: &VolumeOwner, node: &Name, namespace: Option<&Name>) -> Option<&LeftVolume> {
        self.0.get(&owner.service)?.iter().find(|volume| volume.is(owner, node, namespace))
    }

    /// Returns the same volumes to change them.
    pub(super) fn find_mut(
        &mut self,
        owner: &VolumeOwner,
        node: &Name,
        namespace: Option<&Name>,
    ) -> Option<&mut LeftVolume> {
        self.0.get_mut(&owner.service)?.iter_mut().find(|volume| volume.is(owner, node, namespace))
    }

    fn add(&mut self, service: &ServiceName, volume: LeftVolume) {
        let owner = VolumeOwner { service: service.clone(), index: volume.index };
        self.forget(&owner, &volume.node, volume.namespace.as_ref());
        self.0.entry(service.clone()).or_default().push(volume);
    }

    /// Forgets the volumes that `owner` has left on `node` in `namespace`, because they are in use again or removed.
    pub(super) fn forget(&mut self, owner: &VolumeOwner, node: &Name, namespace: Option<&Name>) {
        if let Some(left) = self.0.get_mut(&owner.service) {
            left.retain(|volume| !volume.is(owner, node, namespace));
            if left.is_empty() {
                self.0.remove(&owner.service);
            }
        }
    }

    /// Forgets the oldest volumes of each namespace that has more than `most`. Returns their number.
    pub(super) fn shorten(&mut self, most: usize) -> usize {
        let mut dates: BTreeMap<Option<Name>, Vec<Timestamp>> = BTreeMap::new();
        for volume in self.0.values().flatten() {
            dates.entry(volume.namespace.clone()).or_default().push(volume.since);
        }
        let mut forgotten = 0;
        for (namespace, mut dates) in dates {
            let mut excess = dates.len().saturating_sub(most);
            if excess == 0 {
                continue;
            }
            dates.sort_unstable();
            let last = dates[excess - 1];
            forgotten += excess;
            for volumes in self.0.values_mut() {
                volumes.retain(|volume| {
                    let goes = excess > 0 && volume.namespace == namespace && volume.since <= last;
                    excess -= usize::from(goes);
                    !goes
                });
            }
        }
        self.0.retain(|_, volumes| !volumes.is_empty());
        forgotten
    }
}

impl State {
    /// Records that `replica`, or its job, leaves its volumes on `node`.
    pub(super) fn leave_volumes(&mut self, at: Timestamp, replica: &ReplicaId, node: &Name, reason: LeftReason) {
        let index = (!self.is_job(&replica.service)).then_some(replica.index);
        let namespace = self.volumes_of(replica).cloned();
        let folder = self.special_folder(replica).cloned();
        let named = self.declared_service(&replica.service).and_then(|service| service.named_volume.clone());
        let node = node.clone();
        let volume = LeftVolume { index, namespace, folder, named, node, since: at, reason, removing: false };
        self.left.add(&replica.service, volume);
    }

    /// Records the complete copy of `replica`'s volumes on a node that did not get them in the end.
    pub(super) fn leave_copy(&mut self, at: Timestamp, replica: &ReplicaId, node: &Name, folder: VolumeFolder) {
        let namespace = self.volumes_of(replica).cloned();
        let index = Some(replica.index);
        let reason = LeftReason::CopyUnused;
        let folder = Some(folder);
        let node = node.clone();
        let volume = LeftVolume { index, namespace, folder, named: None, node, since: at, reason, removing: false };
        self.left.add(&replica.service, volume);
    }

    /// Records the volumes of the services and jobs that `next` no longer declares.
    pub(super) fn leave_undeclared_volumes(&mut self, at: Timestamp, next: &Spec) {
        let is_gone = |name: &&ServiceName| match self.is_job(name) {
            true => !next.jobs.contains_key(*name),
            false => !next.services.contains_key(*name),
        };
        let gone =
            self.ties.services().filter(is_gone).filter_map(|name| Some((name, self.ties.service(name.as_str())?)));
        let gone: Vec<(ReplicaId, Name)> = gone
            .flat_map(|(name, ties)| {
                ties.iter().map(|(index, node)| (ReplicaId::new(name.clone(), *index), node.clone()))
            })
            .collect();
        for (replica, node) in gone {
            self.leave_volumes(at, &replica, &node, LeftReason::OwnerGone);
        }
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::NodeAction;
    use icefield_spec::Volume;

    use super::*;
    use crate::state::sample::{Sample, name, refusal, replica, spec, time};
    use crate::state::{Applied, Command, VolumeStep};

    const NODES: [&str; 2] = ["n1", "n2"];

    /// Returns a spec with databases that have a volume each.
    fn databases(replicas: u32, namespace: Option<&str>) -> Spec {
        let mut spec = spec(&NODES, &[("db", "a", replicas)]);
        let service = spec.services.get_mut("db").unwrap();
        service.unit.volumes.insert(name("data"), Volume::default());
        service.namespace = namespace.map(name);
        spec
    }

    /// Returns a state with two databases, the first on n1 and the second on n2.
    fn placed(namespace: Option<&str>) -> Sample {
        let mut sample = Sample::with(&NODES, &databases(2, namespace));
        let prefix = namespace.map(|namespace| format!("{namespace}/")).unwrap_or_default();
        sample.place(&format!("{prefix}db/0"), "n1");
        sample.place(&format!("{prefix}db/1"), "n2");
        sample
    }

    fn owner(text: &str) -> VolumeOwner {
        text.parse().unwrap()
    }

    fn left(sample: &Sample) -> Vec<String> {
        let left = sample.state.left.iter();
        left.map(|(owner, volume)| format!("{owner} on {}: {}", volume.node, volume.reason)).collect()
    }

    fn left_volume(reason: LeftReason) -> LeftVolume {
        let (index, node, since) = (Some(ReplicaIndex::MIN), name("n1"), time(0));
        LeftVolume { index, namespace: None, folder: None, named: None, node, since, reason, removing: false }
    }

    fn step(step: VolumeStep) -> Command {
        Command::Volume { at: time(9), step }
    }

    #[test]
    fn a_service_that_was_gone_finds_its_data() {
        let mut sample = placed(None);
        sample.apply(&spec(&NODES, &[]));
        sample.remove("db/0");
        sample.remove("db/1");
        assert_eq!(left(&sample), ["db/0 on n1: declared no more", "db/1 on n2: declared no more"]);
        sample.apply(&databases(2, None));
        assert_eq!(sample.state.tied_to(&replica("db/0")), Some(&name("n1")));
        assert_eq!(sample.state.tied_to(&replica("db/1")), Some(&name("n2")));
        assert!(left(&sample).is_empty());
    }

    #[test]
    fn a_service_that_was_at_zero_finds_its_data() {
        let mut sample = placed(Some("bank"));
        sample.apply(&databases(0, Some("bank")));
        sample.remove("bank/db/0");
        sample.remove("bank/db/1");
        assert_eq!(left(&sample), ["bank/db/0 on n1: scaled down", "bank/db/1 on n2: scaled down"]);
        sample.apply(&databases(1, Some("bank")));
        assert_eq!(sample.state.tied_to(&replica("bank/db/0")), Some(&name("n1")));
        assert_eq!(left(&sample), ["bank/db/1 on n2: scaled down"]);
    }

    #[test]
    fn another_namespace_finds_nothing() {
        let mut sample = placed(Some("bank"));
        sample.apply(&spec(&NODES, &[]));
        sample.remove("bank/db/0");
        sample.remove("bank/db/1");
        sample.apply(&databases(2, Some("shop")));
        assert_eq!((sample.state.tied_to(&replica("shop/db/0")), left(&sample).len()), (None, 2));
    }

    #[test]
    fn another_namespace_with_the_same_name_on_the_same_node_takes_nothing_away() {
        let mut sample = placed(Some("bank"));
        let away = |sample: &mut Sample, text| {
            sample.apply(&spec(&NODES, &[]));
            sample.remove(text);
        };
        away(&mut sample, "bank/db/0");
        sample.remove("bank/db/1");
        sample.apply(&databases(1, Some("shop")));
        sample.place("shop/db/0", "n1");
        away(&mut sample, "shop/db/0");
        let of =
            |text| sample.state.left.find(&owner(&format!("{text}/db/0")), &name("n1"), Some(&name(text))).is_some();
        assert!(of("bank") && of("shop"));
        sample.apply(&databases(1, Some("bank")));
        assert_eq!(sample.state.tied_to(&replica("bank/db/0")), Some(&name("n1")));
    }

    #[test]
    fn what_is_still_there_is_not_left_behind() {
        let mut sample = placed(None);
        sample.apply(&spec(&NODES, &[]));
        assert_eq!(left(&sample).len(), 2);
        sample.apply(&databases(2, None));
        assert!(left(&sample).is_empty());
        assert_eq!(sample.state.tied_to(&replica("db/0")), Some(&name("n1")));
    }

    #[test]
    fn a_replica_is_released_from_a_node_that_it_would_wait_for() {
        let mut sample = placed(None);
        let release = |text| step(VolumeStep::Release { owner: owner(text) });
        let refused = "db/0 runs on n1; drain n1 first if it is to leave";
        assert_eq!(refusal(sample.command(release("db/0"))), refused);
        sample.done(Command::Node { at: time(1), node: name("n1"), action: NodeAction::Drain });
        sample.done(release("db/0"));
        assert_eq!(
            (sample.state.tied_to(&replica("db/0")), left(&sample)),
            (None, vec!["db/0 on n1: released".into()])
        );
        sample.remove("db/0");
        sample.apply(&databases(3, None));
        assert_eq!(sample.state.tied_to(&replica("db/0")), None, "what was given up is not waited for again");
        let refused = "db/0 is tied to no node by its volumes";
        assert_eq!(refusal(sample.command(release("db/0"))), refused);
    }

    #[test]
    fn a_person_chooses_which_volumes_are_found() {
        let mut sample = placed(None);
        sample.done(Command::Node { at: time(1), node: name("n1"), action: NodeAction::Drain });
        sample.done(step(VolumeStep::Release { owner: owner("db/0") }));
        sample.remove("db/0");
        sample.place("db/0", "n2");
        let again = || step(VolumeStep::Use { owner: owner("db/0"), node: name("n1"), namespace: None });
        let refused = "db/0 has other volumes now; `icefield scale db 0` first";
        assert_eq!(refusal(sample.command(again())), refused);
        sample.apply(&databases(0, None));
        sample.remove("db/0");
        sample.remove("db/1");
        sample.done(again());
        sample.apply(&databases(1, None));
        assert_eq!(sample.state.tied_to(&replica("db/0")), Some(&name("n1")));
        assert_eq!(left(&sample), ["db/0 on n2: scaled down", "db/1 on n2: scaled down"]);
    }

    #[test]
    fn only_what_was_left_behind_is_removed_and_is_not_found_meanwhile() {
        let mut sample = placed(None);
        let remove = |text, node| step(VolumeStep::Remove { owner: owner(text), node: name(node), namespace: None });
        let removed = |text, node| step(VolumeStep::Removed { owner: owner(text), node: name(node), namespace: None });
        let used = "db/1 uses its volumes on n2; only volumes of what is no longer declared can be removed";
        assert_eq!(refusal(sample.command(remove("db/1", "n2"))), used);
        sample.apply(&databases(1, None));
        sample.remove("db/1");
        assert_eq!(refusal(sample.command(remove("db/1", "n1"))), "db/1 has left no volumes on n1");
        assert!(matches!(sample.command(removed("db/1", "n2")), Applied::Unchanged(_)), "nobody has asked for it");
        sample.done(remove("db/1", "n2"));
        assert!(matches!(sample.command(remove("db/1", "n2")), Applied::Unchanged(_)));
        sample.apply(&databases(2, None));
        assert_eq!(sample.state.tied_to(&replica("db/1")), None);
        sample.done(removed("db/1", "n2"));
        assert!(left(&sample).is_empty());
    }

    #[test]
    fn the_oldest_are_forgotten_when_there_are_too_many() {
        let mut all = LeftVolumes::default();
        for since in 0..10 {
            let (namespace, reason) = (None, LeftReason::OwnerGone);
            let volume = LeftVolume { namespace, since: time(since), ..left_volume(reason) };
            all.add(&name(&format!("db{since}")), volume);
        }
        let (namespace, reason) = (Some(name("bank")), LeftReason::OwnerGone);
        let other = LeftVolume { namespace, ..left_volume(reason) };
        all.add(&name("vault"), other);
        assert_eq!((all.shorten(10), all.shorten(4)), (0, 6));
        assert_eq!(
            all.iter().map(|(_, volume)| volume.since.millis()).collect::<Vec<_>>(),
            [6, 7, 8, 9, 0],
            "others lose none"
        );
    }
}
