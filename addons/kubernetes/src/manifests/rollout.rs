//! Rollouts on Kubernetes: dependencies, canaries, blue/green and rollbacks.
//!
//! The whole state of a rollout is a [`Record`] in an annotation of its workload, so any process can take the next step. The record says
//! what must exist: the workload itself ([`Record::main`]), a second Deployment with the candidate pods ([`Record::next`]), and the
//! revision that the Service selects ([`Record::pin`]).
//!
//! ```text
//! Waiting ─▶ Starting ─▶ Baking ─▶ Switched ─▶ Rolling ─▶ Done      (rolling updates skip the middle, canaries skip Switched)
//!               └─────────┴───────────┴──────────┴─▶ RollingBack ─▶ RolledBack, or Failed without a revision to go back to
//! ```

mod objects;
mod replicas;
#[cfg(test)]
mod tests;

use icefield_spec::{Millis, ServiceName, Strategy, Update, Wait};
use serde::{Deserialize, Serialize};

pub use self::replicas::{ReplicaCounts, revision_of};
use super::{Object, keys};

/// The settings for the rollouts of a workload.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Policy {
    /// The name of the service or job.
    pub service: ServiceName,
    /// The strategy and its limits.
    pub update: Update,
    /// The minimum and maximum replica count; `None` for daemons and jobs.
    pub replicas: Option<[u32; 2]>,
    /// The namespace and the name of each service or job that must be done first.
    pub after: Vec<(String, String)>,
}

impl Policy {
    pub(super) fn of_job(name: &ServiceName) -> Self {
        Self { service: name.clone(), update: Update::default(), replicas: None, after: Vec::new() }
    }

    /// True if the policy needs more than the built-in Kubernetes controllers provide.
    pub fn needs_controller(&self) -> bool {
        !self.after.is_empty() || self.update.kind != Strategy::Rolling || self.update.rollback
    }

    /// True if the service is scaled to zero.
    fn is_scaled_to_zero(&self) -> bool {
        self.replicas == Some([0, 0])
    }

    /// True if the Service selects one revision at a time.
    fn switches(&self) -> bool {
        matches!(self.update.kind, Strategy::BlueGreen { .. })
    }
}

/// The phase of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Dependencies are not done, or the workload is not yet back at its good revision.
    Waiting,
    /// The candidate pods are starting.
    Starting,
    /// The candidate pods are healthy, and wait for the bake time or manual promotion.
    Baking,
    /// The Service selects the candidate pods, and the old ones are kept.
    Switched,
    /// Kubernetes replaces the workload's own pods.
    Rolling,
    /// All pods run the target revision.
    Done,
    /// The workload returns to its good revision.
    RollingBack,
    /// The workload is at its good revision again.
    RolledBack,
    /// The rollout failed and was not rolled back.
    Failed,
}

/// The state of a workload's newest rollout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The rollout policy.
    pub policy: Policy,
    /// The declared workload.
    pub target: Object,
    /// The last successfully rolled-out workload.
    pub last_good: Option<Object>,
    /// The current phase.
    pub phase: Phase,
    /// The time of the last progress by the API server's clock, in seconds since the Unix epoch.
    pub since: i64,
    /// The highest count of healthy new pods in this phase.
    pub progress: u32,
    /// The number of candidate pods, while there are any.
    pub candidates: Option<u32>,
    /// The only revision that the Service selects.
    pub pin: Option<String>,
    /// True if the workload did not exist before, and so has no pods while it waits.
    pub is_first: bool,
    /// True if the rollout completed with zero replicas, so the target revision is untested.
    pub is_untested: bool,
    /// True if an operator has promoted the candidate pods.
    pub is_promoted: bool,
    /// The reason for a failure or a rollback.
    pub reason: String,
    /// The previous blue/green rollout, if it had already switched traffic. It must finish first, because its pods are serving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<Box<Self>>,
}

