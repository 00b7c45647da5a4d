//! Tests that singletons stop in time, whatever happens to their agent.

use std::time::{Duration, Instant};

use icefield_api::ReplicaState;
use icefield_spec::Unit;

use crate::fixture::{Fixture, exec, runs, sh, signal, until};
use crate::runner::tests;

tests![
    a_singleton_starts_only_with_a_lease,
    a_singleton_does_not_start_on_the_rest_of_an_old_lease,
    singletons_of_a_killed_agent_are_fenced_in_time,
    singletons_of_a_frozen_agent_are_fenced_in_time,
    singletons_of_a_partitioned_agent_are_fenced_in_time,
    a_quick_restart_of_the_agent_does_a_singleton_no_harm,
    fencing_kills_descendants,
];

/// The lease that the stand-in grants to singletons. An agent on a busy machine must be able to restart within it.
const LEASE: Duration = Duration::from_secs(3);
/// The servers' `fence_margin`. This bound is one of safety, not of speed: after it, the singleton starts on another node.
const FENCE_MARGIN: Duration = Duration::from_millis(500);

fn grant_lease(fixture: &Fixture) {
    fixture.cluster.grant_lease(Some(LEASE.into()));
}

fn singleton() -> Unit {
    Unit { singleton: true, ..exec(&["sleep", "1000"]) }
}

/// Waits until `pid` has exited, and asserts that this took no longer than the lease, counted from `since`.
async fn gone_in_time(pid: u32, since: Instant) {
    until("the singleton is gone", || !runs(pid)).await;
    let took = since.elapsed();
    assert!(took <= LEASE + FENCE_MARGIN, "it ran on for {took:?}");
}

async fn a_singleton_starts_only_with_a_lease() {
    let fixture = Fixture::running().await;
    fixture.want(1, &[("one/0", &singleton()), ("web/0", &exec(&["sleep", "1000"]))]);
    fixture.healthy("web/0").await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let beat = fixture.cluster.heartbeat(|_| true).await;
    assert!(!beat.replicas.iter().any(|report| report.replica.to_string() == "one/0" && report.pid.is_some()));
    grant_lease(&fixture);
    let pid = fixture.healthy("one/0").await;
    tokio::time::sleep(LEASE + FENCE_MARGIN * 2).await;
    assert!(runs(pid), "it is put off over and over");
    fixture.cluster.grant_lease(None);
    gone_in_time(pid, Instant::now()).await;
    let report = fixture.report("one/0", |report| report.state == ReplicaState::Failed).await;
    assert_eq!(
        report.message.as_deref(),
        Some("fenced: the singleton was killed because its node could not renew its lease")
    );
    grant_lease(&fixture);
    fixture.healthy("one/0").await;
}

/// The servers stop renewing the lease when a node has no singleton, as between two attempts of a job.
async fn a_singleton_does_not_start_on_the_rest_of_an_old_lease() {
    let fixture = Fixture::running().await;
    grant_lease(&fixture);
    fixture.want(1, &[("one/0", &singleton())]);
    fixture.healthy("one/0").await;
    fixture.cluster.grant_lease(None);
    tokio::time::sleep(LEASE * 2 / 3).await;
    fixture.want(2, &[("two/0", &singleton())]);
    tokio::time::sleep(LEASE / 2).await;
    grant_lease(&fixture);
    let report = fixture.report("two/0", |report| report.state == ReplicaState::Healthy).await;
    assert_eq!(report.restarts, 0, "{report:?}");
}

async fn singletons_of_a_killed_agent_are_fenced_in_time() {
    let fixture = Fixture::new().await;
    grant_lease(&fixture);
    fixture.want(1, &[("one/0", &singleton()), ("web/0", &exec(&["sleep", "1000"]))]);
    let mut agent = fixture.start_process();
    let one = fixture.healthy("one/0").await;
    let web = fixture.healthy("web/0").await;
    agent.kill().unwrap();
    agent.wait().unwrap();
    gone_in_time(one, Instant::now()).await;
    assert!(runs(web), "ordinary replicas go on");
}

async fn singletons_of_a_frozen_agent_are_fenced_in_time() {
    let fixture = Fixture::new().await;
    grant_lease(&fixture);
    fixture.want(1, &[("one/0", &singleton()), ("web/0", &exec(&["sleep", "1000"]))]);
    let mut agent = fixture.start_process();
    let one = fixture.healthy("one/0").await;
    let web = fixture.healthy("web/0").await;
    signal(agent.id(), "STOP");
    gone_in_time(one, Instant::now()).await;
    assert!(runs(web), "ordinary replicas go on");
    signal(agent.id(), "CONT");
    fixture.report("one/0", |report| report.pid.is_some_and(|pid| pid != one)).await;
    agent.kill().unwrap();
    agent.wait().unwrap();
}

async fn singletons_of_a_partitioned_agent_are_fenced_in_time() {
    let fixture = Fixture::running().await;
    grant_lease(&fixture);
    fixture.want(1, &[("one/0", &singleton()), ("web/0", &exec(&["sleep", "1000"]))]);
    let one = fixture.healthy("one/0").await;
    let web = fixture.healthy("web/0").await;
    fixture.cluster.stop();
    gone_in_time(one, Instant::now()).await;
    assert!(runs(web), "ordinary replicas go on");
}

async fn a_quick_restart_of_the_agent_does_a_singleton_no_harm() {
    let mut fixture = Fixture::running().await;
    grant_lease(&fixture);
    fixture.want(1, &[("one/0", &singleton())]);
    let pid = fixture.healthy("one/0").await;
    for _ in 0..3 {
        fixture.kill_agent();
        fixture.start().await;
        assert_eq!(fixture.healthy("one/0").await, pid);
        tokio::time::sleep(LEASE / 2).await;
    }
    assert!(runs(pid));
}

async fn fencing_kills_descendants() {
    let mut fixture = Fixture::running().await;
    grant_lease(&fixture);
    let child = fixture.path("child");
    let script = format!("trap '' TERM; setsid sleep 1000 & echo $$! > {}; wait", child.display());
    fixture.want(1, &[("one/0", &Unit { singleton: true, ..sh(&script) })]);
    let pid = fixture.healthy("one/0").await;
    let child = crate::fixture::number_in(&child).await;
    fixture.kill_agent();
    let since = Instant::now();
    gone_in_time(pid, since).await;
    gone_in_time(child, since).await;
}
