//! Tests the life of a replica under a running agent: start, end, restart, stop.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use icefield_agent::{AgentConfig, Shutdown, Timings};
use icefield_api::ReplicaState;
use icefield_lab::write_script;
use icefield_spec::{Millis, Port, Run};

use crate::fixture::{Fixture, exec, free_port, name, number_in, runs, sh, signal, until};
use crate::runner::tests;

tests![
    a_replica_starts_and_is_healthy,
    a_killed_replica_is_restarted,
    a_crash_loop_backs_off,
    an_unassigned_replica_is_stopped_gracefully,
    a_stubborn_replica_is_killed,
    stopping_a_replica_kills_its_descendants,
    a_missing_executable_is_reported_and_retried,
    a_unit_without_driver_is_refused_once,
    a_replica_gets_its_identity_in_the_environment,
    an_agent_that_stops_stops_its_replicas,
    a_volume_outlives_its_replica,
    only_the_agent_of_a_small_fleet_asks_for_a_stream,
];

/// Longer than any test waits.
const NEVER: Duration = Duration::from_secs(3_600);

async fn running_with(timings: Timings) -> Fixture {
    let mut fixture = Fixture::new().await;
    fixture.start_with(AgentConfig { timings, ..fixture.config() }).await;
    fixture
}

async fn only_the_agent_of_a_small_fleet_asks_for_a_stream() {
    let mut fixture = Fixture::new().await;
    fixture.cluster.set_interval(Millis::new(600));
    fixture.start().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!fixture.cluster.was_asked_for_stream());
    fixture.cluster.set_interval(Millis::new(500));
    until("a stream", || fixture.cluster.was_asked_for_stream()).await;
}

async fn a_replica_starts_and_is_healthy() {
    let fixture = Fixture::running().await;
    fixture.want(1, &[("web/0", &exec(&["sleep", "1000"]))]);
    let running = fixture.report("web/0", |report| report.state == ReplicaState::Running).await;
    let healthy = fixture.report("web/0", |report| report.state == ReplicaState::Healthy).await;
    assert_eq!(running.pid, healthy.pid);
    assert_eq!((healthy.restarts, healthy.message), (0, None));
    assert!(runs(healthy.pid.unwrap()));
    let beat = fixture.cluster.heartbeat(|_| true).await;
    assert_eq!(beat.generation.get(), 1);
    assert_eq!(
        crate::fixture::plain_drivers(&beat),
        ["exec", "package", "gateway", "mesh", "user:*", "groups", "capabilities"]
    );
}

/// The core's unit tests show that there is no pause, and `icefield-bench replica-kill` measures the time.
async fn a_killed_replica_is_restarted() {
    let fixture = Fixture::running().await;
    fixture.want(1, &[("web/0", &exec(&["sleep", "1000"]))]);
    let before = fixture.healthy("web/0").await;
    signal(before, "KILL");
    let after = fixture.report("web/0", |report| report.pid.is_some_and(|pid| pid != before)).await;
    assert_eq!((after.restarts, after.message.as_deref()), (1, Some("restarted after: killed by SIGKILL")));
    assert!(runs(after.pid.unwrap()) && !runs(before));
}

async fn a_crash_loop_backs_off() {
    let fixture = running_with(Timings { healthy_after: NEVER, ..Timings::default() }).await;
    let began = Instant::now();
    let starts = fixture.path("starts");
    fixture.want(1, &[("web/0", &sh(&format!("echo >> {}; exit 3", starts.display())))]);
    let failed = fixture.report("web/0", |report| report.state == ReplicaState::Failed).await;
    assert_eq!(failed.message.as_deref(), Some("exited with status 3"));
    until("five starts", || std::fs::read_to_string(&starts).unwrap().lines().count() >= 5).await;
    // The pauses between them are 100, 200, 400 and 800 ms.
    assert!(began.elapsed() >= Duration::from_millis(1_500), "{:?}", began.elapsed());
}

