use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use icefield_api::{RolloutEntry, RolloutPhase, RolloutState, StateVersion};
use icefield_plan::PlannedUnit;
use icefield_spec::{ReplicaIndex, Revision, Service, ServiceName, Strategy, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::{ChosenSizes, Rollout};

/// The revisions and rollout state of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    /// The units of all current, desired and rollback revisions.
    pub units: BTreeMap<Revision, PlannedUnit>,
    /// The desired revision. It differs from the declared one only after a rollback.
    pub target: Revision,
    /// The last successfully rolled-out revision: the rollback target.
    pub good: Option<Revision>,
    /// The previous known-good revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Revision>,
    /// Older known-good revisions, newest last.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub earlier: VecDeque<Revision>,
    /// The indexes of the service's regular replicas; `None` if they are the first ones: 0, 1, 2, …
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own: Option<BTreeSet<ReplicaIndex>>,
    /// The replicas that were restarted since they were placed, by index. The value is the version that the last
    /// restart led to, which is its number for the agent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restarts: BTreeMap<ReplicaIndex, StateVersion>,
    /// The replicas whose requested restart waits for the disruption budget.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub queued_restarts: BTreeSet<ReplicaIndex>,
    /// The replicas that run without their program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hold: Option<super::restart::Hold>,
    /// The sizes of the replicas, once the cluster has chosen any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sizes: Option<ChosenSizes>,
    /// The last version with a change that steps of the rollout depend on: of the spec or the rollout itself.
    pub basis: StateVersion,
    /// The current or most recent rollout.
    pub rollout: Rollout,
    /// The earlier rollouts, newest last.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub past: VecDeque<RolloutEntry>,
}

impl ServiceRecord {
    /// The number of earlier rollouts to retain.
    const MAX_PAST_ROLLOUTS: usize = 20;

    /// The number of good revisions that are kept before [`Self::previous`].
    const MAX_EARLIER_REVISIONS: usize = 4;

    /// Returns the revisions that the service can roll back to, newest first.
    pub fn rollback_targets(&self) -> Vec<Revision> {
        let all = self.good.into_iter().chain(self.previous).chain(self.earlier.iter().rev().copied());
        all.filter(|revision| *revision != self.target).collect()
    }

    /// Returns the revisions whose units are kept even if no replica has them.
    pub(in crate::state) fn kept(&self) -> impl Iterator<Item = Revision> {
        std::iter::once(self.target).chain(self.good).chain(self.previous).chain(self.earlier.iter().copied())
    }

    /// Returns true if `revision` is only kept for an undo.
    pub(in crate::state) fn is_rollback_only(&self, revision: &Revision) -> bool {
        self.previous.as_ref() == Some(revision) || self.earlier.contains(revision)
    }

    /// Marks the target revision as known-good after a successful rollout.
    pub(in crate::state) fn mark_target_good(&mut self) {
        if let Some(good) = self.good.filter(|good| *good != self.target) {
            self.earlier.extend(self.previous.replace(good));
        }
        self.good = Some(self.target);
        self.previous = self.previous.filter(|previous| *previous != self.target);
        let target = self.target;
        let previous = self.previous;
        self.earlier.retain(|earlier| *earlier != target && Some(*earlier) != previous);
        while self.earlier.len() > Self::MAX_EARLIER_REVISIONS {
            self.earlier.pop_front();
        }
    }

    /// Makes one of [`Self::rollback_targets`] the target and the good revision, and forgets the good revisions after it.
    pub(in crate::state) fn roll_back(&mut self, to: Revision) {
        if self.good != Some(to) {
            while self.previous.take_if(|previous| *previous != to).is_some() {
                self.previous = self.earlier.pop_back();
            }
            self.previous = self.earlier.pop_back();
        }
        self.good = Some(to);
        self.target = to;
    }

    /// Creates the record of a service that is declared for the first time.
    pub(in crate::state) fn first(name: &ServiceName, service: &Service, at: Timestamp) -> Self {
        let target = service.revision();
        let units = BTreeMap::from([(target, planned(name, service))]);
        let rollout = Rollout::start(None, target, first_phase(None, service), at);
        Self {
            units,
            target,
            good: None,
            previous: None,
            earlier: VecDeque::new(),
            own: None,
            restarts: BTreeMap::new(),
            queued_restarts: BTreeSet::new(),
            hold: None,
            sizes: None,
            basis: StateVersion::default(),
            rollout,
            past: VecDeque::new(),
        }
    }

