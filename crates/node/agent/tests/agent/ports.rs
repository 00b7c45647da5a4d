//! Tests that each port belongs to the program that it was given to.

use std::collections::BTreeMap;
use std::net::TcpListener;

use icefield_api::ReplicaState;
use icefield_spec::{Port, RestartPolicy, Unit};

use crate::fixture::{Fixture, exec, free_port, name, sh, signal, until};
use crate::runner::tests;

tests![
    a_port_that_is_in_use_is_named,
    a_replica_waits_for_the_port_of_one_that_is_stopping,
    two_replicas_can_swap_their_ports,
    the_failure_count_survives_an_agent_restart,
];

async fn a_port_that_is_in_use_is_named() {
    let fixture = Fixture::running().await;
    let port = free_port();
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let mut unit = exec(&["sleep", "1000"]);
    unit.ports = BTreeMap::from([(name("http"), Port::Dynamic)]);
    fixture.want_with_ports(1, &[("web/0", &unit, &[("http", port)])]);
    let failed = fixture.report("web/0", |report| report.state == ReplicaState::Failed).await;
    let own = std::fs::read_to_string("/proc/self/comm").unwrap();
    let user = format!("{} (PID {})", own.trim(), std::process::id());
    assert_eq!(failed.message, Some(format!("port {port} is in use by {user}").into()));
    fixture.cluster.heartbeat(|beat| beat.foreign_ports.contains(&port)).await;
    drop(listener);
    fixture.healthy("web/0").await;
    fixture.cluster.heartbeat(|beat| !beat.foreign_ports.contains(&port)).await;
}

async fn a_replica_waits_for_the_port_of_one_that_is_stopping() {
    let fixture = Fixture::running().await;
    let port = free_port();
    let mut old = sh(&format!("trap '' TERM; exec python3 -m http.server -b 127.0.0.1 {port}"));
    let mut new = exec(&["sleep", "1000"]);
    for unit in [&mut old, &mut new] {
        unit.ports = BTreeMap::from([(name("http"), Port::Dynamic)]);
    }
    fixture.want_with_ports(1, &[("api/2", &old, &[("http", port)])]);
    let stopping = fixture.healthy("api/2").await;
    until("it has the port", || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()).await;
    fixture.want_with_ports(2, &[("web/2", &new, &[("http", port)])]);
    let waiting = fixture.report("web/2", |report| report.message.is_some()).await;
    assert_eq!(waiting.message, Some(format!("waiting for port {port}, until api/2 has stopped").into()));
    signal(stopping, "KILL");
    let report = fixture.report("web/2", |report| report.state == ReplicaState::Healthy).await;
    assert_eq!(report.restarts, 0);
}

async fn two_replicas_can_swap_their_ports() {
    let fixture = Fixture::running().await;
    let unit = |version: u32| Unit {
        ports: BTreeMap::from([(name("http"), Port::Dynamic)]),
        ..sh(&format!("trap '' TERM; exec sleep 100{version}"))
    };
    let first = [("http", free_port())];
    let second = [("http", free_port())];
    fixture.want_with_ports(1, &[("api/0", &unit(1), &first), ("web/0", &unit(2), &second)]);
    let old = [fixture.healthy("api/0").await, fixture.healthy("web/0").await];
    fixture.want_with_ports(2, &[("api/0", &unit(1), &second), ("web/0", &unit(3), &first)]);
    for replica in ["api/0", "web/0"] {
        let report = fixture.report(replica, |report| report.state == ReplicaState::Stopping).await;
        assert!(report.message.unwrap().contains("waiting for port"));
    }
    for pid in old {
        signal(pid, "KILL");
    }
    fixture.healthy("api/0").await;
    fixture.healthy("web/0").await;
}

async fn the_failure_count_survives_an_agent_restart() {
    let mut fixture = Fixture::running().await;
    let unit = Unit { restart: RestartPolicy { attempts: Some(3), ..RestartPolicy::default() }, ..sh("exit 1") };
    fixture.want(1, &[("web/0", &unit)]);
    fixture.report("web/0", |report| report.restarts >= 2).await;
    fixture.kill_agent();
    fixture.start().await;
    let last = |report: &icefield_api::ReplicaReport| {
        report.message.as_ref().is_some_and(|message| message.contains("restart limit reached"))
    };
    let report = fixture.report("web/0", last).await;
    assert!(report.restarts <= 5, "the failure count was reset: {report:?}");
}
