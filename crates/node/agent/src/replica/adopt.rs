use std::time::Duration;

use icefield_agent_core::InitialState;
use icefield_api::Exit;
use icefield_cgroup::OrphanProcesses;
use icefield_plan::ReplicaId;
use icefield_runtime::data::{ReplicaDir, record};
use icefield_runtime::driver::sandbox::RunProgress;
use icefield_runtime::launch::{LaunchSpec, ProcessRecord};
use icefield_runtime::process::{Process, lock_holder, signal_pid};
use icefield_runtime::time::unix_time;
use icefield_spec::Millis;
use rustix::process::{Pid, Signal};

use super::supervisor::{kill_orphans, outcome};
use super::watch::RunWatch;

/// The state in which a previous agent left a replica.
pub(crate) struct Adopted {
    pub(crate) found: InitialState,
    /// The launch spec of the replica's last run, if it is readable.
    pub(crate) spec: Option<LaunchSpec>,
    /// The replica's main process and a handle to await its exit, if it is still running.
    pub(crate) running: Option<(Process, RunWatch)>,
}

/// The time to wait for a just-started supervisor of the previous agent to record its child's PID.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// The time to wait for a killed supervisor to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Adopts the replica whose directory is `dirs`.
///
/// The supervisor's file lock shows whether it is running, because the kernel reports the holder. Missing or corrupt records never make a
/// replica run twice: its supervisor is killed first, along with its process.
pub(crate) async fn adopt(id: &ReplicaId, dirs: &ReplicaDir) -> Adopted {
    let spec = read::<LaunchSpec>(id, &dirs.run());
    let started = tokio::time::Instant::now();
    while let Some(shim) = supervisor(id, dirs) {
        let record = read::<ProcessRecord>(id, &dirs.process());
        if let (Some(spec), Some(record)) = (&spec, record)
            && let Some(adopted) = running(id, dirs, spec, record, shim)
        {
            return adopted;
        }
        if started.elapsed() > RECORD_TIMEOUT || spec.is_none() {
            tracing::warn!(replica = %id, "killing a running replica whose state files are unusable");
            end(id, dirs, shim).await;
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    exited(id, dirs, spec).await
}

fn running(id: &ReplicaId, dirs: &ReplicaDir, spec: &LaunchSpec, record: ProcessRecord, shim: u32) -> Option<Adopted> {
    if record.run != spec.run || !record.process.is_alive() {
        return None;
    }
    let watch = match RunWatch::adopt(shim) {
        Ok(watch) => watch?,
        Err(error) => {
            tracing::warn!(replica = %id, %error, "cannot watch the replica's supervisor process");
            return None;
        }
    };
    // The PID could have been reused since the first check. Check again now that the pidfd is open.
    if supervisor(id, dirs) != Some(shim) {
        return None;
    }
    // A job counts as begun from the start of its supervisor.
    if spec.sandbox.is_some() && !spec.once && !RunProgress::is_ready(dirs) {
        let LaunchSpec { incarnation, stop_grace: grace, drain, restarts, failures, .. } = spec.clone();
        let found = InitialState::Starting { incarnation, grace, drain, restarts, failures };
        return Some(Adopted { found, spec: Some(spec.clone()), running: Some((record.process, watch)) });
    }
    let found = InitialState::Running {
        incarnation: spec.incarnation.clone(),
        grace: spec.stop_grace,
        drain: spec.drain,
        restarts: spec.restarts,
        failures: spec.failures,
        pid: record.process.pid(),
        ran_for: (unix_time() - record.started_at).duration(),
        was_healthy: read::<u64>(id, &dirs.healthy()) == Some(spec.run),
        once: spec.once,
    };
    Some(Adopted { found, spec: Some(spec.clone()), running: Some((record.process, watch)) })
}

async fn exited(id: &ReplicaId, dirs: &ReplicaDir, spec: Option<LaunchSpec>) -> Adopted {
    let record = read::<ProcessRecord>(id, &dirs.process());
    if let (Some(spec), None) = (&spec, &record) {
        // The session of its processes is not known, but they may still write to its volumes.
        OrphanProcesses::new(&spec.groups).kill();
    }
    let found = match (&spec, record) {
        (Some(spec), Some(record)) if record.run == spec.run => {
            let (outcome, exit) = outcome(dirs, spec, &record.process);
            kill_orphans(spec, &record.process).await;
            let exit_reason = format!("{outcome}, while the agent was down");
            if spec.once || record.process.is_from_current_boot() {
                exited_with(spec, exit_reason, exit)
            } else {
                InitialState::Rebooted { incarnation: spec.incarnation.clone(), restarts: spec.restarts, exit_reason }
            }
        }
        // It is unknown whether the process ever started, and a job must not run twice.
        (Some(spec), _) if spec.once => {
            let exit_reason = "exit status unknown: it exited while the agent was down".to_owned();
            exited_with(spec, exit_reason, Exit { code: None, took: Millis::default() })
        }
        _ => InitialState::NoRecord,
    };
    Adopted { found, spec, running: None }
}

fn exited_with(spec: &LaunchSpec, exit_reason: String, exit: Exit) -> InitialState {
    let LaunchSpec { incarnation, restarts, failures, once, .. } = spec.clone();
    InitialState::Exited { incarnation, restarts, failures, exit_reason, exit, once }
}

/// Kills a replica of which only the supervisor is known.
async fn end(id: &ReplicaId, dirs: &ReplicaDir, shim: u32) {
    if let Some(pid) = i32::try_from(shim).ok().and_then(Pid::from_raw) {
        signal_pid(pid, Signal::KILL);
    }
    let started = tokio::time::Instant::now();
    while supervisor(id, dirs) == Some(shim) && started.elapsed() < KILL_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn supervisor(id: &ReplicaId, dirs: &ReplicaDir) -> Option<u32> {
    lock_holder(&dirs.lock()).unwrap_or_else(|error| {
        tracing::warn!(replica = %id, %error, "cannot determine whether the replica is running");
        None
    })
}

fn read<T: serde::de::DeserializeOwned>(id: &ReplicaId, path: &std::path::Path) -> Option<T> {
    record::read(path).unwrap_or_else(|error| {
        tracing::warn!(replica = %id, %error, "ignoring an unreadable state file");
        None
    })
}
