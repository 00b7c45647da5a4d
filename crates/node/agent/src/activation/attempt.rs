use std::collections::BTreeSet;

use icefield_api::{Driver, SystemFailure};
use icefield_plan::{GenerationNumber, PlannedSystem, ReplicaId};
use icefield_runtime::time::Uptime;
use icefield_spec::{Millis, StorePath};
use serde::{Deserialize, Serialize};

use super::clock::{Clock, Deadline};
use super::step::Step;

/// The number of tries of a step before the attempt rolls back or fails.
const MAX_TRIES: u32 = 3;
/// The time that the previous system gets to reach a server again, before the machine reboots into it.
const CONTACT_GRACE: Millis = Millis::new(60_000);

/// The persistent state of an attempt to activate a system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attempt {
    /// The system to activate.
    pub(super) desired: PlannedSystem,
    /// The generation that requested the activation.
    pub(super) generation: GenerationNumber,
    /// The current step.
    pub(super) step: Step,
    /// The machine's boot ID when this attempt was begun or last resumed.
    boot: String,
    /// The system to roll back to; known from [`Step::SetProfile`] on.
    pub(super) before: Option<PreviousSystem>,
    /// True if the activation requires a reboot.
    pub(super) restart: bool,
    /// The replicas that were healthy before the change, and must be healthy after it.
    #[serde(rename = "served")]
    pub(super) healthy_before: BTreeSet<ReplicaId>,
    /// The drivers that failed their check before the change. All others must pass it afterwards.
    pub(super) failing_before: BTreeSet<Driver>,
    /// True if no server has been reachable since the change.
    pub(super) is_cut_off: bool,
    /// The last failure of an earlier attempt.
    pub(super) last_failure: Option<Box<SystemFailure>>,
    /// The number of earlier tries of the current step.
    pub(super) tries: u32,
    /// The deadline for confirming the system, and later for completing the rollback.
    deadline: Option<Deadline>,
    /// The uptime at which the node began to health-check the newly activated system.
    pub(super) since: Uptime,
    /// The reason why the attempt failed or rolled back.
    pub(super) reason: String,
}

/// The system that a node can roll back to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PreviousSystem {
    pub(super) system: StorePath,
    /// The system's generation number in the Nix profile, if the profile had it.
    pub(super) number: Option<u64>,
}

/// The machine's NixOS systems (profile, running and booted) and its healthy replicas.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct MachineState {
    /// The system that the profile points to.
    pub(super) profile: Option<PreviousSystem>,
    /// The system that is running.
    pub(super) running: Option<StorePath>,
    /// The system that the machine booted.
    pub(super) booted: Option<StorePath>,
    /// True if the desired system can only be activated by a reboot.
    pub(super) requires_reboot: bool,
    /// The replicas that are healthy.
    pub(super) healthy: BTreeSet<ReplicaId>,
    /// The drivers that fail their check.
    pub(super) failing_drivers: BTreeSet<Driver>,
}

/// An action that a NixOS activation executes on the host, such as fetching, switching or rebooting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MachineChange {
    Fetch(StorePath),
    Verify(StorePath),
    SetProfile(StorePath),
    RestoreProfile(PreviousSystem),
    /// `bin/switch-to-configuration switch`.
    Switch(StorePath),
    /// `bin/switch-to-configuration boot`.
    Boot(StorePath),
    Reboot,
}

impl Attempt {
    /// Begins an attempt. If the node already has and runs the system, the attempt is complete immediately.
    pub(super) fn begin(
        desired: PlannedSystem,
        generation: GenerationNumber,
        machine: &MachineState,
        clock: &Clock,
    ) -> Self {
        let path = &desired.path;
        let named = machine.profile.as_ref().is_some_and(|profile| profile.system == *path);
        let is_there = named
            && machine.running.as_ref() == Some(path)
            && !(machine.requires_reboot && desired.reboot.reboots(true));
        Self {
            generation,
            step: if is_there { Step::Active } else { Step::Fetch },
            boot: clock.boot.clone(),
            before: None,
            restart: false,
            healthy_before: BTreeSet::new(),
            failing_before: BTreeSet::new(),
            is_cut_off: false,
            last_failure: None,
            tries: 0,
            deadline: None,
            since: Uptime::START,
            reason: String::new(),
            desired,
        }
    }

    /// Returns the failure of this attempt, or else the last one before it.
    pub(super) fn latest_failure(&self) -> Option<Box<SystemFailure>> {
        if !matches!(self.step, Step::RolledBack | Step::Failed) {
            return self.last_failure.clone();
        }
        Some(Box::new(SystemFailure {
            system: self.desired.path.clone(),
            requested_at: self.desired.requested_at,
            generation: self.generation,
            rolled_back: self.step == Step::RolledBack,
            message: self.reason.as_str().into(),
        }))
    }

    /// True if this attempt is for the same system and request as `desired`, whose other settings may have changed.
    pub(super) fn targets_system(&self, desired: &PlannedSystem) -> bool {
        self.desired.path == desired.path && self.desired.requested_at == desired.requested_at
    }

