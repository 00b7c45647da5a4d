use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use icefield_api::StateVersion;
use icefield_cluster::{Applied, State};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::{RwLock, watch};

use super::directory_error::DirectoryError;
use super::snapshot::{self, Position, SnapshotFile};
use super::types::{Entry, LogId, Membership, Snapshot, SnapshotMeta, TypeConfig};
use crate::blocking::blocking;

/// The state as readers see it.
///
/// It is copy-on-write: while a reader holds the state, the next change goes to a copy. So neither blocks the other for longer than one
/// change or one copy.
#[derive(Debug, Clone)]
pub(super) struct Shared {
    state: Arc<RwLock<Arc<State>>>,
    changes: watch::Sender<StateVersion>,
    /// The number of bytes of commands that were applied since the start.
    bytes: watch::Sender<u64>,
}

impl Shared {
    fn new(state: State) -> Self {
        let changes = watch::Sender::new(state.version);
        Self { state: Arc::new(RwLock::new(Arc::new(state))), changes, bytes: watch::Sender::new(0) }
    }

    /// Returns the current state.
    pub(super) async fn get(&self) -> Arc<State> {
        Arc::clone(&*self.state.read().await)
    }

    /// Returns the minimum interval between replication rounds under sustained load: one microsecond per machine in a large fleet. Each
    /// round has a high fixed cost there, and thousands of agents would trigger them back to back.
    pub(super) async fn pause(&self) -> Duration {
        let state = self.get().await;
        let machines = state.nodes.len().max(state.trust.enrolled.len());
        Duration::from_micros(if machines > Machine::MAX_INLINE_NODES { machines.min(50_000) as u64 } else { 0 })
    }

    /// Subscribes to changes of the state version.
    pub(super) fn changes(&self) -> watch::Receiver<StateVersion> {
        self.changes.subscribe()
    }

    /// Subscribes to the total size of applied commands, in bytes.
    pub(super) fn bytes(&self) -> watch::Receiver<u64> {
        self.bytes.subscribe()
    }

    fn publish(&self, version: StateVersion) {
        self.changes.send_if_modified(|before| std::mem::replace(before, version) != version);
    }
}

/// Applies the log's commands to the state, and keeps snapshots of it.
#[derive(Debug)]
pub(super) struct Machine {
    shared: Shared,
    position: Position,
    file: SnapshotFile,
}

impl Machine {
    /// Entries with more bytes of commands than this are applied on another thread, so that they do not hold up other
    /// tasks.
    const MAX_INLINE_BYTES: usize = 64 << 10;
    /// The node count above which all entries are applied on another thread, because a small command can change every node config.
    const MAX_INLINE_NODES: usize = 500;

    /// Loads the state from the snapshot in `file`, or starts with an empty one if there is none.
    pub(super) fn open(file: SnapshotFile) -> Result<Self, DirectoryError> {
        let (position, state) = file.load()?;
        Ok(Self { shared: Shared::new(state), position, file })
    }

    /// Returns the state for readers.
    pub(super) fn shared(&self) -> Shared {
        self.shared.clone()
    }

    async fn replace(&mut self, position: Position, state: State) {
        let version = state.version;
        *self.shared.state.write().await = Arc::new(state);
        self.position = position;
        self.shared.publish(version);
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        Ok((self.position.applied, self.position.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let (entries, responders): (Vec<Entry>, Vec<_>) = entries.try_collect().await?;
        let size: usize = entries.iter().map(size).sum();
        let position = self.position.clone();
        let is_slow = size > Self::MAX_INLINE_BYTES || self.shared.get().await.nodes.len() > Self::MAX_INLINE_NODES;
        let Outcome { position, version, applied } = if is_slow {
            // Readers continue with the state as it was. Raft's own messages are among them, so they must not wait.
            let mut state = self.shared.get().await;
            let applied = blocking(move || (apply(&mut state, position, entries), state)).await;
            let (outcome, state) = applied?;
            let outcome = outcome?;
            let before = std::mem::replace(&mut *self.shared.state.write().await, state);
            // Freeing it takes a while, too.
            drop(blocking(move || drop(before)).await);
            outcome
        } else {
            apply(&mut *self.shared.state.write().await, position, entries)?
        };
        self.position = position;
        self.shared.publish(version);
        self.shared.bytes.send_modify(|bytes| *bytes += size as u64);
        // Respond last, so that clients can read their own writes.
        for (responder, applied) in responders.into_iter().zip(applied) {
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { position: self.position.clone(), state: self.shared.get().await, file: self.file.clone() }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, bytes: Bytes) -> io::Result<()> {
        let sent = bytes.clone();
        let (position, state) = blocking(move || snapshot::decode(&sent)).await?.map_err(io::Error::other)?;
        state.check_supported().map_err(io::Error::other)?;
        let written = self.file.write_when_space(&position, &bytes).await;
        written.map_err(|error| io::Error::other(format!("cannot write {}: {error}", self.file.path().display())))?;
        self.replace(position, state).await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let file = self.file.clone();
        let read = move || {
            let Some(bytes) = file.read()? else { return Ok(None) };
            let damaged = |reason| io::Error::other(format!("{}: {reason}", file.path().display()));
            let position = snapshot::decode_position(&bytes).map_err(damaged)?;
            Ok(Some(Snapshot { meta: meta(&position), snapshot: bytes }))
        };
        blocking(read).await?
    }
}

/// Builds a snapshot of the state as of the builder's creation.
#[derive(Debug)]
pub(super) struct Builder {
    position: Position,
    state: Arc<State>,
    file: SnapshotFile,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let position = self.position.clone();
        let state = Arc::clone(&self.state);
        let bytes = blocking(move || snapshot::encode(&position, &state)).await??;
        self.file.write_when_space(&self.position, &bytes).await?;
        Ok(Snapshot { meta: meta(&self.position), snapshot: bytes })
    }
}

fn meta(position: &Position) -> SnapshotMeta {
    SnapshotMeta { last_log_id: position.applied, last_membership: position.membership.clone() }
}

fn size(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(batch) => batch.size(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// The result of applying entries.
struct Outcome {
    /// The position in the log and the members after the entries.
    position: Position,
    /// The state's version.
    version: StateVersion,
    /// The results of each entry's commands.
    applied: Vec<Vec<Applied>>,
}

fn apply(state: &mut Arc<State>, mut position: Position, entries: Vec<Entry>) -> io::Result<Outcome> {
    let mut results = Vec::with_capacity(entries.len());
    for entry in entries {
        let applied = match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => {
                position.membership = Membership::new(Some(entry.log_id), membership);
                Vec::new()
            }
            EntryPayload::Normal(batch) => {
                // A command that this version does not know must stop the server. If the server skipped it, its state
                // would differ from that of the other servers.
                let commands = batch.commands()?;
                let state = Arc::make_mut(state);
                let number = |command| {
                    position.commands += 1;
                    state.apply(StateVersion::new(position.commands), command)
                };
                let applied = commands.into_iter().map(number).collect();
                state.check_supported().map_err(io::Error::other)?;
                applied
            }
        };
        position.applied = Some(entry.log_id);
        results.push(applied);
    }
    Ok(Outcome { position, version: state.version, applied: results })
}
