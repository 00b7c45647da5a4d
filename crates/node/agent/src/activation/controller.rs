use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Driver, Line, SystemReport, SystemState};
use icefield_plan::{GenerationNumber, PlannedSystem, ReplicaId};
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::time::Uptime;
use icefield_spec::{Health, Millis, Probe};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::attempt::{Attempt, MachineChange, MachineState};
use super::clock::Clock;
use super::failed_units;
use super::host::{Host, HostError, SystemConfig};
use super::rollback_timer::RollbackTimer;
use super::step::Step;
use crate::driver_checks::DriverResults;
use crate::exchange::Exchange;

/// The time since the last contact with a server after which a node no longer counts as connected.
const CONTACT_TIMEOUT: Millis = Millis::new(10_000);
/// The interval at which a step that waits for the machine or its confirmation is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which an active system is checked for drift.
const DRIFT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a failed action is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The minimum time between two attempts to restore the running system.
const DRIFT_CORRECTION_INTERVAL: Duration = Duration::from_secs(60);

/// The desired system and the replica health that the NixOS activation controller reconciles against.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ActivationInput {
    /// The node's generation.
    pub generation: GenerationNumber,
    /// The desired system of this generation.
    pub desired: Option<PlannedSystem>,
    /// The desired replicas of this generation.
    pub planned: BTreeSet<ReplicaId>,
    /// The replicas that are healthy.
    pub healthy: BTreeSet<ReplicaId>,
    /// The last results of the driver checks; `None` if the agent makes none.
    pub drivers: Option<DriverResults>,
}

/// The controller that activates a node's desired NixOS system.
#[derive(Debug)]
pub struct Activation {
    host: Host,
    record: PathBuf,
    timer: RollbackTimer,
    attempt: Option<Attempt>,
    /// The last persisted state of the attempt.
    saved: Option<Attempt>,
    /// The activation step and retry number that were last executed and have yet to take effect.
    executed: Option<(Step, u32)>,
    /// The time since which the node has been healthy.
    healthy_since: Option<Uptime>,
    /// The progress of the confirmation, or the reason why the node is unhealthy.
    confirmation: String,
    /// The last result of the base's health check, and the time of that check.
    last_check: Option<(Instant, Result<(), NodeProblem>)>,
    /// The time of the last drift correction.
    corrected: Option<Instant>,
    drift: Vec<String>,
    /// The last error from reading or writing the state file.
    problem: Option<String>,
}

impl Activation {
    /// Restores the activation state from the data directory `data`.
    ///
    /// # Errors
    /// The directory cannot be written to.
    pub fn open(config: SystemConfig, data: &Path) -> io::Result<Self> {
        let record = data.join("activation.json");
        let (attempt, problem) = match record::read::<Attempt>(&record) {
            Ok(attempt) => (attempt, None),
            Err(error) => (None, Some(error.to_string())),
        };
        let host = Host::new(config, data)?;
        Ok(Self {
            host,
            record,
            timer: RollbackTimer::new(data),
            // The timer may not match the record, so both are written again.
            saved: None,
            attempt,
            executed: None,
            healthy_since: None,
            confirmation: String::new(),
            last_check: None,
            corrected: None,
            drift: Vec::new(),
            problem,
        })
    }

    /// Sets the exchange through which systems are fetched from other nodes.
    pub(crate) fn with_exchange(mut self, exchange: Option<Arc<Exchange>>) -> Self {
        self.host.exchange = exchange;
        self
    }

