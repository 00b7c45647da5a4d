//! Generators for small fleets of every kind, including absurd ones.

mod demand;
mod host;
mod objective;
mod rules;
mod step;

use icefield_placement::{Assignment, Demand, Placement, ReplicaId};
use icefield_spec::{Name, Quota, ReplicaIndex, Revision};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::fleet::{Fleet, name};
pub(crate) use step::{Step, steps};

/// Generates a fleet of up to 12 nodes and 6 services. Placed replicas may belong to other services, be on other nodes,
/// or have other revisions.
pub(crate) fn fleet() -> impl Strategy<Value = Fleet> {
    let hosts = vec(host::host(), 0..=12).prop_map(|hosts| {
        let named = |(at, host)| host::called(name(&format!("n{at}")), host);
        hosts.into_iter().enumerate().map(named).map(|host| (host.name.clone(), host)).collect()
    });
    let services = vec(demands(), 0..=6).prop_map(|services| {
        services.into_iter().enumerate().map(|(at, demands)| (name(&format!("s{at}")), demands)).collect()
    });
    let placement =
        vec((replica(), assignment()), 0..=20).prop_map(|standing| standing.into_iter().collect::<Placement>());
    let quotas = prop_oneof![
        2 => Just(vec![]).boxed(),
        1 => vec((namespace(), quota()), 1..=2).boxed(),
    ];
    let quotas = quotas.prop_map(|quotas| quotas.into_iter().collect());
    (hosts, services, placement, quotas, objective::objective()).prop_map(
        |(hosts, services, placement, quotas, objective)| Fleet { hosts, services, placement, quotas, objective },
    )
}

/// Generates a fleet without transient resources, so that a move frees the source node's capacity immediately.
pub(crate) fn fleet_without_transients() -> impl Strategy<Value = Fleet> {
    fleet().prop_map(|mut fleet| {
        fleet.objective.transient.clear();
        fleet
    })
}

/// Generates a still fleet in which an evicted replica frees capacity only on its own node. In other fleets it can also free capacity
/// elsewhere, for a replica that was tried before and would have to evict others in turn. The engine does that only in its next decision.
pub(crate) fn simple_fleet() -> impl Strategy<Value = Fleet> {
    (fleet_without_transients(), any::<bool>()).prop_map(|(mut fleet, priorities)| {
        // A service never preempts its own other revision, so both get the same priority.
        for demands in fleet.services.values_mut() {
            let first = demands.first().map_or(0, |demand| demand.priority);
            demands.iter_mut().for_each(|demand| demand.priority = first);
        }
        let demands = fleet.services.values_mut().flatten();
        if priorities {
            demands.for_each(|demand| {
                demand.rules.affinity.clear();
                demand.rules.anti_affinity.clear();
            });
            fleet.quotas.clear();
        } else {
            demands.for_each(|demand| demand.priority = 0);
        }
        fleet
    })
}

/// Generates the demands of one service.
fn demands() -> impl Strategy<Value = Vec<Demand>> {
    vec(demand::demand(), 1..=2).prop_map(|mut demands| {
        // The two demands may have only the index 3 in common.
        if let [first, second] = &mut demands[..] {
            second.indexes.retain(|index| *index == ReplicaIndex::new(3) || !first.indexes.contains(index));
            second.revision = Revision::of("two");
        }
        demands
    })
}

fn replica() -> impl Strategy<Value = ReplicaId> {
    (0..7u8, 0..8u32)
        .prop_map(|(service, index)| ReplicaId::new(name(&format!("s{service}")), ReplicaIndex::new(index)))
}

fn assignment() -> impl Strategy<Value = Assignment> {
    let ports =
        btree_map(select(&["http", "admin", "rpc"][..]).prop_map(name), select(&[101, 102, 103, 8080][..]), 0..=2);
    (node(), select(&["one", "two", "old"][..]), ports).prop_map(|(node, revision, ports)| Assignment {
        node,
        revision: Revision::of(revision),
        ports: ports.into(),
    })
}

fn node() -> impl Strategy<Value = Name> {
    (0..14u8).prop_map(|node| name(&format!("n{node}")))
}

fn namespace() -> impl Strategy<Value = Name> {
    select(&["red", "blue"][..]).prop_map(name)
}

fn quota() -> impl Strategy<Value = Quota> {
    let cpu = select(&[0, 700, 3000][..]).prop_map(icefield_spec::Cpu::from_millis);
    let memory = select(&[0, 1000, 4096][..]).prop_map(|mebibytes| icefield_spec::Bytes::new(mebibytes << 20));
    let resources = prop_oneof![3 => Just(Default::default()), 1 => demand::resources().boxed()];
    (option::of(0..6u32), option::weighted(0.3, cpu), option::weighted(0.3, memory), resources)
        .prop_map(|(replicas, cpu, memory, resources)| Quota { replicas, cpu, memory, resources, ..Quota::default() })
}

/// Returns a name that no generated node has.
pub(crate) fn other_node() -> Name {
    name("another")
}
