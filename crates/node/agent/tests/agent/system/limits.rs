//! Tests memory and CPU limits.

use icefield_api::ReplicaState;
use icefield_lab::require;
use icefield_spec::{Bytes, Cpu};

use crate::fixture::{Fixture, check, exec, number_in, runs, sh, until};
use crate::runner::tests;

tests![
    an_oom_kill_is_reported,
    an_oom_kill_of_a_child_process_is_reported,
    cgroups_are_created_and_removed,
    a_health_check_has_the_limits_of_its_replica,
    kill_all_kills_processes_that_left_their_session,
];

async fn node_with_cgroups() -> Fixture {
    require::root();
    let fixture = Fixture::running().await;
    assert_eq!(fixture.cluster.heartbeat(|_| true).await.problems, [], "this test needs writable cgroups");
    fixture
}

/// Returns the PID of `web/0` once it is healthy and has become `sleep`. A check can pass while the shim still joins the cgroups.
async fn healthy_sleep(fixture: &Fixture) -> u32 {
    let pid = fixture.healthy("web/0").await;
    until("the exec", || std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sleep\n"))
        .await;
    pid
}

/// Returns the cgroups in the launch spec of `web/0`.
fn groups(fixture: &Fixture) -> Vec<String> {
    let order = std::fs::read(fixture.replica_path("web/0", "run.json")).unwrap_or_default();
    let order: serde_json::Value = serde_json::from_slice(&order).unwrap_or_default();
    let groups = order["groups"].as_array().cloned().unwrap_or_default();
    groups.iter().filter_map(|group| group.as_str().map(str::to_owned)).collect()
}

async fn an_oom_kill_is_reported() {
    let fixture = node_with_cgroups().await;
    let mut unit = exec(&["dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"]);
    unit.memory = Bytes::new(32 << 20);
    fixture.want(1, &[("web/0", &unit)]);
    let killed = fixture.report("web/0", |report| report.state == ReplicaState::Failed).await;
    assert_eq!(killed.message.as_deref(), Some("OOM-killed: out of memory (limit 32MiB)"));
}

async fn an_oom_kill_of_a_child_process_is_reported() {
    let fixture = node_with_cgroups().await;
    let mut unit = exec(&["sh", "-c", "tail /dev/zero; exec sleep 1000"]);
    unit.memory = Bytes::new(32 << 20);
    fixture.want(1, &[("web/0", &unit)]);
    let reported = fixture.report("web/0", |report| report.message.is_some()).await;
    let message = reported.message.as_deref().unwrap();
    if std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        // With cgroup v2, the kernel kills the whole replica.
        return assert_eq!(message, "OOM-killed: out of memory (limit 32MiB)");
    }
    assert_eq!((reported.state, reported.oom_kills, reported.restarts), (ReplicaState::Healthy, 1, 0), "{message}");
    let rest = " was OOM-killed: out of memory (limit 32MiB); raise the memory limit";
    let who = message.strip_suffix(rest).unwrap_or_else(|| panic!("{message}"));
    assert!(who == "a process" || who.starts_with("process tail ("), "{message}");
}

async fn cgroups_are_created_and_removed() {
    let fixture = node_with_cgroups().await;
    let mut unit = exec(&["sleep", "1000"]);
    unit.cpu = Cpu::from_millis(500);
    fixture.want(1, &[("web/0", &unit)]);
    let pid = healthy_sleep(&fixture).await;
    let groups = groups(&fixture);
    assert!(!groups.is_empty());
    for group in &groups {
        assert!(group.ends_with("/web-0") && group.contains("/icefield/n1-"), "{group}");
        let members = std::fs::read_to_string(format!("{group}/cgroup.procs")).unwrap();
        assert!(members.lines().any(|line| line == pid.to_string()), "{group}: {members:?}");
    }
    let first = |files: &[&str]| {
        let paths = groups.iter().flat_map(|group| files.iter().map(move |file| format!("{group}/{file}")));
        let mut texts = paths.filter_map(|path| std::fs::read_to_string(path).ok());
        texts.next().unwrap().trim().to_owned()
    };
    assert_eq!(first(&["memory.max", "memory.limit_in_bytes"]), "67108864");
    assert!(["50", "512"].contains(&first(&["cpu.weight", "cpu.shares"]).as_str()));
    fixture.want(2, &[]);
    fixture.gone("web/0").await;
    assert!(groups.iter().all(|group| !std::path::Path::new(group).exists()));
}

async fn a_health_check_has_the_limits_of_its_replica() {
    let fixture = node_with_cgroups().await;
    let groups = fixture.path("groups");
    let mut unit = exec(&["sleep", "1000"]);
    // The next check must not empty the file while the test reads it.
    unit.health = Some(check(&format!("cat /proc/self/cgroup > {0}.new && mv {0}.new {0}", groups.display())));
    fixture.want(1, &[("web/0", &unit)]);
    let pid = healthy_sleep(&fixture).await;
    let of_program = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    assert_eq!(std::fs::read_to_string(&groups).unwrap(), of_program);
}

/// Only its cgroup shows that such a process belongs to the replica.
async fn kill_all_kills_processes_that_left_their_session() {
    let mut fixture = node_with_cgroups().await;
    let child = fixture.path("child");
    let unit = sh(&format!("trap '' TERM; setsid sleep 1000 & echo $$! > {}; wait", child.display()));
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    let child = number_in(&child).await;
    fixture.kill_agent();
    assert_eq!(icefield_agent::kill_all(&fixture.data()).unwrap(), 1);
    assert!(!runs(child));
}
