use std::time::Duration;

use icefield_api::Exit;
use icefield_runtime::StartError;
use icefield_runtime::data::ReplicaDir;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::launch::{LaunchSpec, Outcome, ProcessRecord, SystemdUnits};
use icefield_runtime::process::{Process, pidfd};
use icefield_runtime::systemd::UnitState;
use icefield_runtime::time::unix_time;
use icefield_spec::Millis;
use tokio::time::{Instant, sleep, timeout};

use crate::core::InitialState;
use crate::replica::{Adopted, RunWatch};

/// The time that units may take to stop after their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for `systemctl show` at agent startup.
const SHOW_TIMEOUT: Duration = Duration::from_secs(2);

/// The initial and maximum polling interval while units change state.
const POLL_BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

/// The maximum polling interval if changes cannot be watched.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Detects when a systemd service exits.
pub(crate) struct UnitWatch {
    units: SystemdUnits,
    /// The invocation ID of the main unit, once it is known.
    invocation: Option<String>,
}

/// Installs and starts the units of a run, and removes the files of the run `before`.
pub(crate) async fn launch(
    dirs: &ReplicaDir,
    spec: &LaunchSpec,
    units: &SystemdUnits,
    before: Option<&SystemdUnits>,
) -> Result<(Process, RunWatch), StartError> {
    let manager = &units.manager;
    units.install(before).map_err(|error| {
        StartError::retryable(format!("cannot install unit files in {}: {error}", manager.unit_dir.display()))
    })?;
    manager.reload().await.map_err(StartError::retryable)?;
    manager.reset_failed(&units.all()).await;
    if let Err(error) = manager.start(&units.target).await {
        end(spec, units).await;
        return Err(StartError::retryable(error));
    }
    await_start(dirs, spec, units).await
}

/// Waits until the units of a run have started. This agent or an earlier one has begun to start them.
pub(crate) async fn await_start(
    dirs: &ReplicaDir,
    spec: &LaunchSpec,
    units: &SystemdUnits,
) -> Result<(Process, RunWatch), StartError> {
    let started = await_main_process(spec, units).await.and_then(|(process, invocation)| {
        let record = ProcessRecord { run: spec.run, process: process.clone(), started_at: unix_time() };
        record::write(&dirs.process(), &record, Durability::ThisBoot).map_err(StartError::retryable)?;
        Ok((process, invocation))
    });
    match started {
        Ok((process, invocation)) => {
            // The service has read them.
            units.delete_secrets();
            Ok((process, RunWatch::Units(UnitWatch::of(units, invocation))))
        }
        Err(error) => {
            end(spec, units).await;
            Err(error)
        }
    }
}

/// Waits until the service is active or has failed; systemd limits the time. Returns its main process and its invocation ID.
async fn await_main_process(spec: &LaunchSpec, units: &SystemdUnits) -> Result<(Process, Option<String>), StartError> {
    let begun = Instant::now();
    loop {
        let state = show(units).await;
        if state.has_exited() {
            return match state.outcome(spec.max_memory()) {
                Outcome::NotStarted { message } => Err(StartError::retryable(message)),
                // The process has already exited. Report an exit rather than a failed start.
                _ if state.last_pid > 0 => Ok((Process::from_exited_pid(state.last_pid), None)),
                outcome => Err(StartError::retryable(outcome)),
            };
        }
        if let Some(process) = active_process(&state) {
            return Ok((process, invocation(&state)));
        }
        // A slow start costs few queries, and a fast one is noticed quickly.
        sleep((begun.elapsed() / 10).clamp(POLL_BACKOFF.0, MAX_POLL_INTERVAL)).await;
    }
}

/// Returns the main process of an active service.
fn active_process(state: &UnitState) -> Option<Process> {
    if state.is_up() { Process::of(state.main_pid).ok() } else { None }
}

/// Returns the invocation ID of an active service.
fn invocation(state: &UnitState) -> Option<String> {
    state.is_up().then(|| state.invocation.clone())
}

/// Returns the state of the service, retrying until systemd responds.
async fn show(units: &SystemdUnits) -> UnitState {
    let mut delay = POLL_BACKOFF.0;
    loop {
        match units.manager.show(&[&units.service]).await {
            Ok(mut states) => return states.remove(0),
            Err(error) => tracing::warn!("cannot get the state of {} from systemd; retrying: {error}", units.target),
        }
        sleep(delay).await;
        delay = (delay * 2).min(MAX_POLL_INTERVAL);
    }
}

impl UnitWatch {
    fn of(units: &SystemdUnits, invocation: Option<String>) -> Self {
        Self { units: units.clone(), invocation }
    }

    /// Waits until the service has exited, or until somebody else has restarted it.
    pub(crate) async fn exited(&mut self) {
        let mut delay = POLL_BACKOFF.0;
        loop {
            let state = show(&self.units).await;
            if state.has_exited() || self.was_restarted(&state) {
                return;
            }
            match pidfd(state.main_pid) {
                Ok(Some(process)) if state.is_up() && !state.has_job => drop(process.readable().await),
                _ => {
                    sleep(delay).await;
                    delay = (delay * 2).min(POLL_BACKOFF.1);
                }
            }
        }
    }

