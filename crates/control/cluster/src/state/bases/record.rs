use std::collections::{BTreeMap, BTreeSet, VecDeque};

use icefield_api::{RolloutEntry, RolloutPhase, RolloutState, StateVersion};
use icefield_spec::{Base, Name, Revision, StorePath, Strategy, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::Rollout;

/// The rollout state of a base. Its revisions are hashes of NixOS systems.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseRecord {
    /// The system of every revision that this record mentions.
    pub systems: BTreeMap<Revision, StorePath>,
    /// The desired system of the base's nodes. It differs from the declared one only after a rollback.
    pub target: StorePath,
    /// The last successfully rolled-out system: the rollback target.
    pub good: Option<StorePath>,
    /// The previous known-good system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<StorePath>,
    /// The current or most recent rollout.
    pub rollout: Rollout,
    /// The version of the state that last changed the base's spec or rollout. Steps that were decided before it
    /// are rejected.
    pub basis: StateVersion,
    /// The version of the state that declared the current system. Bases with the same one share a rollout.
    pub batch: StateVersion,
    /// The nodes that have been assigned a system.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<Name, BaseNode>,
    /// The earlier rollouts, newest last.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub past: VecDeque<RolloutEntry>,
}

/// A node's assigned system, and the progress of its switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseNode {
    /// The assigned NixOS system.
    pub system: StorePath,
    /// The time at which the switch was requested.
    pub requested_at: Timestamp,
    /// The time of the node's last step.
    pub since: Timestamp,
    /// The progress of the switch to the system.
    pub progress: SwitchProgress,
    /// True if the node keeps its system until the base gets another one.
    pub held: bool,
}

/// The progress of a node's system switch. `uncordon` is true if the node was drained only for the reboot, and is uncordoned afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SwitchProgress {
    /// The switch was requested.
    Requested {
        /// True if the node was drained for an earlier system.
        uncordon: bool,
    },
    /// The node is being drained for a reboot.
    Draining {
        /// True if the node is uncordoned afterwards.
        uncordon: bool,
    },
    /// The node is empty and may be rebooted.
    MayReboot {
        /// True if the node is uncordoned afterwards.
        uncordon: bool,
    },
    /// The node runs the system and was healthy for long enough.
    Ready {
        /// True if the node was permitted to reboot for it.
        rebooted: bool,
    },
}

impl SwitchProgress {
    /// Returns true if the node runs the system and was healthy for long enough.
    pub const fn is_ready_long_enough(self) -> bool {
        matches!(self, Self::Ready { .. })
    }

    /// Returns true if the node may be rebooted for the system.
    pub(crate) const fn may_reboot(self) -> bool {
        matches!(self, Self::MayReboot { .. } | Self::Ready { rebooted: true })
    }

    /// Returns true if the node is uncordoned after the switch, because it was drained only for the reboot.
    pub(crate) const fn should_uncordon(self) -> bool {
        match self {
            Self::Requested { uncordon } | Self::Draining { uncordon } | Self::MayReboot { uncordon } => uncordon,
            Self::Ready { .. } => false,
        }
    }

    /// Returns the same progress for a node that stays drained or was uncordoned already.
    pub(in crate::state) const fn uncordoned(self) -> Self {
        match self {
            Self::Requested { .. } => Self::Requested { uncordon: false },
            Self::Draining { .. } => Self::Draining { uncordon: false },
            Self::MayReboot { .. } => Self::MayReboot { uncordon: false },
            Self::Ready { .. } => self,
        }
    }
}

impl BaseRecord {
    /// The number of earlier rollouts to retain.
    const MAX_PAST_ROLLOUTS: usize = 20;

    /// Creates the record of a base that declares a system for the first time.
    pub(in crate::state) fn first(version: StateVersion, base: &Base, system: &StorePath, at: Timestamp) -> Self {
        let to = Revision::of(system);
        Self {
            systems: BTreeMap::from([(to, system.clone())]),
            target: system.clone(),
            good: None,
            previous: None,
            rollout: Rollout::start(None, to, first_phase(base), at),
            basis: version,
            batch: version,
            nodes: BTreeMap::new(),
            past: VecDeque::new(),
        }
    }

    /// Returns the revision of the target.
    pub fn revision(&self) -> Revision {
        Revision::of(&self.target)
    }

    /// Returns the systems whose rollouts have failed or were undone: no node rolls back to one of these.
    pub(in crate::state) fn abandoned_revisions(&self) -> BTreeSet<Revision> {
        let failed =
            |state| matches!(state, RolloutState::Failed | RolloutState::RollingBack | RolloutState::RolledBack);
        let past = self.past.iter().map(|entry| (entry.to, entry.state));
        let all = past.chain([(self.rollout.to, self.rollout.state)]);
        all.filter(|(_, state)| failed(*state)).map(|(to, _)| to).collect()
    }

    /// Updates the record to the spec `base`; `before` is the previous spec. Returns true if a rollout
    /// starts.
    ///
    /// A system whose rollout has failed is retried only if the spec has changed.
    pub(in crate::state) fn declare(
        &mut self,
        before: Option<&Base>,
        base: &Base,
        system: &StorePath,
        at: Timestamp,
    ) -> bool {
        let to = Revision::of(system);
        let has_failed = self.rollout.to == to
            && matches!(
                self.rollout.state,
                RolloutState::Failed | RolloutState::RollingBack | RolloutState::RolledBack
            );
        let is_retried = before.is_none() && self.nodes.values().any(|node| node.held);
        let starts = if has_failed {
            before != Some(base)
        } else {
            self.rollout.to != to || self.target != *system || is_retried
        };
        if !starts {
            return false;
        }
        let from = match &self.good {
            Some(good) if good != system => Some(Revision::of(good)),
            _ if self.target != *system => Some(self.revision()),
            _ => self.rollout.from,
        };
        self.past.push_back(self.rollout.entry(Some(at)));
        while self.past.len() > Self::MAX_PAST_ROLLOUTS {
            self.past.pop_front();
        }
        self.rollout = Rollout::start(from, to, first_phase(base), at);
        self.target = system.clone();
        self.systems.insert(to, system.clone());
        for node in self.nodes.values_mut() {
            node.held = false;
        }
        self.forget();
        true
    }

    /// Moves the rollout's start time past all earlier switch requests.
    pub(in crate::state) fn start_after_requests(&mut self) {
        self.rollout.start_after(self.nodes.values().map(|node| node.requested_at).max());
    }

    /// Drops the systems that this record no longer mentions.
    fn forget(&mut self) {
        let named = [Some(&self.target), self.good.as_ref(), self.previous.as_ref()];
        let mut kept: Vec<Revision> = named.into_iter().flatten().map(Revision::of).collect();
        kept.extend(self.past.iter().flat_map(|entry| entry.from.into_iter().chain([entry.to])));
        kept.extend(self.rollout.from.into_iter().chain([self.rollout.to]));
        kept.extend(self.nodes.values().map(|node| Revision::of(&node.system)));
        self.systems.retain(|revision, _| kept.contains(revision));
    }
}

/// Returns the first phase of a rollout.
fn first_phase(base: &Base) -> RolloutPhase {
    if base.update().kind == Strategy::Rolling { RolloutPhase::Rolling } else { RolloutPhase::Trial }
}
