use std::time::Duration;

use icefield_api::Exit;
use icefield_spec::Millis;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::order::UnitOrder;
use super::state::UnitState;
use crate::core::InitialState;
use crate::data::ReplicaHome;
use crate::data::record::{self, Durability};
use crate::driver::NotStarted;
use crate::process::Process;
use crate::replica::{Adopted, RunWatch, pidfd};
use crate::shim::{Outcome, ProcessRecord, RunOrder};
use crate::time::since_1970;

/// The time that units may take to stop after their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for which a starting agent waits until systemd reports the state of units.
const SHOW_TIMEOUT: Duration = Duration::from_secs(2);

/// The first and the longest pause between two queries while units change.
const SOON: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

/// The longest pause between two queries if changes cannot be watched.
const SELDOM: Duration = Duration::from_secs(10);

/// Notices when one of the units that must be active has ended.
pub(crate) struct UnitWatch {
    units: UnitOrder,
    /// The invocation id of the main unit, once it is known.
    invocation: Option<String>,
}

/// Installs and starts the units of a run, and removes the files of the run `before`.
pub(crate) async fn launch(
    home: &ReplicaHome,
    order: &RunOrder,
    units: &UnitOrder,
    before: Option<&UnitOrder>,
) -> Result<(Process, RunWatch), NotStarted> {
    let manager = &units.manager;
    units.install(before).map_err(|error| {
        NotStarted::for_now(format!("cannot put its units into {}: {error}", manager.unit_dir.display()))
    })?;
    manager.reload().await.map_err(NotStarted::for_now)?;
    manager.reset_failed(&units.all()).await;
    if let Err(error) = manager.start(&units.target).await {
        end(order, units).await;
        return Err(NotStarted::for_now(error));
    }
    await_start(home, order, units).await
}

/// Waits until the units of a run have started. This agent or an earlier one has begun to start them.
pub(crate) async fn await_start(
    home: &ReplicaHome,
    order: &RunOrder,
    units: &UnitOrder,
) -> Result<(Process, RunWatch), NotStarted> {
    let started = first_process(order, units).await.and_then(|(process, invocation)| {
        let record = ProcessRecord { run: order.run, process: process.clone(), started_at: since_1970() };
        record::write(&home.process(), &record, Durability::ThisBoot).map_err(NotStarted::for_now)?;
        Ok((process, invocation))
    });
    match started {
        Ok((process, invocation)) => {
            units.on_started();
            Ok((process, RunWatch::Units(UnitWatch::of(units, invocation))))
        }
        Err(error) => {
            end(order, units).await;
            Err(error)
        }
    }
}

/// Waits until all required units are active, or one has failed. The units themselves limit the time for that. Returns the process
/// that represents the replica, and the invocation id of the main unit.
async fn first_process(order: &RunOrder, units: &UnitOrder) -> Result<(Process, Option<String>), NotStarted> {
    let begun = Instant::now();
    loop {
        let states = show(units).await;
        let mut each = units.watched.iter().zip(&states);
        if let Some((name, state)) = each.find(|(_, state)| state.has_ended()) {
            let failed = |message| Err(NotStarted::for_now(message_about(units, name, message)));
            return match state.outcome(order.memory) {
                Outcome::NotStarted { message } => failed(message),
                // The program has already ended. This is reported as its end, and not as a failed start.
                _ if units.is_main(name) && state.last_pid > 0 => Ok((Process::of_ended(state.last_pid), None)),
                outcome => failed(outcome.to_string()),
            };
        }
        if let Some(process) = up(units, &states) {
            return Ok((process, invocation(units, &states)));
        }
        // A slow start costs few queries, and a fast one is noticed quickly.
        let pause = (begun.elapsed() / 10).clamp(SOON.0, SELDOM);
        if timeout(pause, next(&mut ends(&states))).await.is_ok() {
            // systemd needs a moment to notice that end, too.
            sleep(SOON.0).await;
        }
    }
}

/// Returns the process that represents the replica, if all required units are active. They may have no process at all.
fn up(units: &UnitOrder, states: &[UnitState]) -> Option<Process> {
    if !states.iter().all(UnitState::is_up) {
        return None;
    }
    match main(units, states) {
        Some(state) if state.main_pid > 0 => Process::of(state.main_pid).ok(),
        _ => Some(Process::none()),
    }
}