/// The observed cluster state that a rollout step depends on.
#[derive(Debug, Clone, Default)]
pub struct Observed {
    /// The time by the API server's clock, in seconds since the Unix epoch.
    pub now: i64,
    /// The stable pod counts.
    pub main: ReplicaCounts,
    /// The candidate pods, if their Deployment exists.
    pub next: Option<ReplicaCounts>,
    /// True if the Service selector matches the record, or there is no Service.
    pub is_pinned: bool,
    /// True if all dependencies are done.
    pub may_start: bool,
}

impl Record {
    /// The record size limit in bytes. Kubernetes limits an object's annotations to 256 KiB in total.
    pub const MAX_LEN: usize = 240 << 10;

    /// Reads the record of a workload.
    pub fn of(live: &Object) -> Option<Self> {
        serde_json::from_str(live.annotation(keys::ROLLOUT)?).ok()
    }

    /// Returns the record for applying `target` to `live`. With the same revision as before, the rollout continues where it is.
    pub fn start(target: Object, policy: Policy, live: Option<&Object>, now: i64) -> Self {
        let before = live.and_then(Self::of).map(|before| match before.earlier {
            // A rollout that has not begun is simply replaced.
            Some(earlier) if revision_of(&before.target) != revision_of(&target) => *earlier,
            _ => before,
        });
        Self::after(before, target, policy, live.is_some(), now)
    }

    /// Returns the record that follows `before`. `exists` is true if there is a workload.
    fn after(before: Option<Self>, target: Object, policy: Policy, exists: bool, now: i64) -> Self {
        let is_due = |before: &Self| before.is_untested && !policy.is_scaled_to_zero();
        if let Some(before) =
            before.as_ref().filter(|before| revision_of(&before.target) == revision_of(&target) && !is_due(before))
        {
            let pin = if before.phase != Phase::Done || policy.switches() { before.pin.clone() } else { None };
            return Self { target, policy, pin, ..before.clone() };
        }
        let is_first =
            !exists || before.as_ref().is_some_and(|before| before.is_first && before.phase == Phase::Waiting);
        // A pin is safe only while the workload's own pods are all of that revision.
        let is_steady = |before: &&Self| !matches!(before.phase, Phase::Rolling | Phase::RollingBack | Phase::Failed);
        let was_steady = before.iter().find(is_steady).is_some();
        let is_return = |before: &Self| {
            before.last_good.as_ref().is_none_or(|last_good| revision_of(last_good) == revision_of(&target))
        };
        let mut earlier =
            before.clone().filter(|before| before.has_switched() && !is_return(before) && !policy.is_scaled_to_zero());
        if let Some(Strategy::BlueGreen { keep, .. }) = earlier.as_mut().map(|earlier| &mut earlier.policy.update.kind)
        {
            *keep = Millis::new(0);
        }
        let last_good = before.and_then(|before| {
            if before.phase == Phase::Done && !before.is_untested { Some(before.target) } else { before.last_good }
        });
        let pin = if was_steady && policy.switches() {
            last_good.as_ref().map(|last_good| revision_of(last_good).to_owned())
        } else {
            None
        };
        let pin = earlier.as_ref().map_or(pin, |earlier| earlier.pin.clone());
        let last_good = last_good.filter(|last_good| revision_of(last_good) != revision_of(&target));
        // Without a good revision, there is nothing that could run meanwhile.
        let phase = if is_first || last_good.is_some() { Phase::Waiting } else { Phase::Rolling };
        let reason = String::new();
        let candidates = None;
        Self {
            policy,
            target,
            last_good,
            phase,
            since: now,
            progress: 0,
            candidates,
            pin,
            is_first,
            is_untested: false,
            is_promoted: false,
            reason,
            earlier: earlier.map(Box::new),
        }
    }

    /// True if the Service selects only the target, and the workload's own pods are not all replaced yet.
    fn has_switched(&self) -> bool {
        matches!(self.phase, Phase::Switched | Phase::Rolling) && self.pin.is_some()
    }

