use icefield_api::{ExplainedReplica, SCHEMA, ServiceExplanation};
use icefield_placement::{Exclusion, Explanation, ReplicaId};
use icefield_spec::ServiceName;

use crate::State;
use crate::reconcile::{UnjoinedNodes, engine};

/// Explains the placement of a service's replicas or a job's attempt; `None` if neither is declared.
pub fn explain(state: &State, service: &ServiceName) -> Option<ServiceExplanation> {
    if !state.spec.as_ref()?.services.contains_key(service) && !state.is_job(service) {
        return None;
    }
    let replica = |mut explanation: Explanation| {
        explanation.alternatives.retain(|other| !state.unreachable.contains_key(&other.node));
        advise_on_pin(state, &explanation.replica, &mut explanation.excluded);
        let decided = state.placed.decision(&explanation.replica).map(|decision| decision.reason.to_string());
        let node = explanation.assignment.as_ref().and_then(|assignment| state.nodes.get(&assignment.node));
        ExplainedReplica { decided, lost: node.is_some_and(|record| record.lost), explanation }
    };
    let replicas = engine(state, UnjoinedNodes::Absent).explain_service(service).into_iter().map(replica).collect();
    Some(ServiceExplanation { schema: SCHEMA, service: service.clone(), replicas, scaling: None, stale: None })
}

/// Replaces the scheduler's advice to give up a replica's data, if there is a better way. It knows of neither moves nor backups.
pub(super) fn advise_on_pin(state: &State, replica: &ReplicaId, excluded: &mut [Exclusion]) {
    let Some(pin) = excluded.iter_mut().find(|one| one.kind == icefield_placement::RuleKind::Pin) else { return };
    if let Some(hint) = state.replica_recovery_hint(replica) {
        pin.fix = format!("once another node is available, {hint}");
    } else if state.pinned_to(replica).is_some_and(|node| state.is_available(node)) {
        pin.fix = "move its data with `icefield volume move`".into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::{Sample, name, spec};

    #[test]
    fn says_why_it_was_decided_and_how_it_stands() {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 1)]));
        sample.place("web/0", "n2");
        let explained = explain(&sample.state, &name("web")).unwrap();
        assert_eq!(explained.replicas.len(), 1);
        assert_eq!(explained.replicas[0].decided.as_deref(), Some("new replica"));
        assert_eq!(explained.replicas[0].explanation.assignment.as_ref().unwrap().node, "n2");
        assert_eq!(explain(&sample.state, &name("api")), None);
    }

    #[test]
    fn says_of_all_replicas_what_it_says_of_each() {
        let mut declared = spec(&["n1", "n2", "n3"], &[("web", "a", 5), ("api", "a", 3)]);
        declared.services.get_mut("web").unwrap().unit.ports.insert(name("http"), icefield_spec::Port::Dynamic);
        let mut sample = Sample::with(&["n1", "n2", "n3"], &declared);
        for (text, node) in [("web/0", "n1"), ("web/1", "n1"), ("web/3", "n2"), ("api/1", "n3")] {
            sample.place(text, node);
        }
        let mut engine = engine(&sample.state, UnjoinedNodes::Absent);
        let all = engine.explain_service(&name("web"));
        assert_eq!(all.len(), 5);
        for explained in all {
            assert_eq!(engine.explain(&explained.replica), Some(explained));
        }
    }
}
