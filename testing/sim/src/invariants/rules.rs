//! Every placement in every state keeps the hard rules: capacities, required labels, ports, spreads and the nodes of
//! volumes.
//!
//! The specs of a run never differ in a way that makes an existing placement wrong.

use std::collections::{BTreeMap, BTreeSet};

use icefield_cluster::State;
use icefield_cluster::state::Rollout;
use icefield_placement::Assignment;
use icefield_spec::{Name, ReplicaIndex};

pub(crate) const NAME: &str = "hard rules hold";

/// Checks the placement of `state`.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let Some(spec) = &state.spec else { return Ok(()) };
    let mut used: BTreeMap<&Name, (u64, u64)> = BTreeMap::new();
    let mut ports: BTreeSet<(&Name, u16)> = BTreeSet::new();
    let placed: Vec<_> = state.placed.placement().iter().collect();
    for (replica, Assignment { node, revision, ports: taken }) in &placed {
        let fleet = spec.fleet_node(node.as_str());
        let fleet = fleet.ok_or_else(|| format!("{replica} is on {node}, which is not declared"))?;
        let unit = state.services.get(&replica.service).and_then(|service| service.units.get(revision));
        let unit = unit.or_else(|| state.jobs.get(&replica.service)?.units.get(revision));
        let unit = &unit.ok_or_else(|| format!("{replica} has a revision that is not known"))?.unit;
        let (cpu, memory) = used.entry(node).or_default();
        let size = state.size_of(replica).unwrap_or(unit.size());
        *cpu += size.cpu.millis();
        *memory += size.memory.get();
        if *cpu > fleet.machine.cpu.millis() || *memory > fleet.machine.memory.get() {
            return Err(format!("{node} is over capacity with {replica}"));
        }
        if let Some(port) = taken.values().find(|port| !ports.insert((node, **port))) {
            return Err(format!("port {port} of {node} is taken twice, once by {replica}"));
        }
        if state.pinned_to(replica).is_some_and(|pin| pin != node) {
            return Err(format!("{replica} is on {node}, and its volumes are not"));
        }
        let Some(service) = spec.services.get(&replica.service) else { continue };
        let labels = fleet.labels();
        let lacks = |label: &&String| !service.rules.require[*label].admits(labels.get(*label).map(String::as_str));
        if let Some(label) = service.rules.require.keys().find(lacks) {
            return Err(format!("{replica} is on {node}, whose label {label} is not as required"));
        }
        // The additional replicas of a rollout are spread separately from the service's own. Replicas in neither group
        // are about to be removed and do not count.
        let record = &state.services[&replica.service];
        let beside = |index: ReplicaIndex| {
            let Rollout { surge, green, retired, .. } = &record.rollout;
            [surge, green, retired].iter().any(|set| set.contains(&index))
        };
        let own = |index: ReplicaIndex| {
            record.own.as_ref().map_or(index.is_among_first(service.replicas), |own| own.contains(&index))
        };
        let alike = |other: ReplicaIndex| if beside(replica.index) { beside(other) } else { own(other) };
        for spread in service.rules.spread.iter().filter(|spread| spread.label == "node") {
            let here = placed.iter().filter(|(other, assignment)| {
                other.service == replica.service && assignment.node == *node && alike(other.index)
            });
            if spread.max.is_some_and(|max| here.count() > max as usize) {
                return Err(format!("{} has too many replicas on {node}", replica.service));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use icefield_cluster::{Applied, Command};
    use icefield_placement::{Change, ChangeKind, ReplicaId};

    use icefield_spec::{ServiceName, Timestamp};

    use super::*;
    use crate::declare::{SpecVariant, node_name};

    /// Returns a state with each of `replicas` on the given node, whether the rules allow it or not.
    fn placed(replicas: &[(&str, u32, usize)]) -> State {
        let mut state = State::default();
        let spec = SpecVariant::first().spec(3);
        let apply = |state: &mut State, command| {
            assert!(matches!(state.apply(state.version.next(), command), Applied::Done(_)));
        };
        apply(&mut state, Command::Apply { at: Timestamp::EPOCH, spec: Box::new(spec.clone()), expect: None });
        for at in 0..3 {
            let capacity = icefield_api::Capacity {
                cpu: icefield_spec::Cpu::from_millis(4_000),
                memory: icefield_spec::Bytes::new(8 << 30),
                ports: None,
            };
            let node = node_name(at);
            let address = String::new();
            let api = String::new();
            let drivers = vec!["exec".to_owned()];
            apply(
                &mut state,
                Command::Register {
                    at: Timestamp::EPOCH,
                    node,
                    address,
                    link: Default::default(),
                    api,
                    capacity,
                    drivers,
                    info: Default::default(),
                    started: Timestamp::from_millis(1),
                },
            );
        }
        for (service, index, node) in replicas {
            let service: ServiceName = service.parse().unwrap();
            let revision = spec.services[&service].revision();
            let to = Assignment { node: node_name(*node), revision, ports: Default::default() };
            let change = Change {
                replica: ReplicaId::new(service, ReplicaIndex::new(*index)),
                kind: ChangeKind::Place { to },
                reason: String::new(),
            };
            let seen = state.version;
            apply(&mut state, Command::Place { at: Timestamp::EPOCH, seen, changes: vec![change] });
        }
        state
    }

    #[test]
    fn detects_each_rule_that_is_broken() {
        assert_eq!(check(&State::default()), Ok(()));
        assert_eq!(check(&placed(&[("web", 0, 0), ("web", 1, 1), ("api", 0, 0)])), Ok(()));
        let broken = |replicas: &[_]| check(&placed(replicas)).unwrap_err();
        assert_eq!(broken(&[("web", 0, 0), ("web", 1, 0)]), "web has too many replicas on n1");
        assert_eq!(broken(&[("api", 0, 1)]), "api/0 is on n2, whose label disk is not as required");
    }
}
