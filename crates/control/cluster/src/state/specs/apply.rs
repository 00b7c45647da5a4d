use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::StateVersion;
use icefield_plan::PlannedUnit;
use icefield_spec::{Name, ResolvedSpec, Revision, ServiceName, Spec, Timestamp};

use crate::state::event::{EventBatch, EventDetails, RolloutEvent, SpecEvent};
use crate::state::{Effect, Rejection, RolloutSubject, RolloutTarget, ServiceRecord, SpecRejection, State};

impl State {
    pub(in crate::state) fn apply_spec(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        spec: Box<Spec>,
    ) -> Result<Effect, Rejection> {
        if self.spec.as_deref() == Some(&*spec) {
            return Ok(Effect::Nothing);
        }
        self.check_cluster(&spec)?;
        let before = self.spec.clone();
        let events = self.adopt(version, at, spec.resolve());
        let mut changed = self.redeclared(before.as_deref());
        changed.extend(before.iter().flat_map(|before| self.nodes_with_changed_names(before)));
        changed.extend(self.nodes_with_changed_sinks(before.as_deref()));
        changed.extend(self.gateway_nodes(before.as_deref()));
        changed.extend(self.nodes_with_changed_mesh(before.as_deref()));
        changed.extend(self.nodes_with_sizes(before.as_deref()));
        self.refresh_node_configs(&changed);
        self.log_all(events);
        Ok(Effect::Basis)
    }

