//! The leader's controllers, and the order in which they decide.

use std::collections::{BTreeMap, BTreeSet};

use icefield_placement::{ReplicaId, Unplaced};
use icefield_spec::{Name, ServiceName, Timestamp};

use self::Controller::{Many, One};
use self::Turn::{Alone, AloneWithSpec, Along, AlongUnless};
use super::backups::BackupAgenda;
use super::evacuations::FailedEvacuations;
use super::incremental_planner::IncrementalPlanner;
use super::on_demand::IdleTimers;
use super::safe_moves::{MoveKind, PendingMoves};
use super::schedule::Scheduling;
use super::spread::Spreads;
use super::standbys::StandbyCache;
use super::volumes::VolumeSync;
use super::{
    Config, backups, bases, clocks, conditions, drain, evacuations, holders, jobs, leases, moves, on_demand, overload,
    pushes, rebalance, recovery, reservations, restarts, risks, rollouts, schedule, sizes, spread, standbys, stores,
    stranded, trust, upgrade, volumes,
};
use crate::observe::Observations;
use crate::state::BaseStep;
use crate::{Command, State};

/// All controllers, by descending priority. A pass ends at the first [`Alone`] that is reached with a command in hand, so each such
/// controller decides from a state in which those above it have nothing left to do.
const CONTROLLERS: &[(Turn, Controller)] = &[
    // These two are rare and take one command, so they delay nothing. Further down, a busy cluster could starve them: a CA would stay
    // trusted, or a push that git has reported as failed would keep running.
    (Alone, One(trust::due)),
    (Alone, One(pushes::due)),
    // What nodes and servers have reported enters the state before anything is decided from it. None of this depends on the rest.
    (Alone, Many(leases::due)),
    (Along, Many(holders::due)),
    (Along, One(upgrade::due)),
    (Along, Many(conditions::due)),
    (Along, One(clocks::due)),
    (Along, Many(moves::due)),
    (Along, One(sizes::after_oom_kills)),
    // Any other change would void the rest of a large placement, which is expensive to compute again.
    (AloneWithSpec, One(schedule::next_batch)),
    // Replicas are pinned to their data, so the scheduler must know where that is.
    (Alone, One(volumes::due)),
    // From here on the placement has converged: a replica that is on no node is known to fit on none.
    (Alone, One(schedule::due)),
    // Replicas that are down come before all planned work. A node that is back is handled first, so that its replicas are not lost to
    // the evacuation of another.
    (Alone, One(evacuations::revert_evacuation)),
    (Alone, One(evacuations::evacuate)),
    (Alone, One(stranded::due)),
    // A machine that shuts down waits only seconds for its switchovers. A drain must find a standby in place, or it stops the replica.
    (Alone, One(standbys::take_over)),
    (Alone, One(standbys::due)),
    // A rollout of a store counts its members, so they must be up to date.
    (Alone, One(stores::due)),
    (Alone, Many(bases::due)),
    // Services must first see which nodes begin to switch their systems.
    (
        AlongUnless(|command| matches!(command, Command::Base { step: BaseStep::Advance { .. }, .. })),
        Many(rollouts::due),
    ),
    // Restarts must see what the above have taken from the disruption budget.
    (AlongUnless(|_| true), One(restarts::due)),
    // These take nothing from that budget, and a schedule or a held request must not wait for a long rollout.
    (Along, Many(jobs::due)),
    (Along, One(on_demand::due)),
    // A recovery ends only in a cluster at rest, because agents then begin to change replicas with volumes.
    (Alone, One(recovery::due)),
    (Alone, One(backups::due)),
    // Healthy replicas move only when nothing else is due. An operator waits for a drain. A replica without its memory may be killed,
    // and a node at risk may fail.
    (Alone, One(drain::due)),
    (Alone, One(sizes::due)),
    (Alone, One(risks::due)),
    // Expired reservations free capacity for the moves below.
    (Alone, One(reservations::due)),
    // The rest only improves a layout that works: first as a user has asked, then for availability, then for speed.
    (Alone, One(rebalance::due)),
    (Alone, One(spread::due)),
    (Alone, One(overload::due)),
];

/// A function that returns the commands that are due in its field.
enum Controller {
    One(fn(&mut Pass<'_>) -> Option<Command>),
    Many(fn(&mut Pass<'_>) -> Vec<Command>),
}

/// The relation of a controller to those above it.
enum Turn {
    /// The pass ends here if they have returned any command.
    Alone,
    /// It also ends here if no spec has been applied yet.
    AloneWithSpec,
    /// Its commands join theirs.
    Along,
    /// It is skipped if one of their commands matches.
    AlongUnless(fn(&Command) -> bool),
}

/// The inputs of the controllers.
pub(super) struct Pass<'a> {
    pub(super) state: &'a State,
    pub(super) seen: &'a Observations,
    pub(super) config: &'a Config,
    pub(super) now: Timestamp,
    /// The placement engine, which [`schedule::due`] brings up to date.
    pub(super) planner: &'a mut IncrementalPlanner,
    pub(super) memory: &'a mut Memory,
    pub(super) findings: Findings,
}

/// The caches and timers that controllers keep between passes. A new leader starts without them.
#[derive(Debug, Default)]
pub(super) struct Memory {
    pub(super) scheduling: Scheduling,
    /// The round-robin cursor over rollouts, used when they do not fit into one pass.
    pub(super) next_rollout: Option<ServiceName>,
    pub(super) failed_evacuations: FailedEvacuations,
    pub(super) volumes: VolumeSync,
    pub(super) standbys: StandbyCache,
    pub(super) backups: BackupAgenda,
    pub(super) idle_timers: IdleTimers,
    pub(super) spreads: Spreads,
    pub(super) moves: BTreeMap<MoveKind, PendingMoves>,
    /// The IDs of interrupted pushes whose rollback was already proposed.
    pub(super) undone: BTreeSet<u64>,
    /// The time since which all machines support a newer cluster version.
    pub(super) upgradable_since: Option<Timestamp>,
}

/// The results of a pass that go into the observations, which controllers only read.
#[derive(Default)]
pub(super) struct Findings {
    /// The replicas that fit on no node; `None` unless the placement was computed.
    pub(super) unplaced: Option<Vec<Unplaced>>,
    /// The replica that moves away from an overloaded node, and its new node.
    pub(super) relief: Option<(ReplicaId, Name)>,
}

impl Pass<'_> {
    /// Returns the commands of the controllers.
    pub(super) fn run(&mut self) -> Vec<Command> {
        let mut commands = Vec::new();
        for (turn, controller) in CONTROLLERS {
            match turn {
                Alone | AloneWithSpec if !commands.is_empty() => break,
                AloneWithSpec if self.state.spec.is_none() => break,
                AlongUnless(conflicts) if commands.iter().any(conflicts) => continue,
                _ => {}
            }
            match controller {
                One(due) => commands.extend(due(self)),
                Many(due) => commands.extend(due(self)),
            }
        }
        commands
    }

    /// Runs one controller for a new leader.
    #[cfg(test)]
    pub(super) fn run_alone<T>(due: fn(&mut Pass<'_>) -> T, state: &State, seen: &Observations, now: Timestamp) -> T {
        let config = &Config::default();
        let (planner, memory) = &mut Default::default();
        due(&mut Pass { state, seen, config, now, planner, memory, findings: Findings::default() })
    }
}
