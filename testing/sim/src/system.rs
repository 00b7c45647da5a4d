use std::collections::BTreeSet;

use icefield_api::{SystemReport, SystemState};
use icefield_placement::ReplicaId;
use icefield_plan::{Generation, GenerationNumber, PlannedSystem};
use icefield_spec::{StorePath, Timestamp};

use crate::declare;

/// The time that it takes to fetch a system, in milliseconds.
const FETCH: u64 = 150;
/// The time that it takes to switch to a system or back, in milliseconds.
const SWITCH: u64 = 250;
/// The time that a machine takes to restart, in milliseconds.
const RESTART: u64 = 700;
/// The time after its last response from a server for which a node still counts as connected, in milliseconds.
const CONTACT: u64 = 1_000;
/// The number of power losses after which a switch that is not confirmed yet is undone.
const TRIES: u32 = 3;

/// The NixOS system of a machine, which is changed to the desired one or back. Its state survives on the machine's disk.
///
/// The system's name decides the result: one that ends with "stuck" is never fetched completely, one with "gone" does
/// not exist, and one with "bad" never becomes healthy.
#[derive(Debug)]
pub(crate) struct System {
    state: SystemState,
    wanted: Option<PlannedSystem>,
    generation: GenerationNumber,
    running: StorePath,
    before: StorePath,
    /// The replicas that were healthy before the switch, and must be healthy after it.
    served: BTreeSet<ReplicaId>,
    since: u64,
    deadline: u64,
    /// The time since which the node has been healthy.
    well: Option<u64>,
    tries: u32,
    message: String,
    /// True if it reports its real progress, and not success as soon as it begins.
    honest: bool,
}

/// The state of a machine's system, as tests of the invariants see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SystemView {
    /// True if the machine has begun to switch, and has neither confirmed the new system nor rolled back yet.
    pub(crate) is_changing: bool,
    /// True if the last request is finished, with success or without.
    pub(crate) is_settled: bool,
    /// True if the machine runs the requested system and has become ready.
    pub(crate) is_active: bool,
    /// The time of the last request that it has applied.
    pub(crate) requested_at: Timestamp,
    pub(crate) running: StorePath,
}

/// The change of the machine's power that its system needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Power {
    Stays,
    GoesDown,
    ComesBack,
}

impl System {
    /// Creates the system of a machine that has had no request yet.
    pub(crate) fn new(honest: bool) -> Self {
        let installed = declare::system("installed");
        Self {
            state: SystemState::Idle,
            wanted: None,
            generation: GenerationNumber::NONE,
            running: installed.clone(),
            before: installed,
            served: BTreeSet::new(),
            since: 0,
            deadline: 0,
            well: None,
            tries: 0,
            message: String::new(),
            honest,
        }
    }

    /// Advances the system to the time `now`. `healthy` has the healthy replicas, and `heard` is the time of the last response from a
    /// server.
    pub(crate) fn pass(
        &mut self,
        newest: Option<&Generation>,
        healthy: &BTreeSet<ReplicaId>,
        heard: u64,
        now: u64,
    ) -> Power {
        if let Some((newest, wanted)) = newest.and_then(|newest| Some((newest, newest.config.nixos.as_ref()?))) {
            self.apply_request(wanted, newest.number, now);
        }
        let Some(wanted) = self.wanted.clone() else { return Power::Stays };
        let is = |word: &str| wanted.path.as_str().ends_with(word);
        let age = now.saturating_sub(self.since);
        match self.state {
            SystemState::Fetching if is("stuck") || age < FETCH => {}
            SystemState::Fetching if is("gone") => self.end(SystemState::Failed, "no cache has it", now),
            SystemState::Fetching if wanted.reboot.reboots(false) => self.turn(SystemState::NeedsReboot, now),
            SystemState::Fetching => self.leave(&wanted, healthy, SystemState::Switching, now),
            SystemState::NeedsReboot if wanted.drained => {
                self.leave(&wanted, healthy, SystemState::Rebooting, now);
                return Power::GoesDown;
            }
            SystemState::Switching if age >= SWITCH => self.confirm(now),
            SystemState::Rebooting if age >= RESTART => {
                self.confirm(now);
                return Power::ComesBack;
            }
            SystemState::Confirming => {
                let in_contact = heard >= self.since && now.saturating_sub(heard) <= CONTACT;
                // Replicas that have been moved to another node say nothing about this one.
                let is_planned =
                    |replica: &&ReplicaId| newest.is_some_and(|one| one.config.replicas.contains_key(*replica));
                let serves = self.served.iter().filter(is_planned).all(|replica| healthy.contains(replica));
                let is_healthy = in_contact && !is("bad") && serves;
                self.well = if is_healthy { self.well.or(Some(now)) } else { None };
                if self.well.is_some_and(|well| now.saturating_sub(well) >= wanted.healthy_for.get()) {
                    self.end(SystemState::Active, "", now);
                } else if now >= self.deadline {
                    let unwell = self.served.iter().find(|replica| is_planned(replica) && !healthy.contains(*replica));
                    let unwell = unwell.map_or(String::new(), |replica| format!(": {replica} is unhealthy"));
                    self.roll_back(&format!("not confirmed in time{unwell}"), now);
                }
            }
            SystemState::RollingBack if age >= SWITCH => {
                self.running = self.before.clone();
                let message = self.message.clone();
                self.end(SystemState::RolledBack, &message, now);
            }
            _ => {}
        }
        Power::Stays
    }

