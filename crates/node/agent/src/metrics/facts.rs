//! Metrics state that only the agent's loop knows.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use icefield_agent_core::NodeState;
use icefield_api::{LastExit, TraceParent};
use icefield_openmetrics::exposition::image_of;
use icefield_plan::{NodeConfig, ReplicaId};
use icefield_runtime::data::DataDir;
use icefield_runtime::launch::Outcome;
use icefield_spec::{Bytes, Millis, Name, Revision};

use crate::volumes::VolumeDirectories;

/// In-memory metrics of the desired replicas and of the node.
#[derive(Debug, Default)]
pub(crate) struct MetricsState {
    /// The cluster's name; `None` before the first node config.
    pub(super) cluster: Option<Name>,
    pub(super) replicas: BTreeMap<ReplicaId, ReplicaInfo>,
    /// The numbers of successful and failed closure and package fetches.
    pub(super) fetches: [u64; 2],
    /// The startup duration of each replica, until it is included in a sample.
    pub(super) starts: BTreeMap<ReplicaId, Millis>,
    /// The replicas that have not become ready with their revision yet, each with the time at which it was assigned.
    starting: BTreeMap<ReplicaId, (Revision, Instant)>,
    /// The trace context for each replica's start.
    spans: BTreeMap<ReplicaId, TraceParent>,
}

/// The labels and counters of one replica.
#[derive(Debug, Clone)]
pub(super) struct ReplicaInfo {
    revision: Revision,
    pub(super) image: String,
    /// The directory and the declared size of each volume.
    pub(super) volumes: BTreeMap<Name, (PathBuf, Option<Bytes>)>,
    pub(super) oom_kills: u64,
    pub(super) last_exit: Option<LastExit>,
}

impl MetricsState {
    /// Applies a new node config. Replicas that already run their desired revision in `state` do not count as starting.
    pub(crate) fn sync(&mut self, node_config: &NodeConfig, dirs: &DataDir, state: &NodeState) {
        self.cluster = Some(node_config.cluster.clone());
        let mut before = std::mem::take(&mut self.replicas);
        for (id, planned) in &node_config.replicas {
            let Some(unit) = node_config.unit(id).map(|planned| &planned.unit) else { continue };
            let known = before.remove(id);
            let revision = planned.revision;
            if known.as_ref().is_none_or(|known| known.revision != revision) && !unit.once && !state.runs(id, &revision)
            {
                self.starting.insert(id.clone(), (revision, Instant::now()));
            }
            let directories = VolumeDirectories::of(dirs, id, unit, &planned.volume_ids());
            let volumes = directories.paths.into_iter().map(|(key, path)| {
                let size = unit.volumes.get(&key).and_then(|volume| volume.size);
                (key, (path, size))
            });
            let (oom_kills, last_exit) = known.map_or((0, None), |known| (known.oom_kills, known.last_exit));
            let facts =
                ReplicaInfo { revision, image: image_of(&unit.run), volumes: volumes.collect(), oom_kills, last_exit };
            self.replicas.insert(id.clone(), facts);
        }
        self.starting.retain(|id, (revision, _)| {
            node_config.replicas.get(id).is_some_and(|planned| planned.revision == *revision)
        });
        self.starts.retain(|id, _| node_config.replicas.contains_key(id));
    }

    /// Records the replicas that have become healthy.
    pub(crate) fn record_starts(&mut self, state: &NodeState) {
        let started = self
            .starting
            .extract_if(.., |id, (revision, _)| state.is_healthy(id) && state.revision(id) == Some(*revision));
        self.starts.extend(started.map(|(id, (_, since))| (id, since.elapsed().into())));
    }

    /// Records the exit of a replica's process.
    pub(crate) fn record_exit(&mut self, id: &ReplicaId, outcome: &Outcome) {
        const KILLED: i32 = 128 + 9;
        let out_of_memory = matches!(outcome, Outcome::OutOfMemory { .. });
        let code = match outcome {
            Outcome::Exited { code, .. } => *code,
            Outcome::Signalled { signal } => 128 + signal,
            Outcome::OutOfMemory { .. } | Outcome::Fenced => KILLED,
            Outcome::NotStarted { .. } | Outcome::Failed { .. } | Outcome::Unknown { .. } => return,
        };
        if let Some(replica) = self.replicas.get_mut(id) {
            replica.last_exit = Some(LastExit { code, out_of_memory });
            replica.oom_kills += u64::from(out_of_memory);
        }
    }

    /// Records `count` OOM kills in a replica that is still running.
    pub(crate) fn record_oom_kills(&mut self, id: &ReplicaId, count: u64) {
        if let Some(replica) = self.replicas.get_mut(id) {
            replica.oom_kills += count;
        }
    }

    /// Records the result of fetching a closure or a package.
    pub(crate) fn record_fetch(&mut self, has_failed: bool) {
        self.fetches[usize::from(has_failed)] += 1;
    }

    /// Replaces the trace contexts for replica starts.
    pub(crate) fn set_spans(&mut self, spans: BTreeMap<ReplicaId, TraceParent>) {
        self.spans = spans;
    }

    /// Returns the trace context of a replica's rollout, until the replica first becomes healthy with its revision. Later restarts are not
    /// traced.
    pub(crate) fn span(&self, id: &ReplicaId) -> Option<TraceParent> {
        if self.starting.contains_key(id) { self.spans.get(id).copied() } else { None }
    }
}