    /// Returns the action of the current step; `None` if the step only waits, or if the attempt is over.
    pub(super) fn action(&self) -> Option<MachineChange> {
        let path = || self.desired.path.clone();
        let before = || self.before.clone();
        match self.step {
            Step::Fetch => Some(MachineChange::Fetch(path())),
            Step::Verify => Some(MachineChange::Verify(path())),
            Step::SetProfile => Some(MachineChange::SetProfile(path())),
            Step::Switch if self.restart => Some(MachineChange::Boot(path())),
            Step::Switch => Some(MachineChange::Switch(path())),
            Step::RestoreProfile => before().map(MachineChange::RestoreProfile),
            Step::SwitchBack if self.restart => before().map(|before| MachineChange::Boot(before.system)),
            Step::SwitchBack => before().map(|before| MachineChange::Switch(before.system)),
            Step::Reboot | Step::RebootBack => Some(MachineChange::Reboot),
            Step::AwaitDrain | Step::Confirm | Step::AwaitContact | Step::Active | Step::RolledBack | Step::Failed => {
                None
            }
        }
    }

    /// Returns the timeout for the current action.
    pub(super) fn action_timeout(&self, clock: &Clock) -> Millis {
        let whole = self.desired.confirm;
        match &self.deadline {
            Some(deadline) if self.step.is_unconfirmed() => deadline.remaining(clock).min(whole),
            _ => whole,
        }
    }

    /// Records the result of the step's action. A reboot terminates the agent, so if it is still running after the deadline, the reboot has
    /// failed.
    pub(super) fn on_result(&mut self, result: Result<(), String>, machine: &MachineState, clock: &Clock) {
        match (self.step, result) {
            (Step::Fetch, Ok(())) => self.set_step(Step::Verify),
            (Step::Verify, Ok(())) => {
                self.restart = self.desired.reboot.reboots(machine.requires_reboot);
                self.set_step(Step::AwaitDrain);
                self.advance(machine, clock);
            }
            (Step::SetProfile, Ok(())) => self.set_step(Step::Switch),
            (Step::Switch, Ok(())) if self.restart => self.set_step(Step::Reboot),
            (Step::Switch, Ok(())) => self.await_confirmation(clock),
            (Step::RestoreProfile, Ok(())) => self.set_step(Step::SwitchBack),
            (Step::SwitchBack, Ok(())) if self.restart => self.set_step(Step::RebootBack),
            (Step::SwitchBack, Ok(())) if self.is_cut_off && self.desired.reboot.reboots(true) => {
                self.set_step(Step::AwaitContact);
                self.since = clock.uptime;
                self.deadline = Some(Deadline::from_now(clock, CONTACT_GRACE.min(self.desired.confirm)));
            }
            (Step::SwitchBack, Ok(())) => self.set_step(Step::RolledBack),
            (Step::Reboot | Step::RebootBack, Ok(())) => {}
            (Step::Fetch, Err(error)) if self.tries + 1 >= MAX_TRIES => self.fail(error),
            (Step::Verify, Err(error)) => self.fail(error),
            (Step::SetProfile | Step::Switch | Step::Reboot, Err(error)) => self.roll_back(error, machine, clock),
            (Step::RestoreProfile | Step::SwitchBack | Step::RebootBack, Err(error)) if self.tries + 1 >= MAX_TRIES => {
                let is_back = self.before.as_ref().is_some_and(|before| {
                    machine.running.as_ref() == Some(&before.system)
                        && machine.profile.as_ref().is_some_and(|p| p.system == before.system)
                });
                // A switch may report errors though the system is active.
                let reason = format!("{}; during rollback: {error}", self.reason);
                if is_back && self.step == Step::SwitchBack && !self.restart {
                    self.set_step(Step::RolledBack);
                    self.reason = reason;
                } else {
                    self.fail(reason);
                }
            }
            // The controller has logged the error.
            (_, Err(_)) => self.tries += 1,
            (_, Ok(())) => {}
        }
    }

    /// Advances a waiting step if its condition is met or its deadline has passed.
    pub(super) fn advance(&mut self, machine: &MachineState, clock: &Clock) {
        match self.step {
            Step::AwaitDrain if self.desired.drained || !self.restart => {
                let running = machine.running.clone().map(|system| PreviousSystem { system, number: None });
                let other = |before: &PreviousSystem| before.system != self.desired.path;
                self.before = machine.profile.clone().filter(other).or(running.filter(other));
                self.healthy_before.clone_from(&machine.healthy);
                self.failing_before.clone_from(&machine.failing_drivers);
                self.deadline = Some(Deadline::from_now(clock, self.desired.confirm));
                self.set_step(Step::SetProfile);
            }
            Step::Reboot if self.is_past_deadline(clock) => {
                self.roll_back("the machine did not reboot".into(), machine, clock)
            }
            // A switch does not undo everything, such as firewall rules from a script.
            Step::AwaitContact if self.is_past_deadline(clock) => {
                self.reason += "; rebooted, because switching back did not restore the network";
                self.restart = true;
                self.deadline = Some(Deadline::from_now(clock, self.desired.confirm));
                self.set_step(Step::RebootBack);
            }
            Step::RebootBack if self.is_past_deadline(clock) => {
                self.on_result(Err("the machine did not reboot".into()), machine, clock)
            }
            _ => {}
        }
    }

