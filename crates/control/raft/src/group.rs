use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use icefield_api::{ClusterVersion, FullDisk, LogIndex, ServerHealth, StateVersion};
use icefield_cluster::state::Proposal;
use icefield_cluster::{Applied, Command, State};
use icefield_spec::Nanos;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::directory::{DirectoryMetadata, is_used};
use super::directory_error::DirectoryError;
use super::disk::Disk;
use super::leader::{Leader, watch_leader};
use super::leader_contact::LeaderContact;
use super::log::LogStore;
use super::members::Addresses;
use super::network::Network;
use super::propose::{ProposeError, Proposer};
use super::rpc::{self, Rpc, RpcError};
use super::snapshot::SnapshotFile;
use super::start::{Start, form};
use super::step_down::{Probes, StepDown, send_probes};
use super::timings::Timings;
use super::transport::Transport;
use super::types::{Raft, since_quorum_ack};
use super::voters;
use crate::blocking::blocking;
use crate::disk_space::{self, DiskFull};
use crate::read_barrier::ReadBarrier;
use crate::state_machine::{self, Machine};

/// A server's configuration as a member of a Raft group.
#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// This server's name.
    pub name: String,
    /// The bootstrap mode, used if the server is not in a group yet.
    pub start: Start,
    /// The disk for the log and the snapshot.
    pub disk: Arc<dyn Disk>,
    /// The transport for messages to other servers.
    pub transport: Arc<dyn Transport>,
    /// The intervals, timeouts and snapshot limits.
    pub timings: Timings,
}

/// An error from starting a server's Raft group.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The server's directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The server is not one of the initial members.
    #[error("server {name:?} is not among the initial members ({}); add it to the list", members.join(", "))]
    NotMember {
        /// The server's name.
        name: String,
        /// The names of the initial members.
        members: Vec<String>,
    },
    /// The timings contradict each other.
    #[error("invalid Raft timings: {0}")]
    Timings(String),
    /// The log cannot be used.
    #[error("cannot resume the Raft log in {path}: {reason}")]
    Log {
        /// The server's data directory.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
}

/// This server's handle to the Raft group that replicates the state.
pub struct Group {
    pub(super) raft: Raft,
    log: Mutex<Option<LogStore>>,
    shared: state_machine::Shared,
    proposer: Proposer,
    read_barrier: ReadBarrier,
    name: String,
    label: DirectoryMetadata,
    pub(super) addresses: Arc<Addresses>,
    pub(super) transport: Arc<dyn Transport>,
    contact: Arc<LeaderContact>,
    pub(super) probes: Arc<Probes>,
    leader: watch::Receiver<Leader>,
    /// The log index of the last membership change.
    members: watch::Receiver<LogIndex>,
    failure: watch::Receiver<Option<String>>,
    full: watch::Receiver<Option<DiskFull>>,
    /// True while this server is stepping down.
    pub(super) stepping_down: watch::Receiver<bool>,
    /// True once this server has been notified of its removal.
    left: watch::Sender<bool>,
    /// The error bound of the timestamps in this server's commands.
    clock_error: watch::Sender<Option<Nanos>>,
    tasks: Mutex<JoinSet<()>>,
}

impl Group {
    /// The maximum size of a plain heartbeat, in bytes. A larger message contains data that must be written.
    const MAX_HEARTBEAT_BYTES: usize = 512;

