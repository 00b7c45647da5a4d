//! The output of replicas for log sinks.
//!
//! A task for each sink reads the log files and sends what is new. The files are its buffer: it keeps no output in memory that the
//! sink has not accepted, only its place in the files. So a sink that is slow or away costs nothing but its own output.
//!
//! - `log_file` finds the files of a replica's log, and tells them apart after rotations.
//! - `progress` is the place in these files that a sink has reached, also on disk.
//! - `reader` takes the next lines of all replicas in turn.
//! - `worker` sends them, and tries again after failures.
//! - `destination` has a file for each protocol.

mod destination;
mod failures;
mod line;
mod log_file;
mod progress;
mod reader;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::Instrument;
use icefield_api::LogSinkFailure;
use icefield_plan::NodeConfig;
use icefield_runtime::data::DataDir;
use icefield_spec::{LogSink, ServiceName};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

pub(crate) use self::destination::NodeContext;
use self::progress::Checkpoint;
use self::reader::Reader;
pub(crate) use self::worker::SinkReport;
use self::worker::{Worker, WorkerConfig};
use crate::agent_loop::AgentEvent;
use crate::replica::Teams;
use crate::secrets::SecretStore;

/// The tasks that send output to log sinks.
pub(crate) struct LogSinks {
    dirs: DataDir,
    context: Arc<NodeContext>,
    events: mpsc::UnboundedSender<AgentEvent>,
    sinks: BTreeMap<ServiceName, RunningSink>,
    /// False until the first plan.
    has_plan: bool,
}

struct RunningSink {
    config: watch::Sender<WorkerConfig>,
    status: LogSinkFailure,
    task: JoinHandle<()>,
}

impl Drop for RunningSink {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl LogSinks {
    /// Creates this without any task. They report to `events`.
    pub(crate) fn new(dirs: DataDir, context: NodeContext, events: mpsc::UnboundedSender<AgentEvent>) -> Self {
        Self { dirs, context: Arc::new(context), events, sinks: BTreeMap::new(), has_plan: false }
    }

    /// Starts, changes and ends tasks as `plan` says. `is_used` is true for a sink that gets the output of a running replica.
    pub(crate) fn update(
        &mut self,
        plan: &NodeConfig,
        secrets: &SecretStore,
        teams: &Teams,
        is_used: impl Fn(&LogSink) -> bool,
    ) {
        if !std::mem::replace(&mut self.has_plan, true) {
            self.resume_others(plan);
        }
        for (name, sink) in &plan.log_sinks {
            let secrets = secrets.values_for_sink(sink);
            let config = WorkerConfig { sink: sink.clone(), secrets, is_draining: false };
            match self.sinks.get(name) {
                Some(running) => set(&running.config, config),
                None => {
                    self.sinks.insert(name.clone(), self.start(name, config));
                }
            }
        }
        // The plan has no sink whose replicas have all left this node, but the end of their output must still be sent.
        let is_removed = |sink: &LogSink| plan.replicas.keys().any(|replica| sink.covers(&replica.service));
        let dirs = &self.dirs;
        let mut draining = BTreeMap::<Option<String>, usize>::new();
        self.sinks.retain(|name, running| {
            if plan.log_sinks.contains_key(name) {
                return true;
            }
            let config = running.config.borrow().clone();
            // Otherwise a tenant could leave any number of sinks behind that never finish.
            let count = draining.entry(teams.of(name)).or_default();
            *count += 1;
            if is_removed(&config.sink) || *count > 2 * LogSink::MAX_PER_NAMESPACE {
                progress::delete(dirs, name);
                return false;
            }
            let is_draining = !is_used(&config.sink);
            set(&running.config, WorkerConfig { is_draining, ..config });
            true
        });
    }

    /// Goes on with the sinks that an earlier agent had and `plan` does not have. Those with secrets cannot go on, because the
    /// servers give a node only the secrets of its plan.
    fn resume_others(&mut self, plan: &NodeConfig) {
        for (name, sink) in progress::others(&self.dirs, plan) {
            if sink.secret_names().is_empty() {
                let config = WorkerConfig { sink, secrets: Ok(BTreeMap::new()), is_draining: false };
                self.sinks.insert(name.clone(), self.start(&name, config));
            } else {
                progress::delete(&self.dirs, &name);
            }
        }
    }

    fn start(&self, name: &ServiceName, config: WorkerConfig) -> RunningSink {
        let progress = Checkpoint::open(&self.dirs, name, &config.sink);
        let (config, configs) = watch::channel(config);
        let worker = Worker {
            name: name.clone(),
            configs,
            reader: Reader::new(self.dirs.clone(), name.clone(), progress),
            context: Arc::clone(&self.context),
            events: self.events.clone(),
        };
        RunningSink { config, status: LogSinkFailure::none(name.clone()), task: tokio::spawn(worker.run().in_current_span()) }
    }

    /// Takes a report of a task, and ends the task if it has sent everything.
    pub(crate) fn on_report(&mut self, SinkReport { status, is_drained }: SinkReport) {
        let Some(running) = self.sinks.get_mut(&status.sink) else { return };
        // A new plan may have changed this meanwhile.
        if is_drained && running.config.borrow().is_draining {
            progress::delete(&self.dirs, &status.sink);
            self.sinks.remove(&status.sink);
        } else {
            running.status = status;
        }
    }

    /// Returns the sinks that do not get everything.
    pub(crate) fn failures(&self) -> Vec<LogSinkFailure> {
        let failures = self.sinks.values().map(|running| &running.status);
        failures.filter(|status| **status != LogSinkFailure::none(status.sink.clone())).cloned().collect()
    }
}

fn set(sender: &watch::Sender<WorkerConfig>, config: WorkerConfig) {
    sender.send_if_modified(|old| {
        let is_changed = *old != config;
        *old = config;
        is_changed
    });
}
