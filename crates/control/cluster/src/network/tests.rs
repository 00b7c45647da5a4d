use std::sync::Arc;

use icefield_api::{Capacity, NodeAction};
use icefield_plan::{NodeLink, NodeNetwork, PeerPath};
use icefield_spec::{Allow, Bytes, ClusterNetwork, Container, Cpu, Image, Routing, Run, ServiceName, Spec};

use super::Topology;
use crate::Command;
use crate::state::sample::{Sample, name, replica, service, spec, time};

const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];

/// Declares one container for each name.
fn containers(names: &[&str]) -> Spec {
    let mut spec = spec(&NODES, &[]);
    for full in names.iter().map(|text| name::<ServiceName>(text)) {
        let mut service = service("1", 1);
        service.unit.run = Run::Container(Box::new(Container::new(Image::Registry("app".into()))));
        service.namespace = full.namespace().map(name);
        spec.namespaces.extend(service.namespace.clone().map(|namespace| (namespace, Default::default())));
        spec.services.insert(full, service);
    }
    spec
}

/// Returns a cluster in which the n-th service of `spec` runs on the n-th node.
fn cluster(spec: &Spec, behind_nat: &[&str]) -> Sample {
    let mut sample = Sample::default();
    for (number, node) in (1..).zip(NODES) {
        sample.done(Command::Register {
            at: time(0),
            node: name(node),
            address: format!("192.0.2.{number}"),
            api: format!("https://192.0.2.{number}:7701"),
            link: NodeLink { key: Some([number; 32].into()), user_mode: false, behind_nat: behind_nat.contains(&node) },
            capacity: Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(1 << 30), ports: None },
            drivers: vec!["exec".into(), "container".into()],
            info: Default::default(),
            started: time(1),
        });
    }
    sample.apply(spec);
    for (service, node) in spec.services.keys().zip(NODES) {
        sample.place(&format!("{service}/0"), node);
    }
    sample
}

fn next(before: &Topology, sample: &Sample, millis: u64) -> Topology {
    before.next(Arc::new(sample.state.clone()), time(millis))
}

fn first(sample: &Sample) -> Topology {
    next(&Topology::default(), sample, 0)
}

fn view(topology: &Topology, node: &str) -> NodeNetwork {
    topology.view(&name(node)).unwrap().1
}

/// Returns the peers of each node.
fn peers(topology: &Topology) -> [String; 4] {
    NODES.map(|node| {
        let peers = topology.view(&name(node)).into_iter().flat_map(|(_, view)| view.peers.into_keys());
        peers.map(|peer| peer.to_string()).collect::<Vec<_>>().join(" ")
    })
}

#[test]
fn peers_follow_placement_and_policy() {
    let mut spec = containers(&["bank/db", "bank/web", "shop/web"]);
    let mut sample = cluster(&spec, &[]);
    assert_eq!(peers(&first(&sample)), ["n2", "n1", "", ""]);
    assert_eq!(view(&first(&sample), "n3").services.len(), 1, "a node learns nothing of other tenants");

    spec.services.get_mut("bank/web").unwrap().allow.push(Allow::everything(name("shop/web")));
    sample.apply(&spec);
    assert_eq!(peers(&first(&sample)), ["n2", "n1 n3", "n2", ""]);
}

#[test]
fn the_fleet_reaches_only_the_namespaced_services_that_it_names() {
    let mut spec = containers(&["bank/db", "shop/web", "watch"]);
    spec.services.get_mut("watch").unwrap().unit.uses.push(name::<ServiceName>("shop/web").into());
    assert_eq!(peers(&first(&cluster(&spec, &[]))), ["", "n3", "n2", ""]);
}

#[test]
fn plain_programs_need_the_network_only_behind_nat() {
    let spec = spec(&NODES, &[("a", "1", 1), ("b", "2", 1), ("c", "3", 1)]);
    assert_eq!(cluster(&spec, &[]).state.node_config(&name("n1")).unwrap().config.network, None);
    assert_eq!(peers(&first(&cluster(&spec, &["n3"]))), ["n3", "n3", "n1 n2", ""]);
}

#[test]
fn nodes_behind_nat_meet_at_a_relay_that_fails_over() {
    let mut spec = containers(&["a", "b", "c", "d"]);
    spec.network = Some(ClusterNetwork { routing: Routing::Direct, ..ClusterNetwork::default() });
    let mut sample = cluster(&spec, &["n1", "n2"]);
    let paths = |sample: &Sample, node| -> Vec<PeerPath> {
        view(&first(sample), node).peers.into_values().map(|peer| peer.path).collect()
    };
    assert_eq!(paths(&sample, "n1"), [PeerPath::Relayed(name("n3")), PeerPath::Tunnel, PeerPath::Tunnel]);
    assert_eq!(paths(&sample, "n3"), [PeerPath::Inbound, PeerPath::Inbound, PeerPath::Direct]);
    assert_eq!(sample.state.agent_url(&name("n2")).unwrap().to_string(), "https://192.0.2.3:61001");
    assert_eq!(view(&first(&sample), "n3").relayed_agents[&61_001].to_string(), "10.65.1.1:7701");

    sample.done(Command::Lease { at: time(9), node: name("n3"), lost: true, reason: String::new() });
    assert_eq!(paths(&sample, "n1")[0], PeerPath::Relayed(name("n4")));
    assert_eq!(sample.state.agent_url(&name("n2")).unwrap().to_string(), "https://192.0.2.4:61001");
}

#[test]
fn a_terminating_replica_stays_connected_for_its_grace_period() {
    let mut sample = cluster(&containers(&["a", "b"]), &[]);
    let before = first(&sample);
    sample.apply(&containers(&["a"]));
    let undeclared = next(&before, &sample, 1_000);
    sample.remove("b/0");
    let draining = next(&undeclared, &sample, 1_000);
    assert_eq!(peers(&draining), ["n2", "n1", "", ""]);
    assert_eq!(draining.expiry(), Some(time(18_000)));
    assert_eq!(peers(&next(&draining, &sample, 18_000)), ["", "", "", ""]);
}

#[test]
fn a_removed_node_loses_access_at_once() {
    let mut sample = cluster(&containers(&["a", "b"]), &[]);
    let before = first(&sample);
    sample.done(Command::Node { at: time(9), node: name("n2"), action: NodeAction::ForceRemove });
    let after = view(&next(&before, &sample, 0), "n1");
    assert!(after.peers.is_empty());
    assert_eq!(after.replicas().count(), 1);
}

#[test]
fn addresses_survive_other_changes_and_follow_the_range() {
    let addresses = |sample: &Sample| {
        let ip = sample.state.node_config(&name("n1")).unwrap().config.replicas[&replica("db/0")].ip;
        [ip, view(&first(sample), "n1").services["db"].virtual_address].map(Option::unwrap)
    };
    let mut sample = cluster(&containers(&["db"]), &[]);
    let before = addresses(&sample);
    let mut spec = containers(&["cache", "db"]);
    sample.apply(&spec);
    sample.place("cache/0", "n1");
    assert_eq!(addresses(&sample), before);

    let generation = sample.generation("n1");
    let range = "172.24.0.0/20".parse().unwrap();
    spec.network = Some(ClusterNetwork { range, ..ClusterNetwork::default() });
    sample.apply(&spec);
    assert!(addresses(&sample).iter().all(|address| range.contains(address)));
    assert!(sample.generation("n1") > generation);
}
