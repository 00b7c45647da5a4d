//! Detects OOM kills of a replica's child processes. An exit of the main process is detected anyway.

use std::time::Duration;

use icefield_agent_core::{Moment, align_down};
use icefield_cgroup::{cgroups_with_descendants, cgroups_without_group_oom, last_oom_victim, oom_kills};

use super::AgentLoop;
use crate::replica::Run;

/// The polling interval. Polling is only needed where the OOM killer kills single processes: with cgroup v1.
const INTERVAL: Duration = Duration::from_secs(5);

/// The schedule of OOM checks.
#[derive(Debug, Default)]
pub(super) struct OomChecks {
    next: Option<Moment>,
}

impl OomChecks {
    /// Returns the time of the next check, if there is anything to check.
    pub(super) const fn next(&self) -> Option<Moment> {
        self.next
    }
}

impl AgentLoop {
    /// Polls all replicas' cgroups for OOM kills, if the polling interval has elapsed.
    pub(super) fn check_memory(&mut self) {
        let now = self.now();
        if !self.runs.iter().any(|(_, run)| !run.oom_kills.groups.is_empty()) {
            self.oom_checks.next = None;
            return;
        }
        // Heartbeats and health checks are aligned, too, so the agent wakes up only once for all of them.
        let next = align_down(now + INTERVAL, INTERVAL);
        if *self.oom_checks.next.get_or_insert(next) > now {
            return;
        }
        self.oom_checks.next = Some(next);
        let mut changed = Vec::new();
        for (id, run) in self.runs.iter_mut() {
            let count = oom_kills(&run.oom_kills.groups);
            if count > u64::from(run.oom_kills.count) {
                self.collector.state().record_oom_kills(id, count - u64::from(run.oom_kills.count));
                run.oom_kills.count = u32::try_from(count).unwrap_or(u32::MAX);
                self.sizes.record_oom_kill(id, run, now);
                run.oom_kills.message = Some(describe(run));
                changed.push(id.clone());
            }
        }
        for id in changed {
            self.state.set_message(&id, self.status_message(&id));
        }
    }
}

/// Finds the cgroups of a run that was just started or adopted.
pub(super) fn watch_memory(run: &mut Run) {
    let groups = &run.spec.groups;
    run.oom_kills.groups = match run.spec.sandbox {
        Some(_) => cgroups_without_group_oom(&cgroups_with_descendants(groups)),
        None => cgroups_without_group_oom(groups),
    };
}

fn describe(run: &Run) -> String {
    let killed = match last_oom_victim(&run.oom_kills.groups) {
        Some((name, pid)) => format!("process {name} ({pid}) was OOM-killed"),
        None => "a process was OOM-killed".to_owned(),
    };
    match run.spec.max_memory() {
        Some(limit) => format!("{killed}: out of memory (limit {limit}); raise the memory limit"),
        None => format!("{killed}: its node ran out of memory; reserve more memory"),
    }
}