    /// Returns the record after the next step, which may be the same.
    pub fn advance(&self, observed: &Observed) -> Self {
        let mut record = self.clone();
        let Some(earlier) = &mut record.earlier else {
            record.step(observed);
            return record;
        };
        earlier.step(observed);
        if earlier.has_switched() {
            return record;
        }
        let Self { earlier, target, policy, .. } = record;
        let mut record = Self::after(earlier.map(|earlier| *earlier), target, policy, true, observed.now);
        if self.phase == Phase::RollingBack {
            record.roll_back(&self.reason, observed.now);
        }
        record
    }

    fn step(&mut self, observed: &Observed) {
        let Observed { now, main, next, is_pinned, may_start } = observed;
        let target = revision_of(&self.target).to_owned();
        let candidates = next.as_ref().filter(|next| next.revision == target);
        let has_passed = |time: Millis| {
            time.get() == 0 || now.saturating_sub(self.since).saturating_mul(1000) > time.get().cast_signed()
        };
        let is_late = has_passed(self.policy.update.deadline);
        // Terminating pods get no traffic, but on a dead node they never finish. So they only block a step until the deadline.
        let is_cleared = next.is_none() || self.candidates.is_none() && is_late;
        let is_tidy = is_cleared && *is_pinned;
        match self.phase {
            Phase::Starting | Phase::Baking | Phase::Switched if self.policy.is_scaled_to_zero() => {
                self.candidates = None;
                self.pin = None;
                self.enter(Phase::Rolling, *now);
            }
            Phase::Waiting if !may_start || !is_cleared => {}
            Phase::Waiting => self.begin(main, is_late, *now),
            Phase::Starting if candidates.is_some_and(ReplicaCounts::is_complete) => self.enter(Phase::Baking, *now),
            Phase::Starting if is_late && next.is_some() && candidates.is_none() => {
                self.fail("the previous candidate pods are stuck terminating; see `kubectl get pods`", *now);
            }
            Phase::Starting => self.watch(candidates.map_or(0, ReplicaCounts::healthy_new), is_late, *now),
            Phase::Baking | Phase::Switched if !candidates.is_some_and(ReplicaCounts::is_complete) => {
                self.fail("a candidate replica became unhealthy", *now);
            }
            Phase::Baking => match self.policy.update.kind {
                Strategy::Canary { wait, .. } | Strategy::BlueGreen { wait, .. }
                    if !self.is_promoted && !matches!(wait, Wait::Hold(time) if has_passed(time)) => {}
                Strategy::BlueGreen { .. } => {
                    self.pin = Some(target);
                    self.enter(Phase::Switched, *now);
                }
                _ => {
                    self.pin = None;
                    self.enter(Phase::Rolling, *now);
                }
            },
            Phase::Switched => match self.policy.update.kind {
                Strategy::BlueGreen { keep, .. } if !is_pinned || !has_passed(keep) => {}
                _ => self.enter(Phase::Rolling, *now),
            },
            Phase::Rolling | Phase::Failed if main.revision == target && main.is_complete() => {
                self.candidates = None;
                if !self.policy.switches() {
                    self.pin = None;
                }
                if is_tidy {
                    self.reason.clear();
                    self.is_untested = self.policy.is_scaled_to_zero();
                    self.enter(Phase::Done, *now);
                }
            }
            Phase::Rolling => match &main.failure {
                Some(failure) => self.fail(failure, *now),
                // A job has a deadline of its own.
                None => self.watch(main.healthy_new(), is_late && !main.is_job, *now),
            },
            Phase::RollingBack if is_tidy && (main.is_complete() || is_late) => self.enter(Phase::RolledBack, *now),
            Phase::RollingBack => self.watch(main.healthy_new(), false, *now),
            Phase::Done | Phase::RolledBack | Phase::Failed => {}
        }
    }