    /// Returns the desired revision of replica `index`, given its `current` one.
    ///
    /// A replica that is unplaced takes the target revision, because no running replica is stopped for that. But
    /// during a canary phase, and after a rollout that failed and stopped where it was, it takes the good revision.
    pub fn desired_revision(&self, index: ReplicaIndex, current: Option<Revision>) -> Revision {
        let advanced = || self.rollout.from.is_none() || self.rollout.advanced.contains(&index);
        let current = current.filter(|revision| self.units.contains_key(revision));
        if let Some(former) = self.revision_while_shrinking(current) {
            return former;
        }
        match self.rollout.state {
            _ if self.rollout.is_extra(index) => current.unwrap_or(self.target),
            RolloutState::Done | RolloutState::RolledBack => self.target,
            RolloutState::Progressing | RolloutState::RollingBack if advanced() => self.target,
            RolloutState::Progressing | RolloutState::RollingBack => match self.rollout.phase {
                RolloutPhase::Rolling => current.unwrap_or(self.target),
                _ => current.or(self.good).unwrap_or(self.target),
            },
            RolloutState::Failed | RolloutState::Superseded if advanced() => self.target,
            RolloutState::Failed | RolloutState::Superseded => current.or(self.good).unwrap_or(self.target),
        }
    }

    /// Returns the revision for a member of a store that still has more members than the target can run with. One that starts meanwhile
    /// must join the others, because they may need it to elect a primary.
    fn revision_while_shrinking(&self, current: Option<Revision>) -> Option<Revision> {
        let members = u32::try_from(self.own.as_ref()?.len()).ok()?;
        let is_outnumbered = |revision: &Revision| {
            let store = self.units.get(revision).and_then(|planned| planned.unit.store.as_ref());
            store.is_some_and(|store| store.replicas.last() < Some(&members))
        };
        if !is_outnumbered(&self.target) {
            return None;
        }
        let former = self.good.into_iter().chain(self.units.keys().copied());
        current.or_else(|| former.into_iter().find(|revision| !is_outnumbered(revision)))
    }

    /// Returns true if no replica may start yet: the service never ran, and its dependencies are not ready or have
    /// failed.
    pub fn is_blocked_by_dependencies(&self) -> bool {
        !self.rollout.is_over() && self.rollout.phase == RolloutPhase::Waiting && self.rollout.from.is_none()
    }

    /// Returns the indexes of the service's regular replicas in ascending order; `replicas` is the declared number.
    pub fn own(&self, replicas: u32) -> Vec<ReplicaIndex> {
        match &self.own {
            Some(own) => own.iter().copied().collect(),
            None => ReplicaIndex::first(replicas).collect(),
        }
    }

    /// Returns true if `index` is a regular replica; `replicas` is the declared count.
    pub fn is_own(&self, index: ReplicaIndex, replicas: u32) -> bool {
        match &self.own {
            Some(own) => own.contains(&index),
            None => index.is_among_first(replicas),
        }
    }

    /// Returns true if `index` is a regular or surge replica; `replicas` is the declared count.
    pub fn has(&self, index: ReplicaIndex, replicas: u32) -> bool {
        self.is_own(index, replicas) || self.rollout.is_extra(index)
    }

    /// Returns the indexes that no replica has, lowest first; `replicas` is the declared number.
    pub fn unused(&self, replicas: u32) -> impl Iterator<Item = ReplicaIndex> {
        ReplicaIndex::all().filter(move |index| !self.has(*index, replicas))
    }

    /// Updates the record to the spec `service`; `before` is the previous spec, and `placed` has the
    /// revisions of the placed replicas. Returns true if a rollout starts.
    ///
    /// A rollout starts if the unit has changed. A revision that has failed is retried only if more than the number
    /// of replicas has changed in the spec. If no rollout starts, the current one continues, and decides again
    /// which replicas it replaces next.
    pub(in crate::state) fn declare(
        &mut self,
        name: &ServiceName,
        before: Option<&Service>,
        service: &Service,
        placed: &BTreeMap<ReplicaIndex, Revision>,
        at: Timestamp,
    ) -> bool {
        if let Some(before) = before {
            self.keep_size(&before.unit, &service.unit);
        }
        let revision = service.revision();
        let failed = self.rollout.to == revision
            && matches!(
                self.rollout.state,
                RolloutState::Failed | RolloutState::RollingBack | RolloutState::RolledBack
            );
        let starts = if failed {
            !before.is_some_and(|before| Service { replicas: service.replicas, ..before.clone() } == *service)
        } else {
            revision != self.target
        };
        if starts {
            let from = match self.good {
                Some(good) if good != revision => Some(good),
                _ if self.target != revision => Some(self.target),
                _ => self.rollout.from,
            };
            self.start(from, revision, service, at);
            self.units.entry(revision).or_insert_with(|| planned(name, service));
        } else if self.target == revision && self.rollout.to != revision {
            self.adopt_rollback(revision, at);
        }
        let target = self.target;
        self.rollout.advanced.retain(|index| placed.get(index).is_none_or(|revision| *revision == target));
        // The nodes determine the replicas of a daemon, not its spec.
        if service.daemon {
            self.own = None;
            self.rollout.surge.clear();
            self.rollout.green.clear();
            self.rollout.retired.clear();
        } else {
            let before = before.filter(|before| !before.daemon);
            // A placed replica that is not a regular one is about to stop, so its index is not reused. But a replica with volumes must keep
            // its index, to get its data back when it is declared again.
            let there =
                if service.unit.volumes.is_empty() { placed.keys().copied().collect() } else { Default::default() };
            self.scale(before.map_or(service.replicas, |before| before.replicas), service.replicas, &there, at);
        }
        starts
    }