    /// Records whether the node has been healthy for long enough. An error gives the reason why it is unhealthy.
    pub(super) fn on_health(&mut self, health: Result<bool, String>, machine: &MachineState, clock: &Clock) {
        if self.step != Step::Confirm {
            return;
        }
        match health {
            Ok(true) => self.set_step(Step::Active),
            _ if !self.is_past_deadline(clock) => {}
            Ok(false) => self.roll_back(
                format!(
                    "the node did not stay healthy for {} within {}",
                    self.desired.healthy_for, self.desired.confirm
                ),
                machine,
                clock,
            ),
            Err(reason) => {
                self.roll_back(format!("not confirmed within {}: {reason}", self.desired.confirm), machine, clock)
            }
        }
    }

    /// Records the time of the last contact with a server.
    pub(super) fn on_contact(&mut self, contact: Uptime) {
        match self.step {
            Step::Confirm => self.is_cut_off = contact < self.since,
            Step::AwaitContact if contact >= self.since => self.set_step(Step::RolledBack),
            _ => {}
        }
    }

    /// Abandons this attempt in favour of another system, first rolling back any unconfirmed change. Returns true once the next attempt can
    /// begin.
    pub(super) fn supersede(&mut self, machine: &MachineState, clock: &Clock) -> bool {
        if self.step.is_unconfirmed() {
            self.roll_back("superseded by another system before it was confirmed".into(), machine, clock);
        }
        self.step.is_pre_switch() || self.step.state().is_final()
    }

    /// Resumes an attempt after an agent restart or a reboot.
    pub(super) fn resume(&mut self, machine: &MachineState, clock: &Clock) {
        let restarted = self.boot != clock.boot;
        self.boot.clone_from(&clock.boot);
        if restarted && self.deadline.is_some() {
            self.deadline = Some(Deadline::from_now(clock, self.desired.confirm));
        }
        let runs = |system: &StorePath| machine.running.as_ref() == Some(system);
        let came_back = || {
            let with = machine.running.as_ref().map_or("an unknown system".to_owned(), StorePath::short);
            format!("the machine booted into {with}")
        };
        match self.step {
            Step::Reboot if restarted && runs(&self.desired.path) => self.await_confirmation(clock),
            Step::Confirm if runs(&self.desired.path) && restarted => {
                self.tries += 1;
                self.since = clock.uptime;
                if self.tries >= MAX_TRIES {
                    self.roll_back(
                        format!("the machine rebooted {} times before the system was confirmed", self.tries),
                        machine,
                        clock,
                    );
                }
            }
            Step::Confirm if runs(&self.desired.path) => {}
            Step::Reboot | Step::Confirm if restarted => self.roll_back(came_back(), machine, clock),
            Step::Confirm => {
                self.roll_back("the running system is not the one that was activated".into(), machine, clock)
            }
            Step::AwaitContact | Step::RebootBack if restarted => match &self.before {
                Some(before) if runs(&before.system) => self.set_step(Step::RolledBack),
                _ if self.tries + 1 >= MAX_TRIES => {
                    self.fail(format!("{}; during rollback: {}", self.reason, came_back()))
                }
                _ => {
                    let tries = self.tries + 1;
                    self.set_step(Step::SwitchBack);
                    self.tries = tries;
                }
            },
            Step::SetProfile | Step::Switch if self.tries + 1 >= MAX_TRIES => {
                let reason =
                    format!("the agent was interrupted {} times while {}", self.tries + 1, self.step.description());
                self.roll_back(reason, machine, clock);
            }
            Step::SetProfile | Step::Switch => self.tries += 1,
            _ => {}
        }
    }

    pub(super) fn is_past_deadline(&self, clock: &Clock) -> bool {
        self.deadline.as_ref().is_some_and(|deadline| deadline.remaining(clock) == Millis::default())
    }

    fn await_confirmation(&mut self, clock: &Clock) {
        self.set_step(Step::Confirm);
        self.since = clock.uptime;
    }

    /// Begins to roll back to the previous system, if there is one.
    pub(super) fn roll_back(&mut self, reason: String, machine: &MachineState, clock: &Clock) {
        let Some(before) = &self.before else {
            return self.fail(format!("{reason}; no previous system to roll back to"));
        };
        // If the previous system is already running, no further reboot is needed.
        self.restart &= machine.running.as_ref() != Some(&before.system);
        self.reason = reason;
        self.deadline = Some(Deadline::from_now(clock, self.desired.confirm));
        self.set_step(Step::RestoreProfile);
    }

    fn fail(&mut self, reason: String) {
        self.reason = reason;
        self.set_step(Step::Failed);
    }

    fn set_step(&mut self, step: Step) {
        self.step = step;
        self.tries = 0;
        if matches!(step, Step::Active | Step::RolledBack | Step::Failed) {
            self.deadline = None;
        }
    }
}