    /// Activates the system in `input` whenever that changes, and reports the progress. `contact` is the time of the last contact
    /// with a server. Ends when the sender of `input` is gone.
    pub async fn run(
        mut self,
        mut input: watch::Receiver<ActivationInput>,
        contact: watch::Receiver<Uptime>,
        reports: watch::Sender<SystemReport>,
    ) {
        let has_timed_out = self.await_switch(&reports).await;
        let (machine, clock) = self.observe(&ActivationInput::default());
        if let Some(attempt) = &mut self.attempt {
            if attempt.step.is_unconfirmed() && self.timer.has_expired(attempt) {
                attempt.roll_back("the agent did not restart, so the rollback timer fired".into(), &machine, &clock);
            } else if has_timed_out && attempt.step == Step::Switch {
                attempt.roll_back(
                    format!("the switch did not end within {}", attempt.desired.confirm),
                    &machine,
                    &clock,
                );
            }
            attempt.resume(&machine, &clock);
        }
        loop {
            let now = input.borrow_and_update().clone();
            let (machine, clock) = self.observe(&now);
            self.begin_attempt(&now, &machine, &clock);
            if !self.save() {
                self.report(&machine, &reports);
                sleep(RETRY_DELAY).await;
                continue;
            }
            self.report(&machine, &reports);
            let due = self.attempt.as_ref().and_then(|attempt| Some((attempt.action()?, attempt.step, attempt.tries)));
            match due.filter(|(_, step, tries)| self.executed != Some((*step, *tries))) {
                Some((action, step, _)) => {
                    if !self.execute(action, step, &mut input).await {
                        return;
                    }
                }
                None => {
                    let pause = self.pause();
                    tokio::select! {
                        changed = input.changed() => if changed.is_err() { return },
                        () = sleep(pause) => {}
                    }
                    let now = input.borrow().clone();
                    let last_contact = *contact.borrow();
                    self.advance(&now, last_contact).await;
                }
            }
        }
    }

    /// Waits for a detached switch that a previous agent started, and kills it on timeout. Returns true in that case.
    async fn await_switch(&self, reports: &watch::Sender<SystemReport>) -> bool {
        let (machine, clock) = self.observe(&ActivationInput::default());
        let action_timeout =
            self.attempt.as_ref().map(|attempt| attempt.action_timeout(&clock)).unwrap_or_default().duration();
        let begun = Instant::now();
        let mut has_timed_out = false;
        while self.host.is_switching() {
            self.report(&machine, reports);
            if begun.elapsed() >= action_timeout {
                self.host.kill_switch();
                has_timed_out = true;
            }
            sleep(POLL_INTERVAL).await;
        }
        has_timed_out
    }

    /// Returns the state of the machine, and the time.
    fn observe(&self, input: &ActivationInput) -> (MachineState, Clock) {
        let desired = self.attempt.as_ref().map(|attempt| &attempt.desired.path);
        let failing = input.drivers.iter().flat_map(|drivers| drivers.info.failed_drivers());
        let failing_drivers = failing.map(|(driver, _)| driver.clone()).collect();
        (
            MachineState { healthy: input.healthy.clone(), failing_drivers, ..self.host.state(desired) },
            self.host.clock(),
        )
    }

    /// Begins an attempt for the desired system, once the previous attempt has finished or rolled back.
    fn begin_attempt(&mut self, input: &ActivationInput, machine: &MachineState, clock: &Clock) {
        let Some(desired) = &input.desired else { return };
        if let Some(attempt) = &mut self.attempt {
            if attempt.targets_system(desired) {
                attempt.desired.clone_from(desired);
                return attempt.advance(machine, clock);
            }
            if !attempt.supersede(machine, clock) {
                return;
            }
        }
        let requires_reboot = self.host.state(Some(&desired.path)).requires_reboot;
        let machine = MachineState { requires_reboot, ..machine.clone() };
        let mut attempt = Attempt::begin(desired.clone(), input.generation, &machine, clock);
        attempt.last_failure = self.attempt.as_ref().and_then(Attempt::latest_failure);
        self.attempt = Some(attempt);
        self.executed = None;
        self.healthy_since = None;
        self.drift = Vec::new();
    }

    /// Saves the attempt to disk. Returns false if that fails; nothing else may be done then.
    fn save(&mut self) -> bool {
        if self.attempt == self.saved {
            return true;
        }
        let Some(attempt) = &self.attempt else { return true };
        let saved = record::write(&self.record, attempt, Durability::PowerLoss).map_err(io::Error::other);
        match saved.and_then(|()| self.timer.sync(attempt)) {
            Ok(()) => {
                tracing::info!(system = %attempt.desired.path, step = attempt.step.description(), reason = attempt.reason, "activation");
                self.saved = Some(attempt.clone());
                self.problem = None;
                true
            }
            Err(error) => {
                self.problem = Some(format!("activation is blocked: {error}"));
                false
            }
        }
    }