    /// Opens the data directory and starts Raft.
    ///
    /// The first start bootstraps the group. This is idempotent, because all initial members have the same member list. After a restart,
    /// the server resumes from its log.
    pub async fn start(config: GroupConfig) -> Result<Self, GroupError> {
        let GroupConfig { name, start, disk, transport, timings } = config;
        let addresses = Arc::new(founder_addresses(&name, &start, &*disk)?);
        let unusable = |reason: String| GroupError::Log { path: disk.path(""), reason };
        let (label, machine) = open(Arc::clone(&disk), name.clone(), start.clone()).await?;
        let log = LogStore::open(Arc::clone(&disk)).await?;
        let shared = machine.shared();

        let raft_config = timings.raft_config().map_err(|error| GroupError::Timings(error.to_string()))?;
        let fresh = log.is_fresh().await.map_err(|error| unusable(error.to_string()))?;
        let contact = Arc::new(LeaderContact::new(timings));
        let group = label.group.as_str().into();
        let (steps_down, stepping_down) = watch::channel(false);
        let network = Network {
            transport: Arc::clone(&transport),
            group,
            addresses: Arc::clone(&addresses),
            contact: Arc::clone(&contact),
            stepping_down: stepping_down.clone(),
            heartbeat: timings.heartbeat,
        };
        let raft = Raft::new(label.number, Arc::new(raft_config), network.clone(), log.clone(), machine).await;
        let raft = raft.map_err(|error| unusable(error.to_string()))?;

        let mut tasks = JoinSet::new();
        let (proposer, propose) = Proposer::new(raft.clone(), shared.clone());
        tasks.spawn(propose);
        let (read_barrier, confirm) = ReadBarrier::new(raft.clone(), shared.clone());
        tasks.spawn(confirm);
        let (leader_sender, leader) = watch::channel(Leader::Unknown);
        let (members_sender, members) = watch::channel(LogIndex::default());
        let watching = watch_leader(
            raft.clone(),
            Arc::clone(&addresses),
            contact.watch_unreachable(),
            leader_sender,
            members_sender,
        );
        tasks.spawn(watching);
        tasks.spawn(Arc::clone(&contact).run());
        tasks.spawn(snapshot_by_size(raft.clone(), shared.bytes(), timings.snapshot_bytes));
        let (failure_sender, failure) = watch::channel(None);
        tasks.spawn(watch_failure(raft.clone(), failure_sender));
        tasks.spawn(voters::promote(raft.clone(), shared.clone(), timings.heartbeat));
        let (full_sender, full) = watch::channel(None);
        tasks.spawn(disk_space::watch(name.clone(), Arc::clone(&disk), full_sender));
        let probes = Arc::<Probes>::default();
        tasks.spawn(send_probes(label.number, network, leader.clone()));
        let flushed = log.flushed();
        let step_down = StepDown {
            raft: raft.clone(),
            flushed,
            probes: Arc::clone(&probes),
            full: full.clone(),
            stepping_down: steps_down,
        };
        tasks.spawn(step_down.run());
        if fresh && let Start::Form(founders) = start {
            tasks.spawn(form(raft.clone(), founders, label.number, timings));
        }
        Ok(Self {
            raft,
            log: Mutex::new(Some(log)),
            shared,
            proposer,
            read_barrier,
            name,
            label,
            addresses,
            transport,
            contact,
            probes,
            leader,
            members,
            failure,
            full,
            clock_error: watch::Sender::new(None),
            stepping_down,
            left: watch::Sender::new(false),
            tasks: Mutex::new(tasks),
        })
    }

    /// Returns the URLs of the servers that this one has asked to join, also after a restart. Empty if it is an initial member.
    pub fn join_urls(&self) -> &[String] {
        &self.label.join_urls
    }

    /// Returns this server's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns this server's Raft ID.
    pub(super) fn number(&self) -> u64 {
        self.label.number
    }

    /// Returns the name by which the servers identify their group in messages.
    pub fn group_name(&self) -> &str {
        &self.label.group
    }

    /// Subscribes to leader changes.
    pub fn leader(&self) -> watch::Receiver<Leader> {
        self.leader.clone()
    }

    /// Subscribes to the log index of the latest known membership change, committed or not.
    pub fn members(&self) -> watch::Receiver<LogIndex> {
        self.members.clone()
    }

    /// Returns true if this server has applied all membership changes up to log index `change`.
    pub fn has_applied(&self, change: LogIndex) -> bool {
        self.raft.metrics().borrow_watched().last_applied.is_some_and(|last| last.index >= change.get())
    }

    /// Returns this server's term, and the numbers of log entries that it has stored and applied.
    pub fn progress(&self) -> [u64; 3] {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        [metrics.current_term, metrics.last_log_index.unwrap_or(0), metrics.last_applied.map_or(0, |last| last.index)]
    }

    /// Returns details about this server's disk if it is nearly full.
    pub fn full(&self) -> Option<DiskFull> {
        self.full.borrow().clone()
    }

    /// Returns the state as this server knows it, which may be out of date.
    pub async fn state(&self) -> Arc<State> {
        self.shared.get().await
    }

    /// Returns the state with everything committed before the call. Only the leader can do this.
    pub async fn current_state(&self) -> Result<Arc<State>, ProposeError> {
        if *self.stepping_down.borrow() {
            return Err(ProposeError::NotLeader);
        }
        self.read_barrier.confirm().await?;
        Ok(self.shared.get().await)
    }

    /// Subscribes to changes of the state version.
    pub fn changes(&self) -> watch::Receiver<StateVersion> {
        self.shared.changes()
    }

