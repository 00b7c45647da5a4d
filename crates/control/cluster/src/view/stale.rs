use icefield_api::{ReplicaState, RolloutState, Stale, Status};
use icefield_spec::Timestamp;

use super::conditions::{quorum_lost, recorded_conditions, sorted};
use super::{Group, status};
use crate::State;
use crate::observe::Observations;

/// Returns the status as a follower knows it. Fields that only the leader observes are marked as unknown.
pub fn stale_status(state: &State, group: Group, stale: Stale) -> Status {
    let mut status = status(state, &Observations::new(Timestamp::EPOCH), group);
    status.stale = Some(stale);
    let mut conditions = recorded_conditions(
        state,
        state.node_conditions.all(),
        stale.last_leader_contact.unwrap_or_default(),
        &(&status).into(),
    );
    if status.leader.is_none() {
        conditions.push(quorum_lost(&format!("the server at {}", status.api)));
    }
    status.conditions = sorted(conditions);
    for service in &mut status.services {
        for replica in service.replicas.iter_mut().filter(|replica| replica.state == ReplicaState::Unknown) {
            replica.message = None;
        }
        if let Some(rollout) = &mut service.rollout
            && rollout.state == RolloutState::Progressing
        {
            rollout.message.clear();
        }
    }
    for base in status.bases.iter_mut().filter(|base| base.rollout.state == RolloutState::Progressing) {
        base.rollout.message.clear();
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::state::sample::{Sample, name, spec, time};

    #[test]
    fn leader_only_fields_are_unknown() {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 3)]));
        sample.place("web/0", "n1");
        sample.place("web/1", "n2");
        sample.done(Command::Lease { at: time(0), node: name("n2"), lost: true, reason: String::new() });
        let group = Group { api: "http://127.0.0.1:7000".into(), leader: None, servers: Vec::new() };
        let stale = Stale { version: sample.state.version, last_leader_contact: Some(time(9)) };
        let status = stale_status(&sample.state, group, stale);
        assert_eq!((status.stale, status.index), (Some(stale), sample.state.version.get()));
        let web = &status.services[0];
        let states: Vec<ReplicaState> = web.replicas.iter().map(|replica| replica.state).collect();
        assert_eq!(states, [ReplicaState::Unknown, ReplicaState::Pending, ReplicaState::Pending]);
        assert_eq!((web.desired, web.healthy, web.unknown), (3, 0, 1));
        assert_eq!(web.replicas[1].message.as_deref(), Some("node n2 is lost"));
        assert_eq!(web.rollout.as_ref().unwrap().message, "");
        assert!(status.nodes.iter().all(|node| node.applied.is_none()));
    }
}