/// Returns the state of the main unit, if there is one.
fn main<'a>(units: &UnitOrder, states: &'a [UnitState]) -> Option<&'a UnitState> {
    units.watched.iter().zip(states).find(|(name, _)| units.is_main(name)).map(|(_, state)| state)
}

/// Returns the invocation id of the main unit, if that is active.
fn invocation(units: &UnitOrder, states: &[UnitState]) -> Option<String> {
    main(units, states).filter(|state| state.is_up()).map(|state| state.invocation.clone())
}

/// Returns the states of the required units. If systemd does not answer, it is asked again until it does.
async fn show(units: &UnitOrder) -> Vec<UnitState> {
    let mut pause = SOON.0;
    loop {
        match units.manager.show(&units.watched()).await {
            Ok(states) => return states,
            Err(error) => tracing::warn!("systemd does not show {}, and is asked again: {error}", units.target),
        }
        sleep(pause).await;
        pause = (pause * 2).min(SELDOM);
    }
}

/// Returns a message about a unit. It begins with the unit's name, unless it is about the main unit.
fn message_about(units: &UnitOrder, name: &str, message: String) -> String {
    if units.is_main(name) { message } else { format!("{name}: {message}") }
}

impl UnitWatch {
    fn of(units: &UnitOrder, invocation: Option<String>) -> Self {
        Self { units: units.clone(), invocation }
    }

    /// Returns when one of the required units has ended, or when somebody else has restarted the main unit.
    pub(crate) async fn ended(&mut self) {
        let mut pause = SOON.0;
        loop {
            let states = show(&self.units).await;
            if states.iter().any(UnitState::has_ended) || self.was_restarted(&states) {
                return;
            }
            let mut ends = ends(&states);
            let changes = states.iter().any(|state| state.active == "deactivating" || state.has_job);
            let all = ends.len() == states.len();
            let patience = match (changes, all) {
                (true, _) => Some(pause),
                (false, true) => None,
                // If a process has just ended, another one follows soon, or the unit ends. A unit without any process may stay like
                // that for ever.
                (false, false) if pause < SOON.1 => Some(pause),
                (false, false) => Some(SELDOM),
            };
            match patience {
                Some(patience) => {
                    let _ = timeout(patience, next(&mut ends)).await;
                }
                None => next(&mut ends).await,
            }
            pause = if all && !changes { SOON.0 } else { (pause * 2).min(SOON.1) };
        }
    }

    /// True if somebody else has restarted the main unit. It does not count if the unit only has another main process.
    fn was_restarted(&mut self, states: &[UnitState]) -> bool {
        let Some(now) = invocation(&self.units, states) else { return false };
        *self.invocation.get_or_insert_with(|| now.clone()) != now
    }
}

/// Returns tasks that end together with the main processes of units. A unit without a process that can be watched has no task.
fn ends(states: &[UnitState]) -> JoinSet<()> {
    let mut ends = JoinSet::new();
    for fd in states.iter().filter_map(|state| pidfd(state.main_pid).ok().flatten()) {
        ends.spawn(async move { drop(fd.readable().await) });
    }
    ends
}

/// Returns when the first of these tasks ends; never if there are none.
async fn next(ends: &mut JoinSet<()>) {
    if ends.join_next().await.is_none() {
        std::future::pending::<()>().await;
    }
}

/// Waits until a run has ended and all of its units have stopped.
pub(crate) async fn await_end(
    home: &ReplicaHome,
    order: &RunOrder,
    units: &UnitOrder,
    watch: &mut RunWatch,
) -> (Outcome, Exit) {
    if let Err(error) = watch.ended().await {
        tracing::error!(replica = %order.replica, %error, "lost sight of its units");
    }
    let outcome = outcome(order, units, &show(units).await);
    end(order, units).await;
    let started = record::read::<ProcessRecord>(&home.process()).ok().flatten().map(|record| record.started_at);
    let took = started.map_or(Millis::default(), |started| since_1970() - started);
    let exit = Exit { code: outcome.code(), took: took.min(Millis::MAX) };
    (outcome, exit)
}

