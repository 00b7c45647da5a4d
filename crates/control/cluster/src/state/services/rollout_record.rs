//! The stored state of a rollout.

use std::collections::BTreeSet;
use std::fmt;

use icefield_api::{RolloutEntry, RolloutPhase, RolloutState};
use icefield_spec::{Millis, Name, ReplicaIndex, Revision, ServiceName, StorePath, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::Restart;

/// The change of a service from one revision to another.
///
/// While it is being rolled back, [`crate::state::ServiceRecord::target`] is the good revision, and `to` is still the failed
/// one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The previous revision; `None` for a new service.
    pub from: Option<Revision>,
    /// The new revision.
    pub to: Revision,
    /// The rollout's overall status, such as done, failed or rolled back.
    pub state: RolloutState,
    /// The phase, while the rollout is in progress.
    pub phase: RolloutPhase,
    /// The time when the phase began.
    pub since: Timestamp,
    /// The time when a user paused it; `None` if it is not paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Timestamp>,
    /// The reason for a failure or an undo; empty if there is none.
    pub message: String,
    /// The service's regular replicas that get the target revision. The others keep theirs. It is not used for the first
    /// rollout, which starts all replicas at once, and it is empty when the rollout is over.
    pub advanced: BTreeSet<ReplicaIndex>,
    /// Surge replicas, which serve traffic while regular ones are replaced.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub surge: BTreeSet<ReplicaIndex>,
    /// The new replicas of a blue/green rollout. Discovery does not list them until they become the service's own, all
    /// at once.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub green: BTreeSet<ReplicaIndex>,
    /// The old replicas of a blue/green rollout after the switch. Discovery no longer lists them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retired: BTreeSet<ReplicaIndex>,
    /// The time when it started.
    pub started: Timestamp,
    /// The time of its last step.
    pub stepped: Timestamp,
    /// The time when it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    /// The restart in progress: the replicas keep their revision and get new processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<Restart>,
}

impl Rollout {
    /// Returns true if the rollout, or its rollback, is in progress.
    pub const fn is_in_progress(&self) -> bool {
        matches!(self.state, RolloutState::Progressing | RolloutState::RollingBack)
    }

    /// Returns true if the rollout, or its rollback, was completed: every replica has had the target revision.
    pub const fn is_over(&self) -> bool {
        matches!(self.state, RolloutState::Done | RolloutState::RolledBack)
    }

    /// Returns true if the rollout takes no steps by itself for now: it is paused, held, or waits for dependencies.
    pub const fn is_inactive(&self) -> bool {
        self.paused.is_some() || matches!(self.phase, RolloutPhase::Held | RolloutPhase::Waiting)
    }

    /// Returns the extra replicas: surge, green and retired.
    pub fn extra_replicas(&self) -> impl Iterator<Item = ReplicaIndex> {
        self.surge.iter().chain(&self.green).chain(&self.retired).copied()
    }

    /// Returns true if `index` is a surge, green or retired replica.
    pub fn is_extra(&self, index: ReplicaIndex) -> bool {
        self.surge.contains(&index) || self.is_hidden(index)
    }

    /// Returns true if discovery must not list replica `index`.
    pub fn is_hidden(&self, index: ReplicaIndex) -> bool {
        self.green.contains(&index) || self.retired.contains(&index)
    }

    /// Creates a rollout that starts at `at`.
    pub(in crate::state) const fn start(
        from: Option<Revision>,
        to: Revision,
        phase: RolloutPhase,
        at: Timestamp,
    ) -> Self {
        Self {
            from,
            to,
            state: RolloutState::Progressing,
            phase,
            since: at,
            paused: None,
            message: String::new(),
            advanced: BTreeSet::new(),
            surge: BTreeSet::new(),
            green: BTreeSet::new(),
            retired: BTreeSet::new(),
            started: at,
            stepped: at,
            ended: None,
            restart: None,
        }
    }