    /// Starts a rollout in place of the current one. Additional replicas that serve stay while they are useful; those
    /// that discovery does not list are dropped.
    fn start(&mut self, from: Option<Revision>, to: Revision, service: &Service, at: Timestamp) {
        let mut rollout = Rollout::start(from, to, first_phase(from, service), at);
        rollout.surge = std::mem::take(&mut self.rollout.surge);
        self.replace_rollout(rollout, at);
        self.target = to;
    }

    /// Archives the current rollout and replaces it with `next`.
    fn replace_rollout(&mut self, next: Rollout, at: Timestamp) {
        self.past.push_back(self.rollout.entry(Some(at)));
        while self.past.len() > Self::MAX_PAST_ROLLOUTS {
            self.past.pop_front();
        }
        self.rollout = next;
    }

    /// Archives a completed rollback if `declared` is its target. Otherwise the next spec would overwrite the reason why the other revision
    /// was abandoned.
    pub(in crate::state) fn archive_rollback(&mut self, declared: Revision, at: Timestamp) {
        let rollout = &self.rollout;
        if rollout.state == RolloutState::RolledBack && self.target == declared && rollout.to != declared {
            let mut next = Rollout::start(Some(rollout.to), declared, RolloutPhase::Rolling, at);
            next.end(RolloutState::Done, at);
            self.replace_rollout(next, at);
        }
    }

    /// Turns a rollback into a regular rollout, because its target is now the declared revision.
    fn adopt_rollback(&mut self, revision: Revision, at: Timestamp) {
        self.rollout.from = Some(self.rollout.to);
        self.rollout.to = revision;
        self.rollout.message = String::new();
        self.rollout.stepped = at;
        if self.rollout.is_over() {
            self.rollout.state = RolloutState::Done;
        } else {
            self.rollout.state = RolloutState::Progressing;
            self.rollout.ended = None;
        }
    }

    /// Changes the number of the service's regular replicas from `before` to `now`. New replicas get none of the indexes in
    /// `there`. During a rollout they start at its revision, except during its canary phase.
    fn scale(&mut self, before: u32, now: u32, there: &BTreeSet<ReplicaIndex>, at: Timestamp) {
        if before == now && self.own.as_ref().is_none_or(|own| own.len() == now as usize) {
            return;
        }
        let mut own: BTreeSet<ReplicaIndex> = self.own(before).into_iter().collect();
        let unused = self.unused(before).filter(|index| !there.contains(index));
        let new: Vec<ReplicaIndex> = unused.take((now as usize).saturating_sub(own.len())).collect();
        own.extend(&new);
        while own.len() > now as usize {
            own.pop_last();
        }
        self.rollout.advanced.retain(|index| own.contains(index));
        if !new.is_empty() && self.rollout.is_in_progress() {
            self.rollout.stepped = at;
            if self.rollout.from.is_some() && self.rollout.phase == RolloutPhase::Rolling {
                self.rollout.advanced.extend(new);
            }
        }
        self.set_own(own, now);
    }

    /// Sets the indexes of the service's regular replicas; `replicas` is the declared number.
    pub(in crate::state) fn set_own(&mut self, own: BTreeSet<ReplicaIndex>, replicas: u32) {
        let are_first = own.len() == replicas as usize && own.last().is_none_or(|last| last.is_among_first(replicas));
        self.own = (!are_first).then_some(own);
    }
}

/// Returns the first phase of a rollout.
fn first_phase(from: Option<Revision>, service: &Service) -> RolloutPhase {
    if service.after.is_empty() { phase_after_dependencies(from, service) } else { RolloutPhase::Waiting }
}

/// Returns the phase of a rollout after the service's dependencies are ready.
pub(in crate::state) fn phase_after_dependencies(from: Option<Revision>, service: &Service) -> RolloutPhase {
    let tries_first = from.is_some() && service.update.kind != Strategy::Rolling;
    if tries_first { RolloutPhase::Trial } else { RolloutPhase::Rolling }
}

fn planned(name: &ServiceName, service: &Service) -> PlannedUnit {
    PlannedUnit { service: name.clone(), unit: Arc::new(service.unit.clone()) }
}
