use std::path::Path;
use std::time::{Duration, Instant};

use icefield_cgroup::{Cgroups, OrphanProcesses};
use icefield_plan::ReplicaId;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::data::{DataDir, ReplicaDir, private};
use icefield_runtime::driver::shut_down_drivers;
use icefield_runtime::launch::{ExitRecord, LaunchSpec, Outcome, ProcessRecord};
use icefield_runtime::process::{Process, RunLock, kill_session, lock_holder, signal_group};
use icefield_runtime::time::unix_time;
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
pub(super) struct KilledReplica {
    pub(super) id: ReplicaId,
    dirs: ReplicaDir,
    pub(super) spec: Option<LaunchSpec>,
}

impl KilledReplica {
    pub(super) fn open(id: ReplicaId, dirs: ReplicaDir) -> Self {
        let spec = record::read(&dirs.run()).unwrap_or_else(|error| {
            tracing::warn!(replica = %id, %error, "ignoring an unreadable state file");
            None
        });
        Self { id, dirs, spec }
    }

    /// Returns the replica's main process.
    pub(super) fn process(&self) -> Option<Process> {
        let record: ProcessRecord = record::read_or_warn(&self.dirs.process())?;
        Some(record.process)
    }

    /// Returns the PID of the replica's supervisor, if one is running.
    pub(super) fn supervisor(&self) -> Option<u32> {
        lock_holder(&self.dirs.lock()).ok().flatten()
    }

    /// Like [`Self::kill`], but records as the exit reason that the replica hijacked a port of `owner`.
    pub(super) fn kill_for_port(&self, port: u16, owner: String) {
        let Some(spec) = &self.spec else {
            self.kill();
            return;
        };
        let end = ExitRecord { run: spec.run, outcome: Outcome::TookPort { port, owner }, at: unix_time() };
        if let Err(error) = record::write(&self.dirs.exit(), &end, Durability::ThisBoot) {
            tracing::warn!(replica = %self.id, %error, "cannot record the exit reason");
        }
        // Kill the supervisor first, so that it cannot overwrite the exit reason.
        self.kill_supervisor();
        self.kill();
    }

    fn kill_supervisor(&self) -> bool {
        let pid = self.supervisor().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        pid.is_some_and(|pid| kill_process(pid, Signal::KILL).is_ok())
    }

    /// Kills the program, its supervisor and everything that belongs to them. Returns true if any of that was running.
    fn kill(&self) -> bool {
        let mut any = false;
        if let Some(units) = self.spec.as_ref().and_then(|spec| spec.units.as_ref()) {
            any |= self.process().is_some_and(|process| process.is_alive());
            units.force_stop();
        }
        if let Some(process) = self.process() {
            any |= process.is_alive();
            signal_group(&process, Signal::KILL);
        }
        self.kill_supervisor() || any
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
