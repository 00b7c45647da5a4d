//! Heartbeats in a stream.

use std::time::{Duration, Instant};

use icefield_api::{Alive, Heartbeat};
use icefield_client::{Client, HeartbeatStream};
use icefield_raft::Timings;
use icefield_spec::Name;

use crate::harness::{Group, heartbeat, request, send_with, two_replicas_placed, wait_until};

/// Sends a report, and returns its keepalive and an open stream.
async fn streaming(client: &Client, node: &Name, report: &Heartbeat) -> (Alive, HeartbeatStream) {
    let alive = Alive::new(report.started, report.number);
    let started = Instant::now();
    loop {
        let mut stream = HeartbeatStream::default();
        client.heartbeat(node, report).await.unwrap();
        stream.send(client, node, &alive).await.unwrap();
        // Servers take streams only once they know that all of them can.
        if stream.is_open() {
            return (alive, stream);
        }
        assert!(started.elapsed() < Duration::from_secs(20), "no stream is opened");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn is_any_lost(group: &Group) -> bool {
    let events = group.client().events(None, Duration::ZERO).await.unwrap().events;
    events.iter().any(|event| event.message.starts_with("lost"))
}

#[test]
fn a_stream_keeps_a_lease_and_goes_on_as_requests_when_its_server_ends() {
    let mut group = Group::start_with(3, Timings::with_heartbeat(Duration::from_millis(250)));
    let leader = group.leader();
    let node = Name::new("n1").unwrap();
    let follower = (leader + 1) % 3;
    let client = group.client().sticky().starting_with(follower);
    let (alive, mut stream) = group.block_on(async {
        group.client().apply(&request(0)).await.unwrap();
        let (alive, mut stream) = streaming(&client, &node, &heartbeat()).await;
        // This is longer than the lease.
        for _ in 0..15 {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let reply = stream.send(&client, &node, &alive).await.unwrap();
            assert!(stream.is_open() && !reply.unknown && reply.time.is_some());
            assert_eq!(reply.leader, Some(group.url(leader)), "the fleet is small");
        }
        assert!(!is_any_lost(&group).await);
        assert!(stream.send(&client, &node, &Alive { number: 99, ..alive }).await.unwrap().unknown);
        (alive, stream)
    });
    let started = Instant::now();
    group.end(follower);
    // An idle stream ends by itself after ten seconds.
    assert!(started.elapsed() < Duration::from_secs(9), "the server does not wait for the stream");
    group.block_on(stream.send(&client, &node, &alive)).unwrap();
    assert!(!stream.is_open());
    wait_until("the node is lost", || group.block_on(is_any_lost(&group)));
}

#[test]
fn a_new_stream_of_a_node_ends_the_one_before() {
    let group = Group::start(1);
    let client = group.client();
    let node = Name::new("n1").unwrap();
    group.block_on(async {
        client.apply(&request(0)).await.unwrap();
        let (_, mut old) = streaming(&client, &node, &heartbeat()).await;
        let (alive, mut new) = streaming(&client, &node, &heartbeat()).await;
        for stream in [&mut old, &mut new] {
            assert!(!stream.send(&client, &node, &alive).await.unwrap().unknown, "no heartbeat is lost");
        }
        assert_eq!((old.is_open(), new.is_open()), (false, true));
    });
}

#[test]
fn endpoints_come_in_a_request_of_their_own() {
    let group = Group::start_steady(1);
    let client = group.client();
    let node = Name::new("n1").unwrap();
    group.block_on(async {
        two_replicas_placed(&group).await;
        let (alive, mut stream) = streaming(&client, &node, &heartbeat()).await;
        let report =
            Heartbeat { number: alive.number + 1, endpoints: [("web".parse().unwrap(), None)].into(), ..heartbeat() };
        client.heartbeat(&node, &report).await.unwrap();
        let reply = stream.send(&client, &node, &Alive { number: report.number, ..alive }).await.unwrap();
        assert_eq!((reply.endpoints.len(), reply.leader, stream.is_open()), (1, None, false));
    });
}

#[test]
fn a_stream_ends_at_the_first_line_that_is_no_heartbeat() {
    let group = Group::start(1);
    let good = group.block_on(async {
        group.client().apply(&request(0)).await.unwrap();
        serde_json::to_string(&streaming(&group.client(), &Name::new("n1").unwrap(), &heartbeat()).await.0).unwrap()
    });
    let send = |body: String| {
        group.block_on(send_with(format!("{}/v1/nodes/n1/alive/stream", group.url(0)), "POST", &body, &[]))
    };
    let answered = send(format!("{good}\n").repeat(3));
    assert_eq!(answered.text.lines().count(), 3);
    assert_eq!(answered.head["connection"], "close", "no other request may follow a stream");
    let started = Instant::now();
    assert_eq!(send(format!("{good}\n{}", "\n".repeat(30))).text.lines().count(), 31);
    assert!(started.elapsed() >= Duration::from_millis(300), "a flood is answered at the server's pace");
    assert_eq!(send(format!("\n{good}\n")).status, 400, "there is nothing to repeat");
    for bad in ["junk\n".to_owned(), format!("{}{good}\n", " ".repeat(1_024))] {
        assert_eq!(send(format!("{bad}{good}\n")).status, 400, "{bad:?}");
        assert_eq!(send(format!("{good}\n{bad}{good}\n")).text.lines().count(), 1, "{bad:?}");
    }
}

#[test]
fn a_leader_that_is_cut_off_tells_its_agents() {
    let mut group = Group::start_steady(3);
    let leader = group.leader();
    let node = Name::new("n1").unwrap();
    let report = heartbeat();
    let reply = |group: &Group| group.block_on(group.client_of(leader).heartbeat(&node, &report));
    wait_until("the node has joined", || reply(&group).is_ok_and(|reply| !reply.no_quorum));
    group.kill((leader + 1) % 3);
    group.kill((leader + 2) % 3);
    wait_until("the leader has no quorum", || reply(&group).is_ok_and(|reply| reply.no_quorum));
}
