use std::path::Path;
use std::time::{Duration, Instant};

use icefield_cgroup::{Cgroups, OrphanProcesses};
use icefield_plan::ReplicaId;
use icefield_runtime::data::{DataDir, ReplicaDir, private, record};
use icefield_runtime::driver::shut_down_drivers;
use icefield_runtime::launch::{LaunchSpec, ProcessRecord};
use icefield_runtime::process::{Process, RunLock, kill_session, lock_holder, signal_group};
use rustix::process::{Pid, Signal, kill_process};

use crate::AgentError;

/// The time to wait for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Kills every replica of the agent whose directory is `data`, immediately and without SIGTERM. Returns their number when they are gone.
///
/// The agent must be stopped first, or it would restart them. Logs and the replicas' own directories are kept.
///
/// # Errors
/// The directory cannot be read, or killed processes do not exit.
pub fn kill_all(data: &Path) -> Result<usize, AgentError> {
    let directory = |source| AgentError::Directory { directory: data.into(), source };
    let mut left = Vec::new();
    for (id, dirs) in DataDir::new(data).known_replicas().map_err(directory)? {
        left.push(KilledReplica::open(id, dirs));
    }
    let deadline = Instant::now() + KILL_TIMEOUT;
    let mut killed = 0;
    let mut locks = Vec::new();
    for replica in &left {
        killed += usize::from(replica.kill());
    }
    loop {
        left.retain(|replica| match replica.lock_if_gone() {
            Some(lock) => {
                locks.push(lock);
                false
            }
            None => true,
        });
        if left.is_empty() {
            private::clear(&DataDir::new(data));
            shut_down_drivers(&DataDir::new(data));
            return Ok(killed);
        }
        if Instant::now() > deadline {
            return Err(AgentError::Lingering { directory: data.into(), count: left.len() });
        }
        std::thread::sleep(Duration::from_millis(2));
        for replica in &left {
            replica.kill();
        }
    }
}

/// A replica that is being killed.
struct KilledReplica {
    id: ReplicaId,
    dirs: ReplicaDir,
    spec: Option<LaunchSpec>,
}

impl KilledReplica {
    fn open(id: ReplicaId, dirs: ReplicaDir) -> Self {
        let spec = record::read(&dirs.run()).unwrap_or_else(|error| {
            tracing::warn!(replica = %id, %error, "ignoring an unreadable state file");
            None
        });
        Self { id, dirs, spec }
    }

    /// Returns the replica's main process.
    fn process(&self) -> Option<Process> {
        let record: ProcessRecord = record::read_or_warn(&self.dirs.process())?;
        Some(record.process)
    }

    /// Kills the program, its supervisor and everything that belongs to them. Returns true if any of that was running.
    fn kill(&self) -> bool {
        let mut any = false;
        if let Some(process) = self.process() {
            any |= process.is_alive();
            signal_group(&process, Signal::KILL);
        }
        let supervisor =
            lock_holder(&self.dirs.lock()).ok().flatten().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        supervisor.is_some_and(|pid| kill_process(pid, Signal::KILL).is_ok()) || any
    }

    /// Returns the replica's lock once all of its processes are gone. Holding the lock and deleting the launch spec keeps a just-started
    /// supervisor from starting the process.
    fn lock_if_gone(&self) -> Option<RunLock> {
        let lock = RunLock::take(&self.dirs.lock()).ok()??;
        let groups = self.spec.as_ref().map_or(&[] as &[_], |spec| &spec.groups);
        let left = OrphanProcesses::new(groups).kill() + self.process().map_or(0, |process| kill_session(&process));
        if left > 0 {
            return None;
        }
        Cgroups::remove(groups);
        if let Err(error) = record::delete(&self.dirs.run()) {
            tracing::warn!(replica = %self.id, %error, "cannot delete the launch spec of the last run");
        }
        Some(lock)
    }
}