async fn an_unassigned_replica_is_stopped_gracefully() {
    let fixture = Fixture::running().await;
    let output = fixture.path("said");
    let script = format!("trap 'echo bye > {0}; exit 0' TERM; : > {0}; while :; do sleep 0.05; done", output.display());
    let mut polite = sh(&script);
    polite.stop_grace = NEVER.into();
    let other = exec(&["sleep", "1000"]);
    fixture.want(1, &[("web/0", &polite), ("web/1", &other)]);
    fixture.healthy("web/0").await;
    let kept = fixture.healthy("web/1").await;
    until("it handles the signal", || output.exists()).await;
    fixture.want(2, &[("web/1", &other)]);
    fixture.gone("web/0").await;
    assert_eq!(std::fs::read_to_string(&output).unwrap(), "bye\n");
    assert!(!fixture.replica_path("web/0", "").exists(), "its directory is gone too");
    assert_eq!(fixture.healthy("web/1").await, kept, "the other one was left alone");
}

async fn a_stubborn_replica_is_killed() {
    let fixture = running_with(Timings { kill_retry_interval: NEVER, ..Timings::default() }).await;
    let ready = fixture.path("ready");
    let stubborn = sh(&format!("trap '' TERM; : > {}; while :; do sleep 0.05; done", ready.display()));
    fixture.want(1, &[("web/0", &stubborn)]);
    let pid = fixture.healthy("web/0").await;
    until("it ignores the signal", || ready.exists()).await;
    let asked = Instant::now();
    fixture.want(2, &[]);
    fixture.report("web/0", |report| report.state == ReplicaState::Stopping).await;
    fixture.gone("web/0").await;
    assert!(asked.elapsed() >= stubborn.stop_grace.duration(), "{:?}", asked.elapsed());
    assert!(!runs(pid));
}

async fn stopping_a_replica_kills_its_descendants() {
    let fixture = Fixture::running().await;
    let near = fixture.path("near");
    let far = fixture.path("far");
    // One child is in the program's own group. The other has left its group, its session and its parent.
    let script = format!(
        "sleep 1000 & echo $$! > {}; (setsid sh -c 'echo $$$$ > {}; exec sleep 1000' &); sleep 1000",
        near.display(),
        far.display()
    );
    fixture.want(1, &[("web/0", &sh(&script))]);
    let pid = fixture.healthy("web/0").await;
    let near = number_in(&near).await;
    let far = number_in(&far).await;
    assert!(runs(near) && runs(far));
    signal(pid, "KILL");
    fixture.report("web/0", |report| report.restarts == 1 && report.pid.is_some()).await;
    assert!(!runs(near) && !runs(far), "left over: {} {}", runs(near), runs(far));
}

async fn a_missing_executable_is_reported_and_retried() {
    let fixture = Fixture::running().await;
    let program = fixture.path("late");
    fixture.want(1, &[("web/0", &exec(&[program.to_str().unwrap()])), ("web/1", &exec(&["python4"]))]);
    let missing = fixture.report("web/1", |report| report.state == ReplicaState::Failed).await;
    let message = missing.message.unwrap();
    assert!(message.starts_with("python4: executable not found in PATH ("), "{message}");
    fixture.report("web/0", |report| report.state == ReplicaState::Failed).await;
    write_script(&program, "#!/bin/sh\nsleep 1000\n");
    fixture.healthy("web/0").await;
}

async fn a_unit_without_driver_is_refused_once() {
    let fixture = Fixture::running().await;
    let mut unit = exec(&["true"]);
    unit.run = Run::Nixos(Box::default());
    fixture.want(1, &[("web/0", &unit)]);
    let refused = fixture.report("web/0", |report| report.state == ReplicaState::Failed).await;
    assert_eq!(refused.message.as_deref(), Some("this agent has no nixos driver, which needs root, Nix and Podman"));
    tokio::time::sleep(Duration::from_millis(400)).await;
    fixture.cluster.forget();
    let later = fixture.report("web/0", |_| true).await;
    assert!(later.since >= Millis::new(400), "it was not tried again: {later:?}");
    fixture.want(2, &[("web/0", &exec(&["sleep", "1000"]))]);
    fixture.healthy("web/0").await;
}