    /// Applies a request. An unconfirmed earlier switch is rolled back first.
    fn apply_request(&mut self, wanted: &PlannedSystem, generation: GenerationNumber, now: u64) {
        if let Some(current) = self.wanted.as_mut().filter(|current| current.requested_at == wanted.requested_at) {
            current.clone_from(wanted);
            return;
        }
        match self.state {
            SystemState::Switching | SystemState::Confirming => {
                return self.roll_back("another system was requested", now);
            }
            SystemState::Rebooting | SystemState::RollingBack => return,
            _ => {}
        }
        self.wanted = Some(wanted.clone());
        self.generation = generation;
        self.message.clear();
        let is_there = self.running == wanted.path;
        self.turn(if is_there { SystemState::Active } else { SystemState::Fetching }, now);
    }

    /// Continues after a power loss at the time `now`. The interrupted step starts again.
    pub(crate) fn wake(&mut self, now: u64) {
        self.tries += 1;
        self.well = None;
        match self.state {
            SystemState::Switching | SystemState::Confirming if self.tries >= TRIES => {
                self.roll_back("the machine was restarted too often before it was confirmed", now);
            }
            SystemState::Rebooting => self.since = now.saturating_sub(RESTART),
            _ => self.since = now,
        }
        self.deadline = now + self.wanted.as_ref().map_or(0, |wanted| wanted.confirm.get());
    }

    /// Makes the current step fail.
    pub(crate) fn break_down(&mut self, now: u64) {
        match self.state {
            SystemState::Fetching | SystemState::NeedsReboot => self.end(SystemState::Failed, "it broke", now),
            SystemState::Switching | SystemState::Confirming => self.roll_back("it broke", now),
            _ => {}
        }
    }

    /// True if the machine is down because it restarts.
    pub(crate) fn is_restarting(&self) -> bool {
        self.state == SystemState::Rebooting
    }

    pub(crate) fn view(&self) -> SystemView {
        use SystemState::{Confirming, Rebooting, RollingBack, Switching};
        SystemView {
            is_changing: matches!(self.state, Switching | Rebooting | Confirming | RollingBack),
            is_settled: self.state == SystemState::Idle || self.state.is_final(),
            is_active: self.state == SystemState::Active,
            requested_at: self.wanted.as_ref().map_or(Timestamp::EPOCH, |wanted| wanted.requested_at),
            running: self.running.clone(),
        }
    }

    /// Returns the agent's report about the system.
    pub(crate) fn report(&self) -> SystemReport {
        let is_begun = matches!(self.state, SystemState::Switching | SystemState::Confirming);
        SystemReport {
            last_failure: None,
            state: if is_begun && !self.honest { SystemState::Active } else { self.state },
            system: self.wanted.as_ref().map(|wanted| wanted.path.clone()),
            requested_at: self.wanted.as_ref().map_or(Timestamp::EPOCH, |wanted| wanted.requested_at),
            generation: self.generation,
            running: Some(self.running.clone()),
            message: self.message.as_str().into(),
            drift: Vec::new(),
        }
    }

    /// Starts to change from the running system to another one.
    fn leave(&mut self, wanted: &PlannedSystem, healthy: &BTreeSet<ReplicaId>, state: SystemState, now: u64) {
        self.before = self.running.clone();
        self.served.clone_from(healthy);
        self.deadline = now + wanted.confirm.get();
        self.tries = 0;
        self.turn(state, now);
    }

    fn confirm(&mut self, now: u64) {
        if let Some(wanted) = &self.wanted {
            self.running = wanted.path.clone();
        }
        self.well = None;
        self.turn(SystemState::Confirming, now);
    }

    fn roll_back(&mut self, reason: &str, now: u64) {
        self.message = reason.to_owned();
        self.turn(SystemState::RollingBack, now);
    }

    fn end(&mut self, state: SystemState, message: &str, now: u64) {
        self.message = message.to_owned();
        self.turn(state, now);
    }

    fn turn(&mut self, state: SystemState, now: u64) {
        self.state = state;
        self.since = now;
    }
}

#[cfg(test)]
mod tests {
    use icefield_plan::NodeConfig;
    use icefield_spec::{Millis, RebootPolicy};

    use super::*;

    /// Returns the final state of a system with this name, the changes of power on the way, and the time that it took.
    fn outcome(version: &str, reboot: bool) -> (SystemState, Vec<Power>, u64) {
        let mut system = System::new(true);
        let mut powers = Vec::new();
        let wanted = PlannedSystem {
            path: declare::system(version),
            requested_at: Timestamp::from_millis(1),
            reboot: if reboot { RebootPolicy::Always } else { RebootPolicy::Auto },
            drained: true,
            healthy_for: Millis::new(400),
            confirm: Millis::new(3_000),
            health: None,
        };
        let plan = NodeConfig { nixos: Some(wanted), ..NodeConfig::empty(declare::name("sim"), declare::name("n1")) };
        let generation = Generation::new(GenerationNumber::new(1), plan);
        for now in (0..10_000).step_by(50) {
            let power = system.pass(Some(&generation), &BTreeSet::new(), now, now);
            powers.extend(Some(power).filter(|power| *power != Power::Stays));
            if system.state.is_final() {
                return (system.state, powers, now);
            }
        }
        (system.state, powers, 10_000)
    }

    #[test]
    fn what_becomes_of_a_system_follows_from_its_name() {
        assert_eq!(outcome("v1", false), (SystemState::Active, vec![], 850));
        assert_eq!(outcome("v1", true).0, SystemState::Active);
        assert_eq!(outcome("v1", true).1, [Power::GoesDown, Power::ComesBack]);
        assert_eq!(outcome("v1bad", false).0, SystemState::RolledBack);
        assert_eq!(outcome("v1gone", false).0, SystemState::Failed);
        assert_eq!(outcome("v1stuck", false).0, SystemState::Fetching);
    }
}
