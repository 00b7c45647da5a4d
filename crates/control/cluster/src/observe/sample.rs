//! Heartbeats and reports for tests.

use icefield_api::{Capacity, Heartbeat, ReplicaReport, ReplicaState};
use icefield_plan::GenerationNumber;
use icefield_spec::{Bytes, Cpu, Millis};

use crate::state::sample::{replica, revision, time};

pub(crate) fn heartbeat(replicas: Vec<ReplicaReport>) -> Heartbeat {
    let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(1 << 30), ports: None };
    Heartbeat {
        api: "http://127.0.0.1:1".parse().ok(),
        drivers: vec!["exec".parse().unwrap()],
        generation: GenerationNumber::new(1),
        replicas,
        ..Heartbeat::new(time(1), "10.0.0.1".parse().unwrap(), capacity)
    }
}

/// Returns a report of a replica that has been in its state for `since` milliseconds.
pub(crate) fn report(text: &str, version: &str, state: ReplicaState, since: u64) -> ReplicaReport {
    ReplicaReport {
        replica: replica(text),
        revision: revision(version),
        restart: 0,
        state,
        pid: Some(41),
        since: Millis::new(since),
        restarts: 0,
        message: None,
        oom_kills: 0,
        crash_loop: false,
        cannot_start: false,
        active: None,
        oversized_volume: None,
        needs_reload: false,
        secret_versions: None,
        unit_failures: None,
        load_error: None,
        exit: None,
    }
}