async fn a_replica_gets_its_identity_in_the_environment() {
    let fixture = Fixture::running().await;
    let reported = fixture.path("told");
    let mut unit = sh(&format!("pwd > {0}.new; env | sort >> {0}.new; mv {0}.new {0}; sleep 1000", reported.display()));
    unit.ports = BTreeMap::from([(name("http"), Port::Dynamic)]);
    unit.env = BTreeMap::from([("URL".to_owned(), "http://$ICEFIELD_ADDRESS:$PORT_HTTP".to_owned())]);
    let port = free_port();
    fixture.want_with_ports(1, &[("web-api/7", &unit, &[("http", port)])]);
    until("it told", || reported.exists()).await;
    let text = std::fs::read_to_string(&reported).unwrap();
    let data = fixture.data().canonicalize().unwrap();
    let mut lines = text.lines();
    assert_eq!(lines.next(), fixture.replica_path("web-api/7", "work").canonicalize().unwrap().to_str());
    let revision = unit.revision().to_string();
    let endpoints = data.join("endpoints").display().to_string();
    let expected = [
        ("ICEFIELD_ADDRESS", "127.0.0.1"),
        ("ICEFIELD_CLUSTER", "test"),
        ("ICEFIELD_ENDPOINTS", &endpoints),
        ("ICEFIELD_INDEX", "7"),
        ("ICEFIELD_NODE", "n1"),
        ("ICEFIELD_REVISION", &revision),
        ("ICEFIELD_SERVICE", "web-api"),
        ("PORT_HTTP", &port.to_string()),
        ("URL", &format!("http://127.0.0.1:{port}")),
    ];
    // The shell adds some variables of its own.
    let reported: Vec<_> = lines.filter_map(|line| line.split_once('=')).collect();
    let given = reported.iter().filter(|(name, _)| !["PATH", "PWD", "OLDPWD", "SHLVL", "_"].contains(name));
    assert_eq!(given.copied().collect::<Vec<_>>(), expected, "and nothing of the agent's own environment");
}

async fn an_agent_that_stops_stops_its_replicas() {
    let mut fixture = Fixture::running().await;
    let unit = exec(&["sleep", "1000"]);
    fixture.want(1, &[("web/0", &unit), ("web/1", &unit)]);
    let pids = [fixture.healthy("web/0").await, fixture.healthy("web/1").await];
    fixture.shut_down(Shutdown::Stop).await;
    assert!(pids.iter().all(|pid| !runs(*pid)));
    assert!(fixture.replica_path("web/0", "work").exists(), "what it has is kept");
    fixture.start().await;
    let again = fixture.report("web/0", |report| report.state == ReplicaState::Healthy).await;
    assert_ne!(again.pid, Some(pids[0]));
}

async fn a_volume_outlives_its_replica() {
    let fixture = Fixture::running().await;
    let mut unit = sh("echo run >> $VOLUME_DATA/runs; pwd; sleep 1000");
    unit.volumes.insert(name("data"), icefield_spec::Volume::default());
    fixture.want(1, &[("db/2", &unit)]);
    fixture.healthy("db/2").await;
    let runs = fixture.volume("db/2").join("data/runs");
    until("it wrote", || runs.exists()).await;
    fixture.want(2, &[]);
    until("it is gone", || !fixture.replica_path("db/2", "work").exists()).await;
    assert_eq!(std::fs::read_to_string(&runs).unwrap(), "run\n", "what it wrote is kept");
    fixture.want(3, &[("db/2", &unit)]);
    until("it wrote again", || std::fs::read_to_string(&runs).unwrap() == "run\nrun\n").await;
}