    /// Starts a restart. The rollout must be over.
    pub(in crate::state) fn begin_restart(&mut self, at: Timestamp) {
        self.restart = Some(Restart { ended: self.ended.take() });
        self.state = match self.state {
            RolloutState::RolledBack => RolloutState::RollingBack,
            _ => RolloutState::Progressing,
        };
        self.enter_phase(RolloutPhase::Rolling, at);
    }

    /// Returns the state of the rollout itself, without that of a restart.
    pub(in crate::state) const fn outcome(&self) -> RolloutState {
        match (self.restart, self.state) {
            (None, state) => state,
            (Some(_), RolloutState::RollingBack) => RolloutState::RolledBack,
            (Some(_), _) => RolloutState::Done,
        }
    }

    /// Moves the start of the rollout after `newest`, the time of the last decision before it. The leader's clock may
    /// be behind that of the server that made the decision, and decisions before the start do not belong to the
    /// rollout.
    pub(in crate::state) fn start_after(&mut self, newest: Option<Timestamp>) {
        self.started = newest.map_or(self.started, |newest| self.started.max(newest + Millis::new(1)));
    }

    /// Transitions to `phase`.
    pub(in crate::state) fn enter_phase(&mut self, phase: RolloutPhase, at: Timestamp) {
        self.phase = phase;
        self.since = at;
        self.stepped = at;
    }

    /// Starts the rollback to the good revision. Additional replicas that serve stay for now.
    pub(in crate::state) fn start_rollback(&mut self, message: String, at: Timestamp) {
        self.state = RolloutState::RollingBack;
        self.message = message;
        self.paused = None;
        self.ended = None;
        self.restart = None;
        self.advanced.clear();
        self.green.clear();
        self.enter_phase(RolloutPhase::Rolling, at);
    }

    /// Fails the rollout, which stops where it is.
    pub(in crate::state) fn fail(&mut self, message: String, at: Timestamp) {
        self.state = RolloutState::Failed;
        self.message = message;
        self.stepped = at;
        self.ended = Some(at);
    }

    /// Ends the rollout or the restart.
    pub(crate) fn end(&mut self, state: RolloutState, at: Timestamp) {
        self.state = state;
        self.ended = self.restart.take().and_then(|restart| restart.ended).or(Some(at));
        self.paused = None;
        self.phase = RolloutPhase::Rolling;
        self.advanced.clear();
        self.surge.clear();
        self.green.clear();
        self.retired.clear();
    }

    /// Returns the entry for the history. `at` is the start of the next rollout, if there is one.
    pub fn entry(&self, at: Option<Timestamp>) -> RolloutEntry {
        let (state, ended) = match at {
            _ if let Some(restart) = self.restart => (self.outcome(), restart.ended),
            Some(at) if self.is_in_progress() => (RolloutState::Superseded, Some(at)),
            _ => (self.state, self.ended),
        };
        RolloutEntry {
            from: self.from,
            to: self.to,
            state,
            message: self.message.clone(),
            started: self.started,
            ended,
        }
    }
}

/// The service or base that a rollout changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutSubject {
    /// A service, whose replicas are replaced.
    Service(ServiceName),
    /// A base, whose nodes switch to another system.
    Base(Name),
}

/// The source or target version of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutTarget {
    /// The revision of a service.
    Revision(Revision),
    /// The system of a base.
    System(StorePath),
}

impl RolloutTarget {
    /// Returns the noun for versions of this kind.
    pub(in crate::state) const fn noun(&self) -> &'static str {
        match self {
            Self::Revision(_) => "revision",
            Self::System(_) => "system",
        }
    }

    /// Returns the abbreviated version.
    pub(in crate::state) fn short(&self) -> String {
        match self {
            Self::Revision(revision) => revision.short(),
            Self::System(system) => system.short(),
        }
    }
}

impl fmt::Display for RolloutSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(service) => service.fmt(f),
            Self::Base(base) => write!(f, "base {base}"),
        }
    }
}
