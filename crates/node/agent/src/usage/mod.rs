//! CPU and memory usage of replicas.
//!
//! Both come from the replica's cgroups. Without cgroups, they are summed over its processes.

mod cgroups;
mod processes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::http::StatusCode;
use axum::response::Json;
use axum::routing::get;
use icefield_api::{NodeUsage, ReplicaUsage};
use icefield_cgroup::container_cgroups;
use icefield_plan::ReplicaId;
use icefield_runtime::data::{DataDir, ReplicaDir, record};
use icefield_runtime::launch::{LaunchSpec, ProcessRecord};
use icefield_runtime::process::{Process, lock_holder};
use icefield_runtime::time::Uptime;
use icefield_spec::{Bytes, Millis, Name};
use parking_lot::Mutex;

/// A replica's resource usage, where available.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Resources {
    /// The cumulative CPU time, in microseconds.
    cpu_time: Option<u64>,
    /// The memory usage, in bytes.
    memory: Option<u64>,
}

/// Returns the route that measures all running replicas.
pub(crate) fn router(dirs: DataDir, node: Name) -> Router {
    let measured = async move || {
        let measuring = tokio::task::spawn_blocking(move || measure(&dirs, node));
        measuring.await.map(Json).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
    };
    Router::new().route("/v1/usage", get(measured))
}

/// A running replica and its resource usage.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaMeasurement {
    pub(crate) at: Instant,
    pub(crate) spec: Arc<LaunchSpec>,
    /// The cgroups that were read.
    pub(crate) groups: Vec<PathBuf>,
    /// The cumulative CPU time, in microseconds.
    pub(crate) cpu_time: u64,
    /// The memory usage, in bytes.
    pub(crate) memory: u64,
    memory_limit: Option<Bytes>,
    /// True if the cgroups have no CPU accounting, so that CPU time is summed over the processes.
    is_cpu_summed_from_processes: bool,
}

impl ReplicaMeasurement {
    /// Returns the CPU throttling time, in microseconds.
    pub(crate) fn throttled_time(&self) -> u64 {
        cgroups::throttled_time(&self.groups)
    }
}

fn measure(dirs: &DataDir, node: Name) -> NodeUsage {
    let replicas = RunCache::default().measure(dirs, Duration::ZERO).into_iter().map(
        |(replica, ReplicaMeasurement { spec, cpu_time, memory, memory_limit, .. })| ReplicaUsage {
            replica,
            run: spec.run,
            cpu_time,
            memory: Bytes::new(memory),
            memory_limit,
        },
    );
    let replicas = replicas.collect();
    NodeUsage { node, at: Millis::new(Uptime::now().millis()), replicas }
}

/// A cache of run records, each valid while its process is alive.
#[derive(Debug, Default)]
pub(crate) struct RunCache(Mutex<BTreeMap<ReplicaId, CachedRun>>);

#[derive(Debug)]
struct CachedRun {
    spec: Arc<LaunchSpec>,
    process: Process,
    /// The root PID of the replica's process tree.
    root: u32,
    last: Option<ReplicaMeasurement>,
}

impl RunCache {
    /// Measures all running replicas of this node, unless their last measurement is younger than `max_age`. It blocks.
    pub(crate) fn measure(&self, dirs: &DataDir, max_age: Duration) -> BTreeMap<ReplicaId, ReplicaMeasurement> {
        let mut runs = self.0.lock();
        let mut before = std::mem::take(&mut *runs);
        // What cannot be read is missing from this measurement only.
        for (replica, dirs) in dirs.known_replicas().unwrap_or_default() {
            let known = before.remove(&replica).filter(|run| run.process.is_alive());
            let run = known.or_else(|| {
                let (spec, process) = running(&dirs)?;
                let root = lock_holder(&dirs.lock()).ok().flatten().unwrap_or(process.pid());
                Some(CachedRun { spec: Arc::new(spec), process, root, last: None })
            });
            runs.extend(run.map(|run| (replica, run)));
        }
        let mut table = None;
        for run in runs.values_mut().filter(|run| run.last.as_ref().is_none_or(|last| last.at.elapsed() >= max_age)) {
            run.last = run.measure(&mut table);
        }
        runs.iter().filter_map(|(replica, run)| Some((replica.clone(), run.last.clone()?))).collect()
    }
}

impl CachedRun {
    fn measure(&self, table: &mut Option<processes::ProcessTree>) -> Option<ReplicaMeasurement> {
        let (groups, memory_limit) = measured_cgroups(&self.spec);
        let mut used = match &self.last {
            Some(last) if last.is_cpu_summed_from_processes && last.groups == groups => {
                Resources { cpu_time: None, memory: cgroups::memory(&groups) }
            }
            _ => cgroups::read(&groups),
        };
        let is_cpu_summed_from_processes = used.cpu_time.is_none();
        if used.cpu_time.is_none() || used.memory.is_none() {
            let by_process = processes::sum(&processes::subtree(self.root, table), self.root);
            used.cpu_time = used.cpu_time.or(by_process.cpu_time);
            used.memory = used.memory.or(by_process.memory);
        }
        let cpu_time = used.cpu_time.unwrap_or(0);
        let memory = used.memory.unwrap_or(0);
        Some(ReplicaMeasurement {
            at: Instant::now(),
            spec: Arc::clone(&self.spec),
            groups,
            cpu_time,
            memory,
            memory_limit,
            is_cpu_summed_from_processes,
        })
    }
}

/// Returns the cgroups that are measured for a replica, and their limit.
fn measured_cgroups(spec: &LaunchSpec) -> (Vec<PathBuf>, Option<Bytes>) {
    match spec.sandbox {
        Some(_) => match container_cgroups(&spec.groups) {
            // The node cannot distinguish the guest's memory from the VMM's, and only the replica's cgroups add up several containers.
            own if own.is_empty() || own.len() > spec.groups.len() => (spec.groups.clone(), spec.max_cgroup_memory()),
            own => (own, spec.max_memory()),
        },
        None => (spec.groups.clone(), spec.max_memory()),
    }
}

/// Returns the run and the process of a replica that runs.
pub(crate) fn running(dirs: &ReplicaDir) -> Option<(LaunchSpec, Process)> {
    let process = record::read_or_warn::<ProcessRecord>(&dirs.process())?.process;
    let spec = record::read_or_warn::<LaunchSpec>(&dirs.run())?;
    process.is_alive().then_some((spec, process))
}