    fn begin(&mut self, main: &ReplicaCounts, is_late: bool, now: i64) {
        let last_good = match self.last_good.as_ref() {
            Some(last_good) if main.desired > 0 => last_good,
            _ => {
                self.pin = None;
                return self.enter(Phase::Rolling, now);
            }
        };
        self.candidates = match self.policy.update.kind {
            Strategy::Rolling => {
                self.pin = None;
                return self.enter(Phase::Rolling, now);
            }
            // Leftover pods from an earlier rollout would receive traffic or mask failing candidate pods.
            _ if !main.is_uniform() && !is_late => return,
            Strategy::Canary { share, .. } => Some(share.of(main.desired)),
            Strategy::BlueGreen { .. } => {
                self.pin = Some(revision_of(last_good).to_owned());
                Some(main.desired)
            }
        };
        self.enter(Phase::Starting, now);
    }

    fn enter(&mut self, phase: Phase, now: i64) {
        self.phase = phase;
        self.since = now;
        self.progress = 0;
    }

    /// Enforces the progress deadline, which resets whenever another pod becomes healthy.
    fn watch(&mut self, healthy: u32, is_late: bool, now: i64) {
        if healthy > self.progress {
            self.progress = healthy;
            self.since = now;
        } else if is_late {
            self.fail(&format!("no new replica became healthy within {}", self.policy.update.deadline), now);
        }
    }

    fn fail(&mut self, reason: &str, now: i64) {
        if !(self.policy.update.rollback && self.roll_back(reason, now)) {
            self.reason = reason.to_owned();
            // Without a rollback, the workload keeps its template. Candidate pods stay only if it is the good one.
            if self.runs_target() {
                self.candidates = None;
                self.pin = None;
            }
            self.enter(Phase::Failed, now);
        }
    }

    /// Rolls back to the last good revision. Returns false if there is none.
    pub fn roll_back(&mut self, reason: &str, now: i64) -> bool {
        let Some(last_good) = &self.last_good else { return false };
        if !matches!(self.phase, Phase::RollingBack | Phase::RolledBack) {
            if self.earlier.is_none() {
                self.pin = (self.pin.is_some() && !self.runs_target()).then(|| revision_of(last_good).to_owned());
            }
            self.candidates = None;
            self.reason = reason.to_owned();
            self.enter(Phase::RollingBack, now);
        }
        true
    }

    /// Starts the rollout of the target again. Returns false unless it has failed or was rolled back.
    pub fn retry(&mut self, now: i64) -> bool {
        let is_over = matches!(self.phase, Phase::RolledBack | Phase::Failed);
        if is_over {
            let phase = if self.runs_target() { Phase::Rolling } else { Phase::Waiting };
            if phase == Phase::Waiting {
                self.candidates = None;
                self.pin =
                    self.pin.as_ref().and(self.last_good.as_ref()).map(|last_good| revision_of(last_good).to_owned());
            }
            self.is_promoted = false;
            self.reason = String::new();
            self.enter(phase, now);
        }
        is_over
    }

    /// True if the workload itself has the target's template.
    fn runs_target(&self) -> bool {
        match self.phase {
            Phase::Rolling | Phase::Done => true,
            Phase::Failed => self.candidates.is_none(),
            _ => self.last_good.is_none(),
        }
    }

    /// True if the rollout waits for `icefield rollout promote`.
    pub fn needs_promotion(&self) -> bool {
        let asks = matches!(
            self.policy.update.kind,
            Strategy::Canary { wait: Wait::Promotion, .. } | Strategy::BlueGreen { wait: Wait::Promotion, .. }
        );
        asks && self.phase == Phase::Baking && !self.is_promoted
    }

    /// True if the workload still needs reconciling.
    pub fn is_active(&self) -> bool {
        !matches!(self.phase, Phase::Done | Phase::RolledBack)
    }
}
