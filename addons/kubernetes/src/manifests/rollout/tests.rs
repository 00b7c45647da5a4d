//! Rollouts against a model of Kubernetes' controllers, with changes by users at any time.

use icefield_spec::{Share, Strategy};
use proptest::prelude::*;
use serde_json::json;

use super::*;

/// A Deployment whose pods are replaced one at a time. Revisions that begin with "bad" never become healthy.
#[derive(Default)]
struct ModelDeployment {
    revision: String,
    desired: u32,
    pods: Vec<String>,
}

fn is_healthy(revision: &str) -> bool {
    !revision.starts_with("bad")
}

impl ModelDeployment {
    fn follow(&mut self, object: &Object) {
        self.revision = revision_of(object).to_owned();
        self.desired = object.count("/spec/replicas");
        self.pods.resize(self.desired as usize, self.revision.clone());
        let may_take_one = self.pods.iter().all(|pod| is_healthy(pod));
        let mut old = self.pods.iter_mut().filter(|pod| **pod != self.revision && (may_take_one || !is_healthy(pod)));
        if let Some(pod) = old.next() {
            pod.clone_from(&self.revision);
        }
    }

    fn counts(&self) -> ReplicaCounts {
        ReplicaCounts {
            revision: self.revision.clone(),
            is_current: true,
            desired: self.desired,
            present: self.pods.len() as u32,
            updated: self.pods.iter().filter(|pod| **pod == self.revision).count() as u32,
            available: self.pods.iter().filter(|pod| is_healthy(pod)).count() as u32,
            ..Default::default()
        }
    }
}

struct ModelCluster {
    kind: Strategy,
    record: Record,
    main: ModelDeployment,
    next: Option<ModelDeployment>,
    /// True if the candidate pods never terminate, as on a dead node.
    is_stuck: bool,
    now: i64,
}

fn declared(revision: &str, kind: Strategy) -> (Object, Policy) {
    let mut object = Object(json!({ "kind": "Deployment", "metadata": { "name": "web" } }));
    object.set(&["spec", "template", "metadata", "labels", keys::REVISION], revision);
    let update = Update { kind, deadline: Millis::new(5_000), ..Update::default() };
    (object, Policy { service: "web".parse().unwrap(), update, replicas: Some([3, 3]), after: Vec::new() })
}

impl ModelCluster {
    fn running(kind: Strategy) -> Self {
        let (object, policy) = declared("first", kind);
        let record = Record::start(object, policy, None, 0);
        let mut cluster = Self { kind, record, main: ModelDeployment::default(), next: None, is_stuck: false, now: 0 };
        cluster.settle(|_| {});
        assert_eq!(cluster.record.phase, Phase::Done);
        cluster
    }

    fn apply(&mut self, revision: &str) {
        let (object, policy) = declared(revision, self.kind);
        self.record = Record::start(object, policy, Some(&self.record.main(None)), self.now);
    }

    fn tick(&mut self) {
        let live = self.record.main(None);
        self.main.follow(&live);
        match self.record.next(&live) {
            _ if self.is_stuck => {}
            Some(next) => self.next.get_or_insert_default().follow(&next),
            None => self.next = None,
        }
        self.now += 1;
        let next = self.next.as_ref().map(ModelDeployment::counts);
        let observed = Observed { now: self.now, main: self.main.counts(), next, is_pinned: true, may_start: true };
        self.record = self.record.advance(&observed);
    }

    fn settle(&mut self, mut check: impl FnMut(&Self)) {
        for _ in 0..60 {
            self.tick();
            check(self);
        }
    }

    /// Returns the revisions of the pods that get requests.
    fn serving(&self) -> Vec<&str> {
        let pods = self.main.pods.iter().chain(self.next.iter().flat_map(|next| &next.pods)).map(String::as_str);
        pods.filter(|pod| is_healthy(pod) && self.record.pin.as_ref().is_none_or(|pin| pin == pod)).collect()
    }
}

const SECOND: Millis = Millis::new(1_000);
const CANARY: Strategy = Strategy::Canary { share: Share::Count(1), wait: Wait::Hold(SECOND) };
const BLUE_GREEN: Strategy = Strategy::BlueGreen { wait: Wait::Hold(SECOND), keep: SECOND };

#[test]
fn blue_green_never_serves_two_revisions() {
    let mut cluster = ModelCluster::running(BLUE_GREEN);
    cluster.apply("second");
    cluster.settle(|cluster| {
        let serving = cluster.serving();
        assert!(serving.len() >= 3 && serving.iter().all(|pod| *pod == serving[0]), "{serving:?}");
    });
    assert_eq!((cluster.record.phase, cluster.serving()), (Phase::Done, vec!["second"; 3]));
}

