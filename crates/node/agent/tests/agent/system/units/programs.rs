//! Tests programs from closures that run as units of a real systemd.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use icefield_agent::{AgentConfig, ServiceUsers, Shutdown, SystemdConfig};
use icefield_api::ReplicaState;
use icefield_lab::require;

use super::{UnreachableManager, config, log, node, program};
use crate::fixture::{Fixture, check, exec, free_port, runs, signal, until};
use crate::runner::tests;

tests![
    a_program_is_the_unit_of_its_closure,
    a_program_runs_as_the_services_user,
    units_outlive_their_agent,
    replicas_keep_running_while_systemd_is_unreachable,
    drift_is_corrected_and_reported,
    a_lost_stop_request_is_repeated,
    a_missing_manager_is_reported,
];

async fn a_program_is_the_unit_of_its_closure() {
    let (mut fixture, systemd) = node().await;
    let port = free_port();
    let script = "echo \"$ICEFIELD_SERVICE $ICEFIELD_INDEX $PORT_HTTP $* $(pwd)\"; exec sleep 1000";
    let old = program(&fixture, "old", script, &["web", "--port=$PORT_HTTP", "100% $$x"]);
    fixture.want_with_ports(1, &[("web/3", &old, &[("http", port)])]);
    let pid = fixture.healthy("web/3").await;
    let beat = fixture.cluster.heartbeat(|_| true).await;
    assert_eq!(
        crate::fixture::plain_drivers(&beat),
        ["exec", "package", "nix", "gateway", "mesh", "user:*", "groups", "capabilities"]
    );
    let service = format!("icefield-n1-web-{}@3.service", old.revision().short());
    let target = format!("icefield-n1-web-3-{}.target", old.revision().short());
    assert_eq!(systemd.property(&service, "MainPID"), pid.to_string());
    assert_eq!(systemd.property(&service, "Description"), "Replica 3 of web");
    assert_eq!(systemd.property(&service, "MemoryMax"), (64 << 20).to_string());
    assert_eq!(systemd.property(&service, "Restart"), "no");
    until("it has written", || log(&fixture, "web/3").ends_with('\n')).await;
    let work = fixture.data().canonicalize().unwrap().join("replicas/web-3/work");
    assert_eq!(log(&fixture, "web/3"), format!("web 3 {port} --port={port} 100% $x {}\n", work.display()));
    // Their order depends on the revision.
    let mut own = [target.clone(), service.clone(), format!("{service}.d")];
    own.sort();
    assert_eq!(systemd.units(), own);

    // A new revision replaces the old one.
    let new = program(&fixture, "new", "exec sleep 2000", &["web"]);
    fixture.want(2, &[("web/3", &new)]);
    let is_new = |report: &icefield_api::ReplicaReport| {
        report.revision == new.revision() && report.state == ReplicaState::Healthy
    };
    let report = fixture.report("web/3", is_new).await;
    assert!(!runs(pid) && report.restarts == 0);
    assert!(systemd.units().iter().all(|name| name.contains(new.revision().short().as_str())), "{:?}", systemd.units());
    fixture.want(3, &[]);
    fixture.gone("web/3").await;
    assert!(!runs(report.pid.unwrap()) && systemd.units().is_empty(), "{:?}", systemd.units());

    // No units are left either if the replica then runs under a supervisor.
    fixture.want(4, &[("web/3", &new)]);
    fixture.healthy("web/3").await;
    let supervised = exec(&["sleep", "1000"]);
    fixture.want(5, &[("web/3", &supervised)]);
    let is_supervised = |report: &icefield_api::ReplicaReport| {
        report.revision == supervised.revision() && report.state == ReplicaState::Healthy
    };
    fixture.report("web/3", is_supervised).await;
    assert!(systemd.units().is_empty(), "{:?}", systemd.units());

    // An agent that stops its replicas leaves no units either.
    fixture.want(6, &[("web/3", &new)]);
    fixture.report("web/3", is_new).await;
    let pid = fixture.healthy("web/3").await;
    fixture.shut_down(Shutdown::Stop).await;
    assert!(!runs(pid) && systemd.units().is_empty(), "{:?}", systemd.units());
}

async fn a_program_runs_as_the_services_user() {
    let (mut fixture, systemd) = node().await;
    require::root();
    fixture.shut_down(Shutdown::Stop).await;
    for directory in ["", "s"] {
        fs::create_dir_all(fixture.path(directory)).unwrap();
        fs::set_permissions(fixture.path(directory), fs::Permissions::from_mode(0o711)).unwrap();
    }
    let own = ServiceUsers::Own { allowed: Vec::new() };
    fixture.start_with(AgentConfig { users: own, ..config(&fixture, systemd.config()) }).await;
    let script =
        "echo \"$(id -un) $USER $(grep -c 'NoNewPrivs:.1' /proc/self/status)\" > /dev/stderr; touch x; exec sleep 1000";
    let mut unit = program(&fixture, "s", script, &["web"]);
    unit.health = Some(check("test \"$$(id -un)\" = web && test -O x"));
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    assert_eq!(log(&fixture, "web/0"), "web web 1\n");
}

