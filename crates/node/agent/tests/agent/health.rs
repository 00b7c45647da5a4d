//! Tests health checks with real processes.

use std::collections::BTreeMap;

use icefield_api::ReplicaState;
use icefield_lab::require;
use icefield_spec::{Health, Millis, Port, Probe};

use crate::fixture::{Fixture, check, exec, free_port, name, number_in, runs, sh, until};
use crate::runner::tests;

tests![
    the_readiness_check_determines_health,
    a_replica_that_fails_its_liveness_check_is_restarted,
    a_replica_that_never_is_alive_is_restarted,
    a_web_server_that_is_not_ready_is_not_restarted,
    large_check_output_is_harmless,
    a_slow_check_is_killed_with_all_that_it_started,
    a_check_leaves_nothing_behind,
];

async fn the_readiness_check_determines_health() {
    let fixture = Fixture::running().await;
    let ready = fixture.path("ready");
    let mut unit = exec(&["sleep", "1000"]);
    unit.health = Some(check(&format!("test -e {} || {{ echo not yet >&2; exit 1; }}", ready.display())));
    fixture.want(1, &[("web/0", &unit)]);
    let waiting = fixture.report("web/0", |report| report.message.is_some()).await;
    assert_eq!(waiting.state, ReplicaState::Running);
    assert_eq!(waiting.message.as_deref(), Some("sh failed with exit status: 1: not yet"));
    std::fs::write(&ready, "").unwrap();
    let healthy = fixture.report("web/0", |report| report.state == ReplicaState::Healthy).await;
    assert_eq!((healthy.pid, healthy.message), (waiting.pid, None));
}

async fn a_replica_that_fails_its_liveness_check_is_restarted() {
    let fixture = Fixture::running().await;
    let well = fixture.path("well");
    // A new process becomes healthy again.
    let mut unit = sh(&format!("echo > {}; exec sleep 1000", well.display()));
    unit.liveness = Some(check(&format!("test -e {}", well.display())));
    fixture.want(1, &[("web/0", &unit)]);
    let before = fixture.healthy("web/0").await;
    std::fs::remove_file(&well).unwrap();
    let after = fixture
        .report("web/0", |report| report.state == ReplicaState::Healthy && report.pid.is_some_and(|pid| pid != before))
        .await;
    assert_eq!(after.restarts, 1);
    let message = after.message.unwrap();
    assert_eq!(message, "restarted after: liveness check failed 2 times in a row: sh failed with exit status: 1");
}

async fn a_replica_that_never_is_alive_is_restarted() {
    let fixture = Fixture::running().await;
    let mut unit = exec(&["sleep", "1000"]);
    unit.liveness = Some(Health { grace: Millis::new(300), ..check("exit 1") });
    fixture.want(1, &[("web/0", &unit)]);
    let before = fixture.report("web/0", |report| report.pid.is_some()).await.pid;
    // A grace period can end before the first check does, and the report of a failure is soon replaced.
    let expected = Some("liveness check did not pass within 300ms: sh failed with exit status: 1");
    fixture
        .report("web/0", |report| {
            report.restarts > 0 && report.state == ReplicaState::Failed && report.message.as_deref() == expected
        })
        .await;
    fixture.report("web/0", |report| report.pid.is_some() && report.pid != before).await;
}

async fn a_web_server_that_is_not_ready_is_not_restarted() {
    require::program("python3");
    let fixture = Fixture::running().await;
    let free = free_port();
    let mut unit = exec(&["python3", "-m", "http.server", "$PORT_HTTP", "--bind", "$ICEFIELD_ADDRESS"]);
    unit.ports = BTreeMap::from([(name("http"), Port::Dynamic)]);
    let probe = |path: &str| Probe::Http { path: path.into(), port: name("http"), http: Box::default() };
    unit.health = Some(Health { probe: probe("/page"), ..check("") });
    let page = fixture.replica_path("web/0", "work/page");
    std::fs::create_dir_all(page.parent().unwrap()).unwrap();
    std::fs::write(&page, "hello").unwrap();
    fixture.want_with_ports(1, &[("web/0", &unit, &[("http", free)])]);
    let before = fixture.healthy("web/0").await;
    std::fs::remove_file(&page).unwrap();
    let unready = fixture.report("web/0", |report| report.state == ReplicaState::Unhealthy).await;
    assert_eq!(unready.message.as_deref(), Some("GET /page returned 404"));
    std::fs::write(&page, "hello").unwrap();
    assert_eq!(fixture.healthy("web/0").await, before);
}

async fn large_check_output_is_harmless() {
    let fixture = Fixture::running().await;
    let mut unit = exec(&["sleep", "1000"]);
    unit.health = Some(check("yes >&2 & sleep 0.1; kill $$!"));
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
}

async fn a_slow_check_is_killed_with_all_that_it_started() {
    let fixture = Fixture::running().await;
    let pid = fixture.path("pid");
    let mut unit = exec(&["sleep", "1000"]);
    // The child has a session of its own, and its parent exits before the check does.
    let script = format!("(setsid sh -c 'echo $$$$ > {}; exec sleep 1000' &); sleep 1000", pid.display());
    unit.health = Some(Health { timeout: Millis::new(1_000), ..check(&script) });
    fixture.want(1, &[("web/0", &unit)]);
    let started = number_in(&pid).await;
    let slow = fixture.report("web/0", |report| report.message.is_some()).await;
    assert_eq!(slow.message.as_deref(), Some("sh timed out after 1000 ms"));
    until("what the check started is killed", || !runs(started)).await;
}

async fn a_check_leaves_nothing_behind() {
    let fixture = Fixture::running().await;
    let pid = fixture.path("pid");
    let mut unit = exec(&["sleep", "1000"]);
    unit.health = Some(check(&format!("setsid sleep 1000 & echo $$! > {}; trap '' TERM; kill 0", pid.display())));
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    let started = number_in(&pid).await;
    until("what the check started is killed", || !runs(started)).await;
}