#[test]
fn requests_never_return_to_old_pods_when_an_apply_follows_a_switch() {
    const KEPT_LONG: Strategy = Strategy::BlueGreen { wait: Wait::Hold(SECOND), keep: Millis::new(3_600_000) };
    for (is_undone, expected) in [(false, "third"), (true, "second")] {
        let mut cluster = ModelCluster::running(KEPT_LONG);
        cluster.apply("second");
        cluster.settle(|_| {});
        assert_eq!(cluster.record.phase, Phase::Switched);
        cluster.kind = BLUE_GREEN;
        cluster.apply("bad");
        cluster.apply("third");
        assert!(!is_undone || cluster.record.roll_back("undone", cluster.now));
        cluster.settle(|cluster| {
            let serving = cluster.serving();
            assert!(serving.len() >= 3 && !serving.contains(&"first"), "{serving:?}");
        });
        assert_eq!((cluster.record.is_active(), cluster.serving()), (false, vec![expected; 3]));
    }
}

#[test]
fn a_bad_canary_touches_no_other_replica() {
    let mut cluster = ModelCluster::running(CANARY);
    cluster.apply("bad");
    cluster.settle(|cluster| assert_eq!(cluster.main.pods, ["first"; 3]));
    assert_eq!(cluster.record.phase, Phase::RolledBack);
    // The same file again changes nothing.
    cluster.apply("bad");
    assert_eq!(cluster.record.phase, Phase::RolledBack);
}

#[test]
fn pods_on_trial_that_never_end_hold_up_nothing_for_ever() {
    let mut cluster = ModelCluster::running(CANARY);
    cluster.apply("bad");
    while cluster.next.is_none() {
        cluster.tick();
    }
    cluster.is_stuck = true;
    cluster.settle(|_| {});
    assert_eq!(cluster.record.phase, Phase::RolledBack);
    cluster.apply("second");
    cluster.settle(|cluster| assert_eq!(cluster.main.pods, ["first"; 3]));
    assert_eq!(cluster.record.phase, Phase::RolledBack);
    assert!(cluster.record.reason.contains("the previous candidate pods"), "{}", cluster.record.reason);
    cluster.kind = Strategy::Rolling;
    cluster.apply("third");
    cluster.settle(|_| {});
    assert_eq!((cluster.record.phase, cluster.serving()), (Phase::Done, vec!["third"; 3]));
}

#[test]
fn a_rollout_waits_for_manual_promotion() {
    let mut cluster = ModelCluster::running(Strategy::Canary { share: Share::Count(1), wait: Wait::Promotion });
    cluster.apply("second");
    cluster.settle(|_| {});
    assert!(cluster.record.needs_promotion());
    cluster.record.is_promoted = true;
    cluster.settle(|_| {});
    assert_eq!(cluster.serving(), ["second"; 3]);
}

#[test]
fn switching_off_ends_a_trial_and_proves_no_revision() {
    let kind = Strategy::Canary { share: Share::Count(1), wait: Wait::Promotion };
    let mut cluster = ModelCluster::running(kind);
    cluster.apply("second");
    cluster.settle(|_| {});
    for revision in ["second", "bad"] {
        let (object, policy) = declared(revision, kind);
        let off = Policy { replicas: Some([0, 0]), ..policy };
        cluster.record = Record::start(object, off, Some(&cluster.record.main(None)), cluster.now);
        cluster.settle(|_| {});
        assert_eq!((cluster.record.phase, cluster.serving()), (Phase::Done, vec![]));
    }
    cluster.apply("bad");
    cluster.settle(|_| {});
    assert_eq!((cluster.record.phase, cluster.serving()), (Phase::RolledBack, vec!["first"; 3]));
}

#[test]
fn a_forged_record_writes_nothing_but_its_own_workload() {
    let mut record = ModelCluster::running(CANARY).record;
    record.target =
        Object(json!({ "kind": "Secret", "metadata": { "name": "x", "namespace": "kube-system" }, "spec": 3 }));
    record.candidates = Some(1);
    let live = Object(json!({ "kind": "Job", "metadata": { "name": "own", "namespace": "team" } }));
    assert_eq!(record.main(Some(&live)).id(), live.id());
    assert_eq!(record.next(&live), None);
}

proptest! {
    #[test]
    fn whatever_people_do_somebody_serves_and_the_rollout_ends(
        kind in prop::sample::select(vec![Strategy::Rolling, CANARY, BLUE_GREEN]),
        actions in prop::collection::vec((0..6, 1..12), 1..10),
    ) {
        let mut cluster = ModelCluster::running(kind);
        for (action, ticks) in actions {
            match action {
                0 => drop(cluster.record.roll_back("undone", cluster.now)),
                1 => drop(cluster.record.retry(cluster.now)),
                _ => cluster.apply(["first", "second", "third", "bad"][action as usize - 2]),
            }
            for _ in 0..ticks {
                cluster.tick();
                prop_assert!(!cluster.serving().is_empty(), "{:?}", cluster.record);
            }
        }
        cluster.settle(|cluster| assert!(!cluster.serving().is_empty()));
        prop_assert!(!cluster.record.is_active() && cluster.next.is_none(), "{:?}", cluster.record);
        prop_assert_eq!(cluster.serving().len(), 3);
    }
}