    /// Executes an activation action on the host. Returns false if the `input` channel has closed.
    #[tracing::instrument(name = "activation", skip_all, fields(step = ?step))]
    async fn execute(
        &mut self,
        change: MachineChange,
        step: Step,
        input: &mut watch::Receiver<ActivationInput>,
    ) -> bool {
        let Some(attempt) = &mut self.attempt else { return true };
        let limit = attempt.action_timeout(&self.host.clock()).duration();
        let result = tokio::select! {
            result = self.host.execute(change, (attempt.desired.requested_at, step), limit) => result,
            // An attempt that has changed nothing yet can be superseded immediately.
            gone = superseded(input, attempt), if step.is_pre_switch() => return !gone,
        };
        let result = result.or_else(|error| without_unrelated_units(error, attempt));
        let failed = result.is_err();
        if let Err(error) = &result {
            tracing::warn!(step = step.description(), error = error.to_string());
        }
        let (machine, clock) = self.observe(&input.borrow().clone());
        if let Some(attempt) = &mut self.attempt {
            attempt.on_result(result.map_err(|error| error.to_string()), &machine, &clock);
            self.executed = if failed { None } else { Some((step, attempt.tries)) };
            self.healthy_since = None;
            self.last_check = None;
            if failed && attempt.step == step {
                sleep(RETRY_DELAY).await;
            }
        }
        true
    }

    fn pause(&self) -> Duration {
        match self.attempt.as_ref().map(|attempt| attempt.step) {
            Some(Step::Confirm | Step::AwaitContact | Step::Reboot | Step::RebootBack) => POLL_INTERVAL,
            _ => DRIFT_CHECK_INTERVAL,
        }
    }

    /// Advances a waiting step, and checks an active system for drift.
    async fn advance(&mut self, input: &ActivationInput, contact: Uptime) {
        let (machine, clock) = self.observe(input);
        let Some(attempt) = &mut self.attempt else { return };
        attempt.on_contact(contact);
        attempt.advance(&machine, &clock);
        match attempt.step {
            Step::Confirm => {
                let since = attempt.since;
                let health = attempt.desired.health.clone();
                let result = match (check_node(attempt, input, contact, &clock), health) {
                    (Ok(()), Some(health)) => self.check_health(&health).await,
                    (result, _) => result,
                };
                let Some(attempt) = &mut self.attempt else { return };
                match result {
                    Ok(()) => {
                        let since = *self.healthy_since.get_or_insert(clock.uptime.max(since));
                        self.confirmation =
                            format!("the node is healthy; must stay so for {}", attempt.desired.healthy_for);
                        let enough = clock.uptime - since >= attempt.desired.healthy_for;
                        attempt.on_health(Ok(enough), &machine, &clock);
                    }
                    Err(reason @ NodeProblem::Driver { is_final: true, .. }) => {
                        attempt.roll_back(reason.to_string(), &machine, &clock);
                    }
                    Err(reason) => {
                        self.healthy_since = None;
                        self.confirmation = reason.to_string();
                        attempt.on_health(Err(reason.to_string()), &machine, &clock);
                    }
                }
            }
            // A system that is no longer desired must not be restored.
            Step::Active if input.desired.as_ref().is_some_and(|desired| attempt.targets_system(desired)) => {
                self.correct_drift(&machine).await;
            }
            _ => {}
        }
    }

    /// Runs the health check of the node's base if it is due, and returns the latest result.
    async fn check_health(&mut self, health: &Health) -> Result<(), NodeProblem> {
        let Probe::Exec { command } = &health.probe else { return Ok(()) };
        if let Some((checked, result)) = &self.last_check
            && checked.elapsed() < health.interval.duration()
        {
            return result.clone();
        }
        let result = match self.host.run(command, health.timeout.duration()).await {
            Ok(_) => Ok(()),
            Err(error) => Err(NodeProblem::Check(error.to_string())),
        };
        self.last_check = Some((Instant::now(), result.clone()));
        result
    }

