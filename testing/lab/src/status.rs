//! A minimal cluster status, for unit tests of code that watches rollouts.

use icefield_api::{ReplicaState, ReplicaStatus, RolloutState, RolloutStatus, ServiceStatus, Status};
use icefield_spec::{ReplicaIndex, Revision, Timestamp};

/// A healthy replica, for [`status`].
pub const HEALTHY: (Option<ReplicaState>, Option<&str>) = (Some(ReplicaState::Healthy), None);

/// Returns a status with one service of two replicas, each with its state and its message. A replica whose state is `None`
/// has no node.
pub fn status(states: [(Option<ReplicaState>, Option<&str>); 2], rollout: RolloutState) -> Status {
    let revision = Revision::of("spec");
    let replica = |(index, (state, message)): (usize, (Option<ReplicaState>, Option<&str>))| ReplicaStatus {
        index: ReplicaIndex::new(index as u32),
        node: state.map(|_| "n".parse().unwrap()),
        state: state.unwrap_or(ReplicaState::Pending),
        ip: None,
        pid: None,
        ports: Default::default(),
        revision: None,
        restarts: 0,
        message: message.map(str::to_owned),
    };
    let healthy = states.iter().filter(|(state, _)| *state == Some(ReplicaState::Healthy)).count() as u32;
    let service = ServiceStatus {
        floating_ip: None,
        auto: None,
        size: None,
        name: "web".parse().unwrap(),
        revision,
        daemon: false,
        namespace: None,
        priority: 0,
        desired: 2,
        scale: None,
        running: healthy,
        healthy,
        updated: healthy,
        unknown: 0,
        rollout: Some(RolloutStatus {
            from: None,
            to: revision,
            state: rollout,
            message: "it broke".into(),
            phase: None,
            paused: false,
            restarted: None,
            awaits_promotion: false,
            queued_restarts: Vec::new(),
            since: Timestamp::EPOCH,
            started: Timestamp::EPOCH,
        }),
        replicas: states.into_iter().enumerate().map(replica).collect(),
    };
    Status {
        schema: 1,
        reservations: Vec::new(),
        index: 1,
        cluster: None,
        api: String::new(),
        leader: None,
        revision: Some(revision),
        servers: Vec::new(),
        conditions: Vec::new(),
        silences: Vec::new(),
        rebalance: None,
        hold: None,
        stale: None,
        backups: Vec::new(),
        declared_by: Default::default(),
        services: vec![service],
        jobs: Vec::new(),
        standbys: Vec::new(),
        cluster_backup: None,
        bases: Vec::new(),
        nodes: Vec::new(),
    }
}
