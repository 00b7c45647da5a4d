//! Tests that each port belongs to the program that it was given to.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use icefield_agent::AgentConfig;
use icefield_api::ReplicaState;
use icefield_spec::{Port, RestartPolicy, Unit};

use crate::fixture::{Fixture, exec, free_port, name, runs, sh, signal, until};
use crate::runner::tests;

tests![
    a_port_that_is_in_use_is_named,
    a_replica_waits_for_the_port_of_one_that_is_stopping,
    two_replicas_can_swap_their_ports,
    a_replica_that_hijacks_the_agents_port_is_killed,
    a_replica_that_hijacks_another_replicas_port_is_killed,
    the_failure_count_survives_an_agent_restart,
];

/// Returns a unit that listens on `port` as soon as nobody else does, and creates the file `taken` then.
fn listener(port: u16, taken: &Path) -> Unit {
    let script = "import socket, sys, time\n\
                  while True:\n\
                  \x20   s = socket.socket()\n\
                  \x20   s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)\n\
                  \x20   try: s.bind(('127.0.0.1', int(sys.argv[1]))); s.listen(); open(sys.argv[2], 'w'); time.sleep(1000)\n\
                  \x20   except OSError: s.close(); time.sleep(0.005)\n";
    exec(&["python3", "-c", script, &port.to_string(), taken.to_str().unwrap()])
}

fn is_used(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_err()
}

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

async fn a_replica_that_hijacks_the_agents_port_is_killed() {
    let mut fixture = Fixture::new().await;
    let listen = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let config = |fixture: &Fixture| AgentConfig { listen, ..fixture.config() };
    fixture.start_with(config(&fixture)).await;
    fixture.want(1, &[("thief/0", &listener(listen.port(), &fixture.path("taken")))]);
    let thief = fixture.healthy("thief/0").await;
    fixture.kill_agent();
    until("it has the port", || fixture.path("taken").exists()).await;
    fixture.start_with(config(&fixture)).await;
    assert_eq!(fixture.api(), listen);
    let report = fixture.report("thief/0", |report| report.restarts == 1).await;
    let message = report.message.unwrap();
    assert!(message.contains(&format!("it had taken port {}, which belongs to the agent", listen.port())), "{message}");
    assert!(!runs(thief));
}

async fn a_replica_that_hijacks_another_replicas_port_is_killed() {
    let fixture = Fixture::running().await;
    let port = free_port();
    // It takes a while to listen, so the thief comes first.
    let mut owner = sh(&format!("sleep 0.2; exec python3 -m http.server -b 127.0.0.1 {port}"));
    owner.ports = BTreeMap::from([(name("http"), Port::Tcp(port))]);
    let thief = listener(port, &fixture.path("taken"));
    let ports = &[("http", port)][..];
    fixture.want_with_ports(1, &[("shop/0", &owner, ports)]);
    let first = fixture.healthy("shop/0").await;
    until("it listens", || is_used(port)).await;
    fixture.want_with_ports(2, &[("shop/0", &owner, ports), ("thief/0", &thief, &[])]);
    fixture.healthy("thief/0").await;
    signal(first, "KILL");
    let robbed = fixture.report("thief/0", |report| report.restarts > 0).await;
    assert!(robbed.message.unwrap().contains(&format!("it had taken port {port}, which belongs to shop/0")));
    fixture.report("shop/0", |report| report.state == ReplicaState::Healthy).await;
    let report = fixture.report("thief/0", |_| true).await;
    assert_eq!(report.state, ReplicaState::Failed, "it waits, so that it is not faster the next time");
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