/// Returns how the run ended: how the first failed unit did or, if none has failed, the first that has ended.
fn outcome(order: &RunOrder, units: &UnitOrder, states: &[UnitState]) -> Outcome {
    let ended = || units.watched.iter().zip(states).filter(|(_, state)| state.has_ended());
    let failed = ended().find(|(_, state)| state.active == "failed");
    let Some((name, state)) = failed.or_else(|| ended().next()) else {
        return Outcome::Unknown { message: "it has ended, and runs again: someone else started it".into() };
    };
    let outcome = match state.was_tried {
        true => state.outcome(order.memory),
        // It has run, but systemd forgets the result if somebody stops the target by hand.
        false => Outcome::Unknown { message: "systemd was told to stop it".into() },
    };
    match units.is_main(name) {
        true => outcome,
        false => Outcome::Unknown { message: format!("{name}: {outcome}") },
    }
}

/// Stops all units that are left of a run, and kills those that do not stop.
async fn end(order: &RunOrder, units: &UnitOrder) {
    let all = units.all();
    let patience = order.stop_grace.duration() + STOP_TIMEOUT;
    let begun = Instant::now();
    let mut pause = SOON.0;
    while let Err(error) = units.manager.stop(&all, patience).await {
        tracing::warn!(replica = %order.replica, "{error}; its units are killed");
        units.manager.kill(&all);
        // Units that are already gone cannot be stopped, and need not be.
        let gone = units.manager.show(&all).await.is_ok_and(|states| states.iter().all(UnitState::has_ended));
        if gone || begun.elapsed() > patience {
            break;
        }
        sleep(pause).await;
        pause = (pause * 2).min(SELDOM);
    }
    units.remove_mount_points();
    units.delete_secrets();
}

/// Adopts a replica that runs as units.
pub(crate) async fn adopt(home: &ReplicaHome, order: &RunOrder, units: &UnitOrder) -> Adopted {
    let record = record::read::<ProcessRecord>(&home.process()).ok().flatten();
    let record = record.filter(|record| record.run == order.run);
    let states = timeout(SHOW_TIMEOUT, show(units)).await.ok();
    if let Some(states) = states.as_ref().filter(|states| states.iter().any(UnitState::has_ended)) {
        return ended(order, units, record, states).await;
    }
    let process = match (&states, &record) {
        (Some(states), Some(_)) => up(units, states),
        // It is assumed to run. If that is wrong, its watch notices as soon as systemd answers.
        (None, Some(record)) => {
            tracing::warn!(replica = %order.replica, "assumed to run until systemd answers");
            Some(record.process.clone()).filter(Process::is_alive).or_else(|| Some(Process::none()))
        }
        (_, None) => None,
    };
    let Some(process) = process else {
        let found = InitialState::Starting {
            incarnation: order.incarnation.clone(),
            grace: order.stop_grace,
            drain: order.drain,
            restarts: order.restarts,
            failures: order.failures,
        };
        return Adopted { found, order: Some(order.clone()), running: None };
    };
    let ran_for = record.map_or(Duration::ZERO, |record| (since_1970() - record.started_at).duration());
    let found = InitialState::Running {
        incarnation: order.incarnation.clone(),
        grace: order.stop_grace,
        drain: order.drain,
        restarts: order.restarts,
        failures: order.failures,
        pid: process.pid(),
        ran_for,
        was_healthy: record::read::<u64>(&home.healthy()).ok().flatten() == Some(order.run),
        once: order.once,
    };
    let invocation = states.and_then(|states| invocation(units, &states));
    let watch = RunWatch::Units(UnitWatch::of(units, invocation));
    Adopted { found, order: Some(order.clone()), running: Some((process, watch)) }
}

/// Adopts a replica whose units have ended.
async fn ended(order: &RunOrder, units: &UnitOrder, record: Option<ProcessRecord>, states: &[UnitState]) -> Adopted {
    let how = match &record {
        Some(record) if !record.process.is_of_this_boot() => "the machine was restarted".to_owned(),
        _ => outcome(order, units, states).to_string(),
    };
    end(order, units).await;
    let found = match record {
        Some(_) => InitialState::Ended {
            incarnation: order.incarnation.clone(),
            restarts: order.restarts,
            failures: order.failures,
            how: format!("{how}, while no agent was there"),
            exit: Exit { code: None, took: Millis::default() },
            once: order.once,
        },
        None => InitialState::NoRecord,
    };
    Adopted { found, order: Some(order.clone()), running: None }
}
