//! Resizes running replicas in place, and reports OOM kills.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use icefield_agent_core::Moment;
use icefield_api::Heartbeat;
use icefield_cgroup::Cgroups;
use icefield_plan::ReplicaId;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::launch::LaunchSpec;
use icefield_spec::{Bytes, Size};

use super::AgentLoop;
use crate::replica::Run;

/// The time for which an OOM kill is reported. It outlasts a leader change.
const REPORT_TTL: Duration = Duration::from_secs(60);
/// The delay before a failed resize is retried.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The state of in-place resizing.
#[derive(Debug, Default)]
pub(super) struct ResizeState {
    /// Recently OOM-killed replicas, each with its memory request and the time.
    killed: BTreeMap<ReplicaId, (Bytes, Moment)>,
    /// The time of the next resize check.
    due: Option<Moment>,
}

impl ResizeState {
    /// Records that a process of `run` was OOM-killed.
    pub(super) fn record_oom_kill(&mut self, id: &ReplicaId, run: &Run, now: Moment) {
        if run.spec.size.is_some() {
            self.killed.insert(id.clone(), (run.spec.memory, now));
        }
    }

    /// Returns the recent OOM kills.
    pub(super) fn recent_oom_kills(&mut self, now: Moment) -> Vec<(ReplicaId, Bytes)> {
        self.killed.retain(|_, (_, at)| now < *at + REPORT_TTL);
        self.killed.iter().take(Heartbeat::MAX_OOM_KILLED).map(|(id, (limit, _))| (id.clone(), *limit)).collect()
    }

    /// Schedules a resize check of all runs.
    pub(super) const fn schedule(&mut self, at: Moment) {
        self.due = Some(at);
    }

    /// Returns the time of the next resize check, or at which an OOM kill report expires.
    pub(super) fn next(&self) -> Option<Moment> {
        self.killed.values().map(|(_, at)| *at + REPORT_TTL).chain(self.due).min()
    }
}

impl AgentLoop {
    /// Resizes running replicas in place, if a check is due.
    pub(super) fn update_sizes(&mut self) {
        let now = self.now();
        let (Some(_), Some(node_config)) = (self.sizes.due.take_if(|due| *due <= now), self.generation.node_config())
        else {
            return;
        };
        for (id, run) in self.runs.iter_mut().filter(|(_, run)| run.process.is_some()) {
            // A replica that needs a new process for its size has a new incarnation.
            let planned = node_config
                .replicas
                .get(id)
                .filter(|planned| run.spec.incarnation.matches_desired(node_config, planned));
            let Some((from, to)) = run.spec.size.zip(planned.and_then(|planned| planned.size)) else { continue };
            if from == to {
                continue;
            }
            match resize(run, &self.launcher.groups, to) {
                Ok(()) => tracing::info!(replica = %id, "resized to {to}"),
                Err(error) => {
                    tracing::warn!(replica = %id, %error, "cannot resize to {to}; will retry");
                    self.sizes.schedule(now + RETRY_DELAY);
                }
            }
        }
    }
}

/// Updates a run's limits, and then its record. If the agent crashes in between, the next one repeats both.
fn resize(run: &mut Run, groups: &Cgroups, to: Size) -> std::io::Result<()> {
    let spec = LaunchSpec { memory: to.memory, size: Some(to), ..LaunchSpec::clone(&run.spec) };
    groups.resize(&spec.groups, to.cpu, spec.max_cgroup_memory())?;
    record::write(&run.dirs.run(), &spec, Durability::ThisBoot).map_err(std::io::Error::other)?;
    run.spec = Arc::new(spec);
    Ok(())
}
