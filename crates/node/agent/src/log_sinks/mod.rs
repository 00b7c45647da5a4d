//! Ships the logs of replicas to log sinks.
//!
//! One worker per sink tails the log files. The files are its buffer: it keeps only its position in them, and no unacknowledged output in
//! memory. So a slow or unreachable sink affects nothing but its own delivery.
//!
//! - `log_file` finds a replica's log files, and identifies them across rotations.
//! - `progress` is a sink's persistent checkpoint in these files.
//! - `reader` reads the next lines of all replicas, round-robin.
//! - `worker` sends them, and retries with backoff.
//! - `destination` has one module per protocol.

mod destination;
mod failures;
mod line;
mod log_file;
mod progress;
mod reader;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::LogSinkFailure;
use icefield_plan::NodeConfig;
use icefield_runtime::accounts::Accounts;
use icefield_runtime::data::DataDir;
use icefield_spec::{LogSink, Name, ServiceName};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::Instrument;

pub(crate) use self::destination::NodeContext;
use self::progress::Checkpoint;
use self::reader::Reader;
pub(crate) use self::worker::SinkReport;
use self::worker::{Worker, WorkerConfig};
use crate::outbox::Outbox;
use crate::replica::Teams;
use crate::secrets::SecretStore;

/// The tasks that send output to log sinks.
pub(crate) struct LogSinks {
    dirs: DataDir,
    context: Arc<NodeContext>,
    events: Outbox<SinkReport>,
    sinks: BTreeMap<ServiceName, RunningSink>,
    /// False until the first node config.
    has_node_config: bool,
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
    /// Creates an empty set of workers that report to `events`.
    pub(crate) fn new(dirs: DataDir, context: NodeContext, events: Outbox<SinkReport>) -> Self {
        Self { dirs, context: Arc::new(context), events, sinks: BTreeMap::new(), has_node_config: false }
    }

    /// Starts, reconfigures and stops workers to match the node config. `is_used` is true for a sink that covers a running replica.
    pub(crate) fn update(
        &mut self,
        node_config: &NodeConfig,
        secrets: &SecretStore,
        (teams, accounts): (&Teams, &Accounts),
        is_used: impl Fn(&LogSink) -> bool,
    ) {
        if !std::mem::replace(&mut self.has_node_config, true) {
            self.resume_draining(node_config, accounts);
        }
        for (name, sink) in &node_config.log_sinks {
            let secrets = secrets.values_for_sink(sink);
            let config =
                WorkerConfig { sink: sink.clone(), secrets, user: user_of(sink, accounts), is_draining: false };
            match self.sinks.get(name) {
                Some(running) => set(&running.config, config),
                None => {
                    self.sinks.insert(name.clone(), self.start(name, config));
                }
            }
        }
        // The node config drops a sink once all of its replicas have left this node, but their remaining output must still be flushed.
        let is_removed = |sink: &LogSink| node_config.replicas.keys().any(|replica| sink.covers(&replica.service));
        let dirs = &self.dirs;
        let mut draining = BTreeMap::<Option<String>, usize>::new();
        self.sinks.retain(|name, running| {
            if node_config.log_sinks.contains_key(name) {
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

    /// Resumes draining the sinks of a previous agent that are no longer in the node config. Those with secrets cannot be resumed, because
    /// a node only gets the secrets of its current config.
    fn resume_draining(&mut self, node_config: &NodeConfig, accounts: &Accounts) {
        for (name, sink) in progress::removed_sinks(&self.dirs, node_config) {
            if sink.secret_names().is_empty() {
                let config = WorkerConfig {
                    user: user_of(&sink, accounts),
                    sink,
                    secrets: Ok(BTreeMap::new()),
                    is_draining: false,
                };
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
        RunningSink {
            config,
            status: LogSinkFailure::none(name.clone()),
            task: tokio::spawn(worker.run().in_current_span()),
        }
    }

    /// Handles a worker's report, and stops the worker once it has drained.
    pub(crate) fn on_report(&mut self, SinkReport { status, is_drained }: SinkReport) {
        let Some(running) = self.sinks.get_mut(&status.sink) else { return };
        // A new node config may have changed this meanwhile.
        if is_drained && running.config.borrow().is_draining {
            progress::delete(&self.dirs, &status.sink);
            self.sinks.remove(&status.sink);
        } else {
            running.status = status;
        }
    }

    /// Returns the namespaces of the running sinks.
    pub(crate) fn namespaces(&self) -> Vec<Name> {
        self.sinks.values().filter_map(|running| running.config.borrow().sink.namespace.clone()).collect()
    }

    /// Returns the status of the sinks that are failing or losing lines.
    pub(crate) fn failures(&self) -> Vec<LogSinkFailure> {
        let failures = self.sinks.values().map(|running| &running.status);
        failures.filter(|status| **status != LogSinkFailure::none(status.sink.clone())).cloned().collect()
    }
}

fn user_of(sink: &LogSink, accounts: &Accounts) -> Option<u32> {
    accounts.requests_user(sink.namespace.as_ref()?)
}

fn set(sender: &watch::Sender<WorkerConfig>, config: WorkerConfig) {
    sender.send_if_modified(|old| {
        let is_changed = *old != config;
        *old = config;
        is_changed
    });
}