    /// Rejects a spec of another cluster, because most likely it is the wrong file.
    pub fn check_cluster(&self, spec: &Spec) -> Result<(), SpecRejection> {
        match self.spec.as_ref().map(|known| &known.cluster) {
            Some(cluster) if *cluster != spec.cluster => {
                Err(SpecRejection::OtherCluster { cluster: cluster.clone(), declared: spec.cluster.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Returns the nodes whose configs may differ between `before` and the applied spec. Service changes do not matter here: a config only
    /// lists the replicas placed on its node.
    fn redeclared(&self, before: Option<&Spec>) -> Vec<Name> {
        let Some(spec) = self.spec.as_deref() else { return Vec::new() };
        let before = before.filter(|before| before.cluster == spec.cluster);
        if before.is_some_and(|before| declares_same_nodes(before, spec)) {
            return Vec::new();
        }
        let changed = |node: &&Name| {
            let before = before.map(|before| before.fleet_node(node.as_str()));
            before != Some(spec.fleet_node(node.as_str()))
        };
        self.nodes.keys().filter(changed).cloned().collect()
    }

    /// Returns all nodes if the log sinks have changed since `before`.
    pub(in crate::state) fn nodes_with_changed_sinks(&self, before: Option<&Spec>) -> Vec<Name> {
        match (before, self.spec.as_deref()) {
            (Some(before), Some(spec)) if before.log_sinks != spec.log_sinks => self.nodes.keys().cloned().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the nodes with replicas whose service references resolve differently than in `before`.
    fn nodes_with_changed_names(&self, before: &Spec) -> BTreeSet<Name> {
        let Some(spec) = self.spec.as_deref().filter(|spec| !spec.services.keys().eq(before.services.keys())) else {
            return BTreeSet::new();
        };
        let services = self.services.iter().map(|(name, record)| (name, &record.units));
        let jobs = self.jobs.iter().map(|(name, record)| (name, &record.units));
        let differ = |name, units: &BTreeMap<Revision, PlannedUnit>| {
            let mut units = units.values().map(|planned| &*planned.unit);
            units.any(|unit| spec.used_services(name, unit) != before.used_services(name, unit))
        };
        let changed = services.chain(jobs).filter(|(name, units)| differ(name, units));
        let placed = changed.flat_map(|(name, _)| self.placed.placement().service(name.as_str()));
        placed.map(|(_, assignment)| assignment.node.clone()).collect()
    }

    /// Applies a spec without updating node configs. Returns the events that the caller must log.
    pub(crate) fn adopt(&mut self, version: StateVersion, at: Timestamp, spec: ResolvedSpec) -> EventBatch {
        let spec = spec.into_spec();
        let mut events = EventBatch::new(at);
        let revision = spec.revision();
        let services = spec.services.len() as u64;
        let nodes = spec.node_count();
        self.add_to_history(version, at, revision, self.spec.clone().as_deref(), &spec);
        events.add(EventDetails::Spec(SpecEvent::Applied { revision, services, nodes }));
        self.replace_spec(version, Arc::new(spec), events)
    }

    /// Replaces the spec without a history entry. Returns `events` with the new ones appended.
    pub(in crate::state) fn replace_spec(
        &mut self,
        version: StateVersion,
        spec: Arc<Spec>,
        mut events: EventBatch,
    ) -> EventBatch {
        let at = events.at();
        let before = self.spec.replace(Arc::clone(&spec));
        self.shorten_lease(at, before.as_deref(), &spec);
        for (name, service) in &spec.services {
            let declared_before = before.as_ref().and_then(|before| before.services.get(name));
            let is_redeclared = declared_before != Some(service);
            let placed = if is_redeclared {
                let placed = self.placed.placement().service(name.as_str());
                placed.map(|(index, assignment)| (index, assignment.revision)).collect()
            } else {
                Default::default()
            };
            let record = match self.services.get_mut(name) {
                None => {
                    let record = ServiceRecord { basis: version, ..ServiceRecord::first(name, service, at) };
                    events.add(rollout(name, RolloutEvent::First { to: record.target }));
                    self.services.insert(name.clone(), record);
                    continue;
                }
                Some(record) => record,
            };
            if is_redeclared {
                record.basis = version;
            }
            record.archive_rollback(service.revision(), at);
            if record.declare(name, declared_before, service, &placed, at) {
                record.rollout.start_after(self.placed.last_decided(name));
                events.add(rollout(name, started(record)));
            }
        }
        self.declare_bases(version, at, before.as_deref(), &mut events);
        self.declare_jobs(at, before.as_deref());
        self.end_rebalance(None, &mut events);
        self.reservations.release_outdated(before.as_deref(), &spec);
        let known: BTreeSet<ServiceName> = self.services.keys().cloned().collect();
        self.forget_units(&known);
        self.declare_volumes(version, before.as_deref(), &mut events);
        events
    }
}

/// Returns true if two specs have the same nodes with the same machines. It does not expand pools.
pub(crate) fn declares_same_nodes(one: &Spec, other: &Spec) -> bool {
    one.nodes == other.nodes && one.pools == other.pools
}

fn rollout(service: &ServiceName, event: RolloutEvent) -> EventDetails {
    EventDetails::Rollout { subject: RolloutSubject::Service(service.clone()), event }
}

fn started(record: &ServiceRecord) -> RolloutEvent {
    let to = RolloutTarget::Revision(record.rollout.to);
    match record.rollout.from {
        Some(from) => RolloutEvent::Started { from: Some(from), to },
        None => RolloutEvent::Retried { to },
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use icefield_api::RolloutState;
    use icefield_placement::{Assignment, Change, ChangeKind};
    use icefield_spec::{ReplicaIndex, Spec, Update};

    use crate::state::sample::{Sample, name, replica, revision, spec, time};
    use crate::state::{Applied, Command, RolloutStep, SpecRejection};

    const NODES: [&str; 2] = ["n1", "n2"];

    fn web(version: &str, replicas: u32) -> Spec {
        spec(&NODES, &[("web", version, replicas)])
    }

    /// Returns a cluster whose service has completed its rollout to revision "a".
    fn settled() -> Sample {
        let mut sample = Sample::with(&NODES, &web("a", 2));
        sample.place("web/0", "n1");
        sample.place("web/1", "n2");
        sample.step("a", RolloutStep::Finish);
        sample
    }

    #[test]
    fn the_same_spec_again_is_unchanged_since_its_apply() {
        let mut sample = settled();
        let version = sample.state.history.back().unwrap().version;
        assert!(version < sample.state.version);
        let again = Command::Apply { at: time(9), spec: Box::new(web("a", 2)), expect: None };
        assert_eq!(sample.command(again), Applied::Unchanged(version));
    }

    #[test]
    fn an_apply_emits_events() {
        let mut sample = settled();
        sample.apply(&web("b", 2));
        let reported: Vec<_> = sample.state.events.iter().rev().take(2).map(|event| event.message()).collect();
        let short = |text: &str| revision(text).short();
        assert_eq!(reported[0], format!("rollout started: revision {} → {}", short("a"), short("b")));
        assert_eq!(reported[1], format!("spec {} applied: 1 service, 2 nodes", web("b", 2).revision().short()));
        assert_eq!(sample.state.history.len(), 2);
    }

    #[test]
    fn a_new_service_starts_all_its_replicas_at_once() {
        let sample = Sample::with(&NODES, &web("a", 2));
        let record = &sample.state.services["web"];
        assert_eq!(record.rollout.from, None);
        assert_eq!(record.desired_revision(ReplicaIndex::new(1), None), revision("a"));
        assert_eq!(record.good, None);
    }

    #[test]
    fn a_stopping_extra_replica_does_not_become_a_regular_one() {
        let with_surge = |version: &str, replicas| {
            let mut spec = web(version, replicas);
            let update = &mut spec.services.get_mut("web").unwrap().update;
            *update = Update { max_unavailable: 0, max_surge: 1, ..update.clone() };
            spec
        };
        let mut sample = settled();
        sample.apply(&with_surge("b", 2));
        sample.step("b", RolloutStep::Add { indexes: vec![ReplicaIndex::new(2)], hidden: false });
        sample.place("web/2", "n1");
        sample.step("b", RolloutStep::Advance { indexes: [0, 1].map(ReplicaIndex::new).into() });
        sample.step("b", RolloutStep::Finish);
        sample.apply(&with_surge("b", 3));
        assert_eq!(sample.state.services["web"].own(3), [0, 1, 3].map(ReplicaIndex::new));
    }

    #[test]
    fn pending_replacements_are_decided_again() {
        let mut sample = settled();
        sample.apply(&web("b", 2));
        sample.step("b", RolloutStep::Advance { indexes: [0, 1].map(ReplicaIndex::new).into() });
        let to = Assignment { node: name("n1"), revision: revision("b"), ports: Default::default() };
        let change = Change { replica: replica("web/0"), kind: ChangeKind::Replace { to }, reason: String::new() };
        sample.done(Command::Place { at: time(9), seen: sample.state.version, changes: vec![change] });
        sample.apply(&web("b", 3));
        assert_eq!(sample.state.services["web"].rollout.advanced, BTreeSet::from([0, 2].map(ReplicaIndex::new)));
    }

    #[test]
    fn a_rollout_keeps_what_runs_until_it_is_advanced() {
        let mut sample = settled();
        sample.apply(&web("b", 2));
        let record = &sample.state.services["web"];
        assert_eq!(record.desired_revision(ReplicaIndex::new(0), Some(revision("a"))), revision("a"));
        assert_eq!(
            record.desired_revision(ReplicaIndex::new(0), None),
            revision("b"),
            "what is nowhere starts as the new revision"
        );
        assert_eq!(
            record.units.keys().copied().collect::<BTreeSet<_>>(),
            BTreeSet::from([revision("a"), revision("b")])
        );
        sample.step("b", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(0)] });
        assert_eq!(
            sample.state.services["web"].desired_revision(ReplicaIndex::new(0), Some(revision("a"))),
            revision("b")
        );
    }

    #[test]
    fn replicas_rules_and_updates_start_no_rollout() {
        let mut sample = settled();
        let mut next = web("a", 5);
        let service = next.services.get_mut("web").unwrap();
        service.update = Update { max_unavailable: 3, rollback: false, ..Update::default() };
        service.rules.layout = icefield_spec::Layout::Packed;
        sample.apply(&next);
        let record = &sample.state.services["web"];
        assert_eq!(record.rollout.state, RolloutState::Done);
        assert_eq!(record.desired_revision(ReplicaIndex::new(4), None), revision("a"));
    }

    #[test]
    fn a_replica_that_is_new_during_a_rollout_starts_at_its_revision() {
        let mut sample = settled();
        sample.apply(&web("b", 2));
        sample.apply(&web("b", 4));
        let record = &sample.state.services["web"];
        assert_eq!(record.rollout.advanced, BTreeSet::from([2, 3].map(ReplicaIndex::new)));
        sample.apply(&web("b", 3));
        assert_eq!(sample.state.services["web"].rollout.advanced, BTreeSet::from([2].map(ReplicaIndex::new)));
    }

    #[test]
    fn another_spec_during_a_rollout_starts_one_from_the_good_revision() {
        let mut sample = settled();
        sample.apply(&web("b", 2));
        sample.step("b", RolloutStep::Advance { indexes: vec![ReplicaIndex::new(0)] });
        sample.apply(&web("c", 2));
        let rollout = &sample.state.services["web"].rollout;
        assert_eq!((rollout.from, rollout.to), (Some(revision("a")), revision("c")));
        assert!(rollout.advanced.is_empty());
    }

    #[test]
    fn the_spec_before_undoes_a_rollout() {
        let mut sample = settled();
        sample.apply(&web("b", 2));
        sample.apply(&web("a", 2));
        let record = &sample.state.services["web"];
        assert_eq!((record.rollout.from, record.rollout.to), (Some(revision("b")), revision("a")));
        assert_eq!(record.target, revision("a"));
        assert_eq!(record.units.len(), 1, "no replica ever had b");
    }

    #[test]
    fn a_failed_revision_is_retried_only_if_its_spec_changes() {
        let mut sample = settled();
        sample.apply(&web("b", 2));
        sample.step("b", RolloutStep::Fail { reason: "it crashed".into() });
        sample.step("a", RolloutStep::Finish);
        assert_eq!(sample.state.services["web"].rollout.state, RolloutState::RolledBack);

        sample.apply(&spec(&NODES, &[("web", "b", 3), ("api", "a", 1)]));
        let record = &sample.state.services["web"];
        assert_eq!((record.rollout.state, record.target), (RolloutState::RolledBack, revision("a")));

        let mut longer = web("b", 3);
        longer.services.get_mut("web").unwrap().update.deadline = "5m".parse().unwrap();
        sample.apply(&longer);
        let record = &sample.state.services["web"];
        assert_eq!((record.rollout.state, record.target), (RolloutState::Progressing, revision("b")));
    }

    #[test]
    fn declaring_the_good_revision_after_a_rollback_makes_it_the_desired_one() {
        let mut sample = settled();
        sample.apply(&web("b", 2));
        sample.step("b", RolloutStep::Fail { reason: "it crashed".into() });
        sample.apply(&web("a", 2));
        let record = &sample.state.services["web"];
        assert_eq!((record.rollout.state, record.rollout.to), (RolloutState::Progressing, revision("a")));
        sample.step("a", RolloutStep::Finish);
        sample.apply(&web("b", 2));
        assert_eq!(sample.state.services["web"].rollout.state, RolloutState::Progressing);
    }

    #[test]
    fn a_rollback_stays_in_the_history_when_the_file_is_corrected() {
        let mut sample = settled();
        sample.apply(&web("b", 2));
        sample.step("b", RolloutStep::Fail { reason: "it crashed".into() });
        sample.step("a", RolloutStep::Finish);
        sample.apply(&web("a", 2));
        let record = &sample.state.services["web"];
        assert_eq!((record.rollout.state, record.rollout.to), (RolloutState::Done, revision("a")));
        let last = record.past.back().unwrap();
        assert_eq!((last.state, last.to), (RolloutState::RolledBack, revision("b")));
        assert!(last.message.contains("it crashed"), "{last:?}");
    }

    #[test]
    fn a_service_without_replicas_is_deleted_with_its_spec() {
        let mut sample = Sample::with(&NODES, &web("a", 2));
        sample.apply(&spec(&NODES, &[]));
        assert!(sample.state.services.is_empty());
    }

    #[test]
    fn of_two_first_specs_of_different_clusters_only_one_comes_in() {
        let mut sample = Sample::default();
        sample.apply(&web("a", 2));
        let other = Spec { cluster: crate::state::sample::name("other"), ..web("a", 2) };
        let before = sample.state.clone();
        match sample.command(Command::Apply { at: time(9), spec: Box::new(other), expect: None }) {
            Applied::Rejected(refusal) => {
                let cluster = name("test");
                let declared = name("other");
                assert_eq!(refusal, SpecRejection::OtherCluster { cluster, declared }.into());
            }
            applied => panic!("{applied:?}"),
        }
        assert_eq!(sample.state, before);
    }

    #[test]
    fn remembers_which_services_each_spec_changed() {
        let mut sample = settled();
        sample.apply(&spec(&NODES, &[("web", "b", 2), ("api", "a", 1)]));
        sample.apply(&spec(&NODES, &[("web", "b", 2)]));
        let changed = |back: usize| sample.state.history.iter().rev().nth(back).unwrap().changed.clone();
        assert_eq!(changed(0), ["api"]);
        assert_eq!(changed(1), ["api", "web"]);
        assert_eq!(changed(2), ["web"]);
        let many: Vec<String> = (0..50).map(|number| format!("s{number}")).collect();
        let many: Vec<(&str, &str, u32)> = many.iter().map(|name| (name.as_str(), "a", 1)).collect();
        sample.apply(&spec(&NODES, &many));
        let last = sample.state.history.back().unwrap();
        assert_eq!((last.changed.len(), last.more_changed), (20, 31));
    }

    #[test]
    fn keeps_the_last_hundred_specs() {
        let mut sample = Sample::default();
        for replicas in 0..120 {
            sample.apply(&web("a", replicas));
        }
        assert_eq!(sample.state.history.len(), 100);
    }
}
