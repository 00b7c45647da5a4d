use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use icefield_agent_core::Moment;
use icefield_api::Exit;
use icefield_cgroup::OrphanProcesses;
use icefield_plan::ReplicaId;
use icefield_runtime::StartError;
use icefield_runtime::data::ReplicaDir;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::launch::{LaunchSpec, Outcome, StopRequest};
use icefield_runtime::process::{Process, lock_holder, signal_group, signal_number, signal_pid};
use icefield_runtime::shim::extend_deadline;
use icefield_runtime::time::Uptime;
use icefield_spec::Revision;
use rustix::process::{Pid, Signal};

use crate::files::TemplateRevision;
use crate::probe::HostListeners;

/// One execution of a replica, from its start to its exit.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) spec: Arc<LaunchSpec>,
    pub(crate) dirs: ReplicaDir,
    /// The run's process, once it has one.
    pub(crate) process: Option<Process>,
    /// True if the health marker file exists.
    has_health_marker: bool,
    /// The revision of the templates and data that its files were last rendered from, if this agent rendered them.
    pub(crate) template_revision: Option<TemplateRevision>,
    pub(crate) live_secrets: SecretProgress,
    /// The number of kill attempts.
    kill_attempts: u32,
    pub(crate) oom_kills: OomKills,
    /// The units that did not work at the last readiness check, if it is a NixOS container.
    pub(crate) unit_failures: Option<Box<icefield_api::UnitFailures>>,
    pub(crate) startup: Startup,
    pub(crate) host_listeners: Arc<HostListeners>,
}

/// The progress of a container until it listens on a port. Before that, it may be migrating its data, and must not be given up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Startup {
    #[default]
    Unknown,
    /// It has listened on no port since this time.
    Silent(Moment),
    Over,
}

impl Startup {
    /// The longest time that a rollout's deadline is put off.
    const LIMIT: Duration = Duration::from_secs(300);

    /// Returns the state after a readiness check.
    pub(crate) fn after_check(self, has_passed: bool, has_no_listener: bool, now: Moment) -> Self {
        match self {
            Self::Unknown if has_no_listener => Self::Silent(now),
            Self::Unknown if !has_passed => self,
            Self::Silent(since) if has_no_listener && now.saturating_sub(since) < Self::LIMIT => self,
            _ => Self::Over,
        }
    }
}

/// The progress of the versions of live secrets, each as in [`TemplateRevision::secret_versions`].
#[derive(Debug)]
pub(crate) struct SecretProgress {
    /// Those that were in the files when the last readiness check ended, and so before the next one began.
    offered: Option<Revision>,
    /// Those with which a whole readiness check has passed.
    pub(crate) accepted: Option<Revision>,
}

/// OOM kills of individual processes in a run that kept running.
#[derive(Debug, Default)]
pub(crate) struct OomKills {
    /// The cgroups to poll for OOM kills.
    pub(crate) groups: Vec<PathBuf>,
    pub(crate) count: u32,
    /// The status message for the last OOM kill.
    pub(crate) message: Option<String>,
}

/// A lifecycle event of a replica's process: started, failed to start, or exited.
#[derive(Debug)]
pub(crate) enum RunEvent {
    Started(Process),
    NotStarted(StartError),
    Exited(Outcome, Exit),
}

/// A run event, tagged with its run ID.
#[derive(Debug)]
pub(crate) struct TaggedRunEvent {
    pub(crate) id: ReplicaId,
    pub(crate) run: u64,
    pub(crate) event: RunEvent,
}

impl Run {
    /// Records the files with which its process starts. It reads them before it becomes healthy.
    pub(crate) fn start_with(&mut self, templates: Option<TemplateRevision>) {
        self.template_revision = templates;
        self.live_secrets = SecretProgress { offered: self.rendered_secrets(), accepted: self.rendered_secrets() };
    }

    /// Returns the versions of live secrets that are in its files.
    pub(crate) fn rendered_secrets(&self) -> Option<Revision> {
        self.template_revision?.secret_versions
    }

    /// Records the end of a readiness check.
    pub(crate) fn on_readiness_check(&mut self, has_passed: bool) {
        if has_passed {
            self.live_secrets.accepted = self.live_secrets.offered;
        }
        self.live_secrets.offered = self.rendered_secrets();
    }

    pub(crate) fn new(spec: Arc<LaunchSpec>, dirs: ReplicaDir) -> Self {
        let oom_kills = OomKills { groups: Vec::new(), count: 0, message: None };
        Self {
            spec,
            dirs,
            process: None,
            has_health_marker: false,
            template_revision: None,
            live_secrets: SecretProgress { offered: None, accepted: None },
            kill_attempts: 0,
            oom_kills,
            unit_failures: None,
            host_listeners: Arc::new(HostListeners::new()),
            startup: Startup::Unknown,
        }
    }

    /// Records that a previous agent has started the process. `healthy` is true if that agent has marked the replica as healthy.
    pub(crate) fn adopt(&mut self, process: Process, healthy: bool) {
        self.process = Some(process);
        self.has_health_marker = healthy;
    }

    /// Stops the process gracefully, through its supervisor.
    pub(crate) fn terminate(&self) {
        let request = StopRequest { run: self.spec.run, kill_at: Uptime::now() + self.spec.stop_grace };
        if let Err(error) = record::write(&self.dirs.stop(), &request, Durability::ThisBoot) {
            // The stop request cannot be written, for example on a full disk. The process must still get its grace period.
            tracing::warn!(replica = %self.spec.replica, %error, "cannot write the stop request; signalling only the main process group");
            if let Some(process) = &self.process {
                signal_group(process, signal_number(self.spec.stop.signal));
                signal_group(process, Signal::CONT);
            }
            return;
        }
        self.signal_supervisor(Signal::TERM);
    }

    fn signal_supervisor(&self, signal: Signal) {
        let shim = lock_holder(&self.dirs.lock()).ok().flatten();
        if let Some(pid) = shim.and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) {
            signal_pid(pid, signal);
        }
    }

    /// Kills the program. From the second call on, it also kills the supervisor and everything in the run's cgroups.
    pub(crate) fn kill(&mut self) {
        if let Some(process) = &self.process {
            signal_group(process, Signal::KILL);
        }
        if self.kill_attempts > 0 {
            OrphanProcesses::new(&self.spec.groups).kill();
            self.signal_supervisor(Signal::KILL);
        }
        self.kill_attempts += 1;
    }

    /// Extends a singleton's fencing deadline to `until`.
    pub(crate) fn extend_deadline(&self, until: Uptime) {
        if self.spec.fence.is_some()
            && let Err(error) = extend_deadline(&self.dirs.fence(), until)
        {
            tracing::warn!(replica = %self.spec.replica, %error, "cannot extend the singleton's lease, so it will be fenced");
        }
    }

    /// Creates or deletes the file that tells the next agent that the replica was healthy.
    pub(crate) fn mark_health(&mut self, healthy: bool) {
        if self.has_health_marker == healthy {
            return;
        }
        self.has_health_marker = healthy;
        let path = self.dirs.healthy();
        let done =
            if healthy { record::write(&path, &self.spec.run, Durability::ThisBoot) } else { record::delete(&path) };
        if let Err(error) = done {
            tracing::warn!(replica = %self.spec.replica, %error, "cannot record the replica's health");
        }
    }
}
