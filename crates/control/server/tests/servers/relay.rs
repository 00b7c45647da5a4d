//! Agents that are connected to a follower.

use std::time::{Duration, Instant};

use icefield_api::operations::WatchEndpoints;
use icefield_api::{Alive, EndpointWatch, Heartbeat, NodeState};
use icefield_client::Client;
use icefield_plan::GenerationNumber;
use icefield_spec::{Millis, Name};

use crate::harness::{Group, TIMEOUT, heartbeat, request, steady, two_replicas_placed};

/// Returns a client that keeps to a follower, once all servers answer agents themselves.
fn follower(group: &Group) -> Client {
    let client = group.client_of((group.leader() + 1) % 3).sticky();
    let started = Instant::now();
    while group
        .block_on(client.call(
            WatchEndpoints,
            [],
            &EndpointWatch { wait: Millis::new(1_000), ..EndpointWatch::default() },
        ))
        .is_err()
    {
        assert!(started.elapsed() < Duration::from_secs(20), "the follower has no endpoints");
        std::thread::sleep(Duration::from_millis(50));
    }
    client
}

#[test]
fn a_follower_sends_a_plan_without_the_units_that_the_agent_has() {
    let group = Group::start_steady(3);
    let client = follower(&group);
    let node = Name::new("n1").unwrap();
    group.block_on(async {
        two_replicas_placed(&group).await;
        let plan = async |after, known, wait| client.traced_node_config(&node, (after, known), wait).await.unwrap();
        let whole = group.client().node_config(&node, None, Duration::ZERO).await.unwrap().unwrap();
        let before = GenerationNumber::new(whole.number.get() - 1);
        let (short, _) = plan(before, whole.known_units(), TIMEOUT).await.unwrap();
        assert!(short.config.units.is_empty() && !whole.config.units.is_empty());
        assert_eq!(short.restore_omitted_units(&whole).as_ref(), Some(&whole));
        assert_eq!(plan(whole.number, String::new(), Duration::from_millis(300)).await, None);
    });
}

#[test]
fn a_follower_keeps_the_lease_of_a_quiet_node_in_a_large_fleet_and_says_when_it_is_overdue() {
    let mut group = Group::start(3);
    for at in 0..3 {
        group.end(at);
        // So one node counts as a large fleet, with a heartbeat each second and a lease of three.
        group.configs[at].cluster.heartbeats_per_second = 1;
        group.restart(at);
    }
    let client = follower(&group);
    let node = Name::new("n1").unwrap();
    group.block_on(async {
        group.client().apply(&request(0)).await.unwrap();
        let report: Heartbeat = heartbeat();
        let alive = Alive { quiet: true, ..Alive::new(report.started, report.number) };
        client.heartbeat(&node, &report).await.unwrap();
        for _ in 0..6 {
            let reply = client.alive(&node, &alive).await.unwrap();
            assert_eq!((reply.interval, reply.unknown), (Millis::new(1_000), false));
            tokio::time::sleep(Duration::from_millis(800)).await;
        }
        let events = group.client().events(None, Duration::ZERO).await.unwrap().events;
        assert!(!events.iter().any(|event| event.message.starts_with("lost")), "{events:?}");
    });
    group.wait_for(|status| status.nodes.iter().any(|known| known.name == node && known.state == NodeState::Lost));
}

#[test]
fn a_new_leader_of_a_large_fleet_gets_the_reports_from_the_agents_servers() {
    let mut group = Group::start_adjusted(3, |_, config| {
        steady(config);
        // So two nodes count as a large fleet. The stall is the margin within which a heartbeat counts as recent.
        config.cluster.heartbeats_per_second = 1;
        config.cluster.stall = Millis::new(60_000);
    });
    let client = follower(&group);
    let [attached, moved] = ["n1", "n2"].map(|node| Name::new(node).unwrap());
    let generation = group.block_on(async {
        let status = two_replicas_placed(&group).await;
        for node in &status.nodes {
            let report = Heartbeat { number: 2, generation: node.generation, ..heartbeat() };
            client.heartbeat(&node.name, &report).await.unwrap();
        }
        status.nodes[0].generation
    });
    let long_poll = {
        let client = client.clone();
        let node = attached.clone();
        group.spawn(async move { client.traced_node_config(&node, (generation, String::new()), TIMEOUT).await.is_ok() })
    };
    group.kill(group.leader());

    let status = group.wait_for(|status| status.nodes[0].applied == Some(generation));
    assert_eq!(status.nodes[1].applied, None, "its agent does not wait for a config at that server");
    let alive = Alive::new(heartbeat().started, 2);
    let is_unknown = |node| group.block_on(client.alive(node, &alive)).unwrap().unknown;
    assert_eq!([&attached, &moved].map(is_unknown), [false, true]);
    long_poll.abort();
}