    /// Replicates a command and returns when this server has applied it. Only the leader can do this. A command that needs a
    /// newer cluster version is rejected without entering the log.
    pub async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.check_space()?;
        if let Err(refusal) = self.state().await.check_required_version(&command) {
            return Ok(Applied::Rejected(refusal));
        }
        self.proposer.propose(&self.with_clock_error(command.into())).await
    }

    /// Proposes a client's command, but rejects it if the queue is full.
    pub async fn try_propose(&self, proposal: Proposal) -> Result<Applied, ProposeError> {
        self.check_space()?;
        if let Err(refusal) = self.state().await.check_required_version(&proposal.command) {
            return Ok(Applied::Rejected(refusal));
        }
        self.proposer.try_propose(&self.with_clock_error(proposal)).await
    }

    /// Sets the error bound of the timestamps in this server's commands; `None` if it is unbounded.
    pub fn set_clock_error(&self, error: Option<Nanos>) {
        self.clock_error.send_replace(error);
    }

    fn with_clock_error(&self, proposal: Proposal) -> Proposal {
        Proposal { clock_error: *self.clock_error.borrow(), ..proposal }
    }

    fn check_space(&self) -> Result<(), DiskFull> {
        self.full.borrow().clone().map_or(Ok(()), Err)
    }

    /// Returns the time since a quorum last acknowledged this server as their leader, or `None` if it is not the leader.
    pub fn since_quorum_ack(&self) -> Option<Duration> {
        since_quorum_ack(&self.raft)
    }

    /// Returns true if a message for this group and server is meant for this server.
    pub fn is_addressed_here(&self, group: &str, to: &str) -> bool {
        group == self.label.group && to == self.name
    }

    /// Handles an RPC from another member. `group` and `to` identify its intended recipient.
    pub async fn handle_rpc(&self, rpc: Rpc, group: &str, to: &str, body: Bytes) -> Result<Vec<u8>, RpcError> {
        if !self.is_addressed_here(group, to) {
            return Err(RpcError::Misdirected);
        }
        if matches!(rpc, Rpc::Append | Rpc::Snapshot) && body.len() > Self::MAX_HEARTBEAT_BYTES {
            self.check_space()?;
        }
        match rpc {
            Rpc::Alive => return self.handle_alive(&body),
            Rpc::Removed => self.leave(),
            Rpc::Append | Rpc::PreVote | Rpc::Vote | Rpc::TransferLeader | Rpc::Snapshot => {}
        }
        rpc::handle_rpc(&self.raft, &self.contact, rpc, body).await
    }

    /// Waits until Raft or the log has failed, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.clone();
        match failure.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "shutting down".into(),
        }
    }

    /// Records that this server is no longer a member of the group.
    pub fn leave(&self) {
        self.left.send_replace(true);
    }

    /// Waits until this server is notified of its removal.
    pub async fn removed(&self) {
        // This cannot fail, because `self` owns the sender.
        drop(self.left.subscribe().wait_for(|left| *left).await);
    }

    /// Shuts Raft down. When this returns, another server process may use the directory.
    pub async fn shutdown(&self) {
        const TIMEOUT: Duration = Duration::from_secs(3);
        let tasks = std::mem::take(&mut *self.tasks.lock());
        let log = self.log.lock().take();
        { tasks }.shutdown().await;
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
        if let Some(log) = log
            && tokio::time::timeout(TIMEOUT, log.close()).await.is_err()
        {
            tracing::warn!("the Raft log is still in use");
        }
    }

    /// Returns this server's health report.
    pub(super) fn presence(&self) -> ServerHealth {
        let disk = self.full().map(|full| FullDisk::new(full.free, &full.path));
        ServerHealth { supports: ClusterVersion::of_this_machine(), disk }
    }

    /// Handles another server's health probe.
    pub(super) fn handle_alive(&self, request: &Bytes) -> Result<Vec<u8>, RpcError> {
        self.probes.receive(request);
        serde_json::to_vec(&self.presence()).map_err(|error| RpcError::Stopped(error.to_string()))
    }
}

/// Returns the URLs of the founders that override those in the membership. Fails if server `name` forms a group without itself.
fn founder_addresses(name: &str, start: &Start, disk: &dyn Disk) -> Result<Addresses, GroupError> {
    let Start::Form(founders) = start else { return Ok(Addresses::default()) };
    if founders.number(name).is_none() {
        return Err(GroupError::NotMember { name: name.to_owned(), members: founders.names() });
    }
    // In a new directory, the membership gets the founders' URLs anyway, and is updated when a server moves.
    Ok(if is_used(disk) { founders.addresses() } else { Addresses::default() })
}

/// Reads the directory metadata and the snapshot of server `name`.
async fn open(disk: Arc<dyn Disk>, name: String, start: Start) -> Result<(DirectoryMetadata, Machine), GroupError> {
    let path = disk.path("");
    let read = move || Ok((DirectoryMetadata::open(&*disk, &name, &start)?, Machine::open(SnapshotFile::new(disk))?));
    blocking(read).await.map_err(|error| GroupError::Log { path, reason: error.to_string() })?
}

/// Publishes the error if Raft fails, for example because its log cannot be written.
async fn watch_failure(raft: Raft, failure: watch::Sender<Option<String>>) {
    let stopped = raft.metrics().wait_until(|metrics| metrics.running_state.is_err()).await;
    let error = stopped.ok().and_then(|metrics| metrics.running_state.err());
    failure.send_replace(Some(error.map_or_else(|| "shutting down".into(), |error| error.to_string())));
}

/// Triggers a snapshot after each `every` bytes of applied commands. Raft's own policy counts entries, which does not bound the log size.
async fn snapshot_by_size(raft: Raft, mut applied: watch::Receiver<u64>, every: u64) {
    let mut last = 0;
    while let Ok(now) = applied.wait_for(|applied| applied - last >= every.max(1)).await.map(|now| *now) {
        last = now;
        if let Err(error) = raft.trigger().snapshot().await {
            tracing::debug!(%error, "cannot trigger a Raft snapshot");
            return;
        }
    }
}
