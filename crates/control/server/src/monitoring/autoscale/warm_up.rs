//! The CPU that replicas use to start, which is no load. The Kubernetes HPA ignores it too, in its CPU initialization period.

use std::collections::BTreeMap;

use icefield_api::{ReplicaState, ReplicaStatus};
use icefield_spec::ReplicaIndex;

/// The number of sampling intervals that are ignored once a replica is healthy. Nodes sample before an interval ends, so the second one can
/// still cover a part of the start.
const WARM_UP_STEPS: u32 = 2;

/// Tracks which replicas of a service have just started.
#[derive(Debug, Clone, Default)]
pub(super) struct WarmUp {
    /// The number of sampling intervals that have ended since each process was first healthy, by replica and PID.
    steps: BTreeMap<(ReplicaIndex, Option<u32>), u32>,
}

impl WarmUp {
    /// Records the end of a sampling interval. Returns the replicas whose CPU usage in it must be ignored.
    pub(super) fn step<'a>(&mut self, replicas: &'a [ReplicaStatus]) -> Vec<&'a ReplicaStatus> {
        let before = std::mem::take(&mut self.steps);
        let mut warming = Vec::new();
        for replica in replicas {
            let process = (replica.index, replica.pid);
            let mut steps = before.get(&process).copied().unwrap_or(0);
            // A replica that fails its check later may be overloaded, so it keeps counting.
            if steps > 0 || replica.state == ReplicaState::Healthy {
                steps = steps.saturating_add(1);
                self.steps.insert(process, steps);
            }
            if steps <= WARM_UP_STEPS {
                warming.push(replica);
            }
        }
        warming
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::ReplicaState::{Healthy, Running, Unhealthy};
    use serde_json::json;

    use super::*;

    #[test]
    fn each_process_warms_up_once() {
        let mut warm_up = WarmUp::default();
        let mut is_ignored = |pid: u32, state: ReplicaState| {
            let replica = json!({"index": 0, "state": state, "pid": pid, "ports": {}, "restarts": 0});
            let replica: ReplicaStatus = serde_json::from_value(replica).unwrap();
            !warm_up.step(&[replica]).is_empty()
        };
        assert_eq!([Running, Running, Running, Healthy, Healthy].map(|state| is_ignored(7, state)), [true; 5]);
        assert_eq!([Healthy, Unhealthy].map(|state| is_ignored(7, state)), [false; 2]);
        assert!(is_ignored(8, Healthy));
    }
}