    /// Checks that the node still runs its system, and switches back to it if not. If somebody has set the profile to another
    /// system, that is only reported.
    async fn correct_drift(&mut self, machine: &MachineState) {
        let Some(attempt) = &self.attempt else { return };
        let path = attempt.desired.path.clone();
        let mut drift = Vec::new();
        match &machine.profile {
            Some(profile) if profile.system == path => {}
            Some(profile) => drift.push(format!("the system profile was manually set to {}", profile.system)),
            None => drift.push("the system profile is missing".to_owned()),
        }
        if drift.is_empty() && machine.running.as_ref() != Some(&path) {
            let running = machine.running.as_ref().map_or("an unknown system".to_owned(), ToString::to_string);
            drift.push(format!("{running} is running instead of the desired system"));
            if self.corrected.is_none_or(|corrected| corrected.elapsed() >= DRIFT_CORRECTION_INTERVAL) {
                self.corrected = Some(Instant::now());
                let limit = attempt.desired.confirm.duration();
                match self
                    .host
                    .execute(MachineChange::Switch(path), (attempt.desired.requested_at, attempt.step), limit)
                    .await
                {
                    Ok(()) => {
                        tracing::warn!("{running} was running instead of the desired system; switched back");
                        drift = vec![format!("{running} was running instead; switched back")];
                    }
                    Err(error) => drift.push(format!("cannot switch back to the desired system: {error}")),
                }
            }
        }
        if machine.requires_reboot {
            drift.push("its kernel or initrd is another one than it has booted; reboot it".to_owned());
        }
        self.drift = drift;
    }

    fn report(&self, machine: &MachineState, reports: &watch::Sender<SystemReport>) {
        let drift = self.drift.iter().map(|drift| drift.as_str().into()).collect();
        let mut new = SystemReport { running: machine.running.clone(), drift, ..SystemReport::default() };
        if let Some(attempt) = &self.attempt {
            new.state = attempt.step.state();
            new.system = Some(attempt.desired.path.clone());
            new.requested_at = attempt.desired.requested_at;
            new.generation = attempt.generation;
            new.last_failure.clone_from(&attempt.last_failure);
            new.message = match new.state {
                SystemState::Confirming => self.confirmation.as_str().into(),
                _ => attempt.reason.as_str().into(),
            };
        }
        if let Some(problem) = &self.problem {
            new.message = problem.as_str().into();
        }
        reports.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
    }
}

/// Returns the error of a change, unless it only reports failed systemd units that the new system did not touch.
fn without_unrelated_units(error: HostError, attempt: &Attempt) -> Result<(), HostError> {
    let HostError::UnitsFailed(mut units) = error else { return Err(error) };
    tracing::warn!(?units, "systemd units failed during the switch");
    if let Some(before) = &attempt.before {
        units.retain(|unit| {
            failed_units::unit_definition_differs(unit, before.system.as_ref(), attempt.desired.path.as_ref())
        });
    }
    if units.is_empty() { Ok(()) } else { Err(HostError::UnitsFailed(units)) }
}

/// Checks that a server is reachable, that the drivers work, and that all previously healthy replicas are healthy again.
fn check_node(attempt: &Attempt, input: &ActivationInput, contact: Uptime, clock: &Clock) -> Result<(), NodeProblem> {
    if contact < attempt.since || clock.uptime - contact > CONTACT_TIMEOUT {
        return Err(NodeProblem::NoServer);
    }
    if let Some(drivers) = &input.drivers {
        if drivers.began < attempt.since {
            return Err(NodeProblem::DriversUntried);
        }
        if let Some((name, cause)) =
            drivers.info.failed_drivers().find(|(name, _)| !attempt.failing_before.contains(name))
        {
            return Err(NodeProblem::Driver { name: name.clone(), cause: cause.clone(), is_final: drivers.is_final });
        }
    }
    let mut planned = attempt.healthy_before.iter().filter(|replica| input.planned.contains(replica));
    match planned.find(|replica| !input.healthy.contains(replica)) {
        Some(replica) => Err(NodeProblem::Replica(replica.clone())),
        None => Ok(()),
    }
}

/// The reason why a node is unhealthy after a change.
#[derive(Debug, Clone, thiserror::Error)]
enum NodeProblem {
    #[error("no server is reachable")]
    NoServer,
    #[error("its drivers are being checked")]
    DriversUntried,
    #[error("the {name} driver fails its check: {cause}")]
    Driver { name: Driver, cause: Line, is_final: bool },
    #[error("{0} is no longer healthy")]
    Replica(ReplicaId),
    /// The health check of the node's base failed.
    #[error("{0}")]
    Check(String),
}

/// Waits until `input` names another system than `attempt`. Returns true if the sender of `input` is gone instead.
async fn superseded(input: &mut watch::Receiver<ActivationInput>, attempt: &Attempt) -> bool {
    let is_same =
        |input: &ActivationInput| input.desired.as_ref().is_none_or(|desired| attempt.targets_system(desired));
    input.wait_for(|input| !is_same(input)).await.is_err()
}
