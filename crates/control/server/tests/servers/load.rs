//! Overload: a server rejects excess requests at once, and finishes what it has begun.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use icefield_api::ErrorCode;
use icefield_plan::GenerationNumber;
use icefield_spec::Name;

use crate::harness::{Group, credentials, error_body, heartbeat, request};

/// The maximum number of watches that a server has in progress.
const WATCHES: usize = 1_024;

fn connect(group: &Group) -> TcpStream {
    let stream = TcpStream::connect(group.configs[0].listen).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    stream
}

/// Raises this process's limit of open files to the maximum, because it has both ends of all connections.
fn allow_many_files() {
    let mut files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    files.current = files.maximum;
    rustix::process::setrlimit(rustix::process::Resource::Nofile, files).unwrap();
}

#[test]
fn too_many_watches_are_refused_at_once_and_keep_nothing_else_from_being_done() {
    allow_many_files();
    let group = Group::start(1);
    group.leader();
    group.block_on(group.client().apply(&request(1))).unwrap();
    let credentials = credentials();
    let watch = format!("GET /v1/events?after=1000000&wait=60000 HTTP/1.1\r\n{credentials}Connection: close\r\n\r\n");
    let ask = || {
        let mut stream = connect(&group);
        stream.write_all(watch.as_bytes()).unwrap();
        stream
    };
    let mut held: Vec<TcpStream> = (0..WATCHES).map(|_| ask()).collect();
    let until = Instant::now() + Duration::from_secs(20);
    loop {
        let mut stream = ask();
        stream.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        let mut response = String::new();
        if stream.read_to_string(&mut response).is_err() {
            // This request was accepted before some of the others, and waits.
            assert!(Instant::now() < until, "no watch is refused");
            held.push(stream);
            continue;
        }
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 429 ") && head.contains("retry-after: 1"), "{head}");
        let error = error_body(body);
        assert_eq!(error.code, ErrorCode::Overloaded);
        assert!(error.message.contains("1024 watches are in flight"), "{}", error.message);
        break;
    }
    group.block_on(async {
        let client = group.client();
        client.heartbeat(&Name::new("n1").unwrap(), &heartbeat()).await.unwrap();
        client.note("still here").await.unwrap();
        client.apply(&request(2)).await.unwrap();
        client.status(None, Duration::ZERO).await.unwrap();
        // The client waits and tries again as the response says, and is accepted once there is room.
        let waiting = tokio::spawn(async move { client.events(Some(0), Duration::from_secs(5)).await });
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(!waiting.is_finished());
        drop(held);
        assert!(!waiting.await.unwrap().unwrap().events.is_empty());
    });
}

#[test]
fn stalled_bodies_hold_no_request_slots() {
    let group = Group::start(1);
    group.leader();
    let credentials = credentials();
    let half = format!("POST /v1/apply HTTP/1.1\r\n{credentials}Content-Length: 1000\r\n\r\n{{\"spec\":");
    let held: Vec<TcpStream> = (0..100)
        .map(|_| {
            let mut stream = connect(&group);
            stream.write_all(half.as_bytes()).unwrap();
            stream
        })
        .collect();
    std::thread::sleep(Duration::from_millis(100));
    let client = group.client().retry_for(Duration::ZERO);
    group.block_on(client.apply(&request(1))).unwrap();
    drop(held);
}

#[test]
fn many_agents_wait_for_their_plans_and_hold_up_no_write() {
    let group = Group::start(1);
    group.leader();
    group.block_on(async {
        let client = group.client();
        let mut waiting = tokio::task::JoinSet::new();
        for number in 0..400 {
            let client = client.clone();
            let node = Name::new(&format!("m{number}")).unwrap();
            waiting.spawn(async move {
                client.node_config(&node, Some(GenerationNumber::NONE), Duration::from_secs(300)).await.unwrap()
            });
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        for number in 0..20 {
            client.note(&format!("note {number}")).await.unwrap();
        }
        assert!(waiting.try_join_next().is_none(), "they all still wait");
        let node = Name::new("impatient").unwrap();
        let plan = client.node_config(&node, Some(GenerationNumber::NONE), Duration::from_millis(100)).await;
        assert_eq!(plan.unwrap(), None);
    });
}

#[test]
fn a_head_that_is_too_large_is_refused() {
    let group = Group::start(1);
    group.leader();
    for head in [
        format!("GET /v1/status HTTP/1.1\r\nHost: x\r\nX-Large: {}\r\n\r\n", "x".repeat(64 << 10)),
        format!("GET /v1/status HTTP/1.1\r\nHost: x\r\n{}\r\n", "X-Many: 1\r\n".repeat(200)),
    ] {
        let mut stream = TcpStream::connect(group.configs[0].listen).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        // The server may have closed the connection before everything is written.
        let _ = stream.write_all(head.as_bytes());
        let mut response = [0; 64];
        if let Ok(length @ 1..) = stream.read(&mut response) {
            let response = String::from_utf8_lossy(&response[..length]);
            assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
        }
    }
    group.block_on(group.client().note("still here")).unwrap();
}