async fn units_outlive_their_agent() {
    let (mut fixture, systemd) = node().await;
    let unit = program(&fixture, "s", "trap 'exit 7' USR1; while :; do sleep 0.02; done", &["web"]);
    fixture.want(1, &[("web/0", &unit)]);
    let pid = fixture.healthy("web/0").await;
    fixture.kill_agent();
    assert!(runs(pid));
    fixture.start_with(config(&fixture, systemd.config())).await;
    assert_eq!(fixture.healthy("web/0").await, pid);
    let report = fixture.report("web/0", |report| report.message.is_none()).await;
    assert_eq!(report.restarts, 0);

    signal(pid, "USR1");
    let report = fixture.report("web/0", |report| report.restarts == 1 && report.pid.is_some()).await;
    assert_eq!(report.message.as_deref(), Some("restarted after: exited with status 7"));
    let pid = report.pid.unwrap();
    fixture.report("web/0", |report| report.state == ReplicaState::Healthy).await;
    fixture.kill_agent();
    signal(pid, "KILL");
    until("it is gone", || !runs(pid)).await;
    fixture.start_with(config(&fixture, systemd.config())).await;
    let report = fixture.report("web/0", |report| report.pid.is_some_and(|now| now != pid)).await;
    assert_eq!(report.message.as_deref(), Some("restarted after: killed by SIGKILL, while the agent was down"));
    assert_eq!(report.restarts, 2);

    // Changes that were made while no agent ran are applied.
    fixture.kill_agent();
    fixture.want(2, &[]);
    fixture.start_with(config(&fixture, systemd.config())).await;
    until("nothing is left", || systemd.units().is_empty()).await;
    assert!(!runs(report.pid.unwrap()));
}

async fn replicas_keep_running_while_systemd_is_unreachable() {
    let (mut fixture, systemd) = node().await;
    let unit = program(&fixture, "s", "exec sleep 1000", &["web"]);
    fixture.want(1, &[("web/0", &unit)]);
    let pid = fixture.healthy("web/0").await;
    let silence = UnreachableManager::of(&systemd);
    signal(pid, "KILL");
    tokio::time::sleep(Duration::from_millis(300)).await;
    fixture.report("web/0", |report| report.pid == Some(pid) && report.restarts == 0).await;
    drop(silence);
    let report = fixture.report("web/0", |report| report.restarts == 1 && report.pid.is_some()).await;
    assert_eq!(report.message.as_deref(), Some("restarted after: killed by SIGKILL"));

    // An agent that starts while systemd does not respond must not end the replica either.
    let pid = fixture.healthy("web/0").await;
    let silence = UnreachableManager::of(&systemd);
    fixture.kill_agent();
    fixture.start_with(config(&fixture, systemd.config())).await;
    assert_eq!(fixture.healthy("web/0").await, pid);
    drop(silence);
    assert!(runs(pid));
    signal(pid, "KILL");
    let report =
        fixture.report("web/0", |report| report.restarts == 2 && report.pid.is_some_and(|now| now != pid)).await;
    assert_eq!(report.message.as_deref(), Some("restarted after: killed by SIGKILL"));
}

async fn drift_is_corrected_and_reported() {
    let (fixture, systemd) = node().await;
    let unit = program(&fixture, "s", "exec sleep 1000", &["web"]);
    fixture.want(1, &[("web/0", &unit)]);
    let pid = fixture.healthy("web/0").await;
    let service = format!("icefield-n1-web-{}@0.service", unit.revision().short());
    let drop_in = systemd.unit(&format!("{service}.d/50-icefield.conf"));
    let declared = fs::read_to_string(&drop_in).unwrap();
    fs::write(&drop_in, declared.replace("MemoryMax=", "MemoryMax=1")).unwrap();
    fs::remove_file(systemd.unit(&service)).unwrap();
    let beat = fixture.cluster.heartbeat(|beat| !beat.drift.is_empty()).await;
    assert_eq!(beat.drift.len(), 1);
    for part in ["web/0: ", &format!("{service}, "), "50-icefield.conf in ", "has been restored"] {
        assert!(beat.drift[0].contains(part), "{:?}", beat.drift);
    }
    assert_eq!(fs::read_to_string(&drop_in).unwrap(), declared);
    until("it is loaded again", || systemd.property(&service, "MemoryMax") == (64 << 20).to_string()).await;
    assert!(runs(pid), "what runs goes on");

    // A unit that is stopped by hand counts as ended.
    systemd.systemctl(&["stop", &service]).unwrap();
    let report =
        fixture.report("web/0", |report| report.restarts == 1 && report.pid.is_some_and(|now| now != pid)).await;
    assert_eq!(report.message.as_deref(), Some("restarted after: killed by SIGTERM"));

    // So does one that is restarted by hand.
    systemd.systemctl(&["restart", &service]).unwrap();
    let report = fixture.report("web/0", |report| report.restarts == 2 && report.pid.is_some()).await;
    let reported = "restarted after: restarted outside of Icefield";
    assert_eq!(report.message.as_deref(), Some(reported));
    assert_eq!(systemd.property(&service, "MainPID"), report.pid.unwrap().to_string());
}

async fn a_lost_stop_request_is_repeated() {
    let (fixture, systemd) = node().await;
    fixture.want(1, &[("web/0", &program(&fixture, "s", "exec sleep 1000", &["web"]))]);
    fixture.healthy("web/0").await;
    let silence = UnreachableManager::of(&systemd);
    fixture.want(2, &[]);
    fixture.report("web/0", |report| report.state == ReplicaState::Stopping).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    drop(silence);
    fixture.gone("web/0").await;
    assert!(systemd.units().is_empty(), "{:?}", systemd.units());
}

async fn a_missing_manager_is_reported() {
    let mut fixture = Fixture::new().await;
    fixture.want(1, &[("web/0", &exec(&["sleep", "1000"]))]);
    fixture.start_with(config(&fixture, SystemdConfig::user(fixture.path("nothing")))).await;
    let problems = fixture.cluster.heartbeat(|beat| !beat.replicas.is_empty()).await.problems;
    let expected = "cannot run services under systemd (--systemd user)";
    assert!(problems.iter().any(|problem| problem.detail.contains(expected)), "{problems:?}");
}