    fn was_restarted(&mut self, state: &UnitState) -> bool {
        let Some(now) = invocation(state) else { return false };
        *self.invocation.get_or_insert_with(|| now.clone()) != now
    }
}

/// Waits until a run has exited and all of its units have stopped.
pub(crate) async fn wait_for_exit(
    dirs: &ReplicaDir,
    spec: &LaunchSpec,
    units: &SystemdUnits,
    watch: &mut RunWatch,
) -> (Outcome, Exit) {
    if let Err(error) = watch.exited().await {
        tracing::error!(replica = %spec.replica, %error, "cannot watch the replica's systemd units");
    }
    let outcome = outcome(spec, &show(units).await);
    end(spec, units).await;
    let started = record::read_or_warn::<ProcessRecord>(&dirs.process()).map(|record| record.started_at);
    let took = started.map_or(Millis::default(), |started| unix_time() - started);
    let exit = Exit { code: outcome.code(), took: took.min(Millis::MAX) };
    (outcome, exit)
}

/// Returns the run's termination reason.
fn outcome(spec: &LaunchSpec, state: &UnitState) -> Outcome {
    if !state.has_exited() {
        Outcome::Unknown { message: "restarted outside of Icefield".into() }
    } else if state.start_attempted {
        state.outcome(spec.max_memory())
    } else {
        // It has run, but systemd forgets the result if somebody stops the target by hand.
        Outcome::Unknown { message: "stopped through systemd".into() }
    }
}

/// Stops all units that are left of a run, and kills those that do not stop.
async fn end(spec: &LaunchSpec, units: &SystemdUnits) {
    let all = units.all();
    let time_limit = spec.stop_grace.duration() + STOP_TIMEOUT;
    let begun = Instant::now();
    let mut delay = POLL_BACKOFF.0;
    while let Err(error) = units.manager.stop(&all, time_limit).await {
        tracing::warn!(replica = %spec.replica, "{error}; killing the units");
        units.manager.kill(&all);
        // Units that are already gone cannot be stopped, and need not be.
        let gone = units.manager.show(&all).await.is_ok_and(|states| states.iter().all(UnitState::has_exited));
        if gone || begun.elapsed() > time_limit {
            break;
        }
        sleep(delay).await;
        delay = (delay * 2).min(MAX_POLL_INTERVAL);
    }

    units.delete_secrets();
}

/// Adopts a replica that runs as units.
pub(crate) async fn adopt(dirs: &ReplicaDir, spec: &LaunchSpec, units: &SystemdUnits) -> Adopted {
    let record = record::read_or_warn::<ProcessRecord>(&dirs.process());
    let record = record.filter(|record| record.run == spec.run);
    let state = timeout(SHOW_TIMEOUT, show(units)).await.ok();
    if let Some(state) = state.as_ref().filter(|state| state.has_exited()) {
        return exited(spec, units, record, state).await;
    }
    let process = match (&state, &record) {
        (Some(state), Some(_)) => active_process(state),
        // It is assumed to run. If that is wrong, its watch notices as soon as systemd responds.
        (None, Some(record)) => {
            tracing::warn!(replica = %spec.replica, "assuming that the replica is running until systemd responds");
            Some(record.process.clone()).filter(Process::is_alive).or_else(|| Some(Process::none()))
        }
        (_, None) => None,
    };
    let Some(process) = process else {
        let found = InitialState::Starting {
            incarnation: spec.incarnation.clone(),
            grace: spec.stop_grace,
            drain: spec.drain,
            restarts: spec.restarts,
            failures: spec.failures,
        };
        return Adopted { found, spec: Some(spec.clone()), running: None };
    };
    let ran_for = record.map_or(Duration::ZERO, |record| (unix_time() - record.started_at).duration());
    let found = InitialState::Running {
        incarnation: spec.incarnation.clone(),
        grace: spec.stop_grace,
        drain: spec.drain,
        restarts: spec.restarts,
        failures: spec.failures,
        pid: process.pid(),
        ran_for,
        was_healthy: record::read_or_warn::<u64>(&dirs.healthy()) == Some(spec.run),
        once: spec.once,
    };
    let invocation = state.as_ref().and_then(invocation);
    let watch = RunWatch::Units(UnitWatch::of(units, invocation));
    Adopted { found, spec: Some(spec.clone()), running: Some((process, watch)) }
}

/// Adopts a replica whose units have exited.
async fn exited(spec: &LaunchSpec, units: &SystemdUnits, record: Option<ProcessRecord>, state: &UnitState) -> Adopted {
    let exit_reason = match &record {
        Some(record) if !record.process.is_from_current_boot() => "the machine rebooted".to_owned(),
        _ => outcome(spec, state).to_string(),
    };
    end(spec, units).await;
    let found = match record {
        Some(_) => InitialState::Exited {
            incarnation: spec.incarnation.clone(),
            restarts: spec.restarts,
            failures: spec.failures,
            exit_reason: format!("{exit_reason}, while the agent was down"),
            exit: Exit { code: None, took: Millis::default() },
            once: spec.once,
        },
        None => InitialState::NoRecord,
    };
    Adopted { found, spec: Some(spec.clone()), running: None }
}
