//! The exit codes and inhibitors of `switch-to-configuration`, and the timer of the NixOS module.

use super::*;

#[tokio::test]
async fn a_failed_unit_counts_only_if_the_system_has_changed_it() {
    for (unit, end, version) in
        [("other.service", SystemState::Active, "v2"), ("app.service", SystemState::RolledBack, "v1")]
    {
        let host = FakeHost::with(&["v1", "v2"]);
        let script = format!("\"$@\"; echo 'warning: the following units failed: {unit}' >&2; exit 4");
        let switch = ["sh", "-c", &script, "sh"].map(str::to_owned).to_vec();
        let mut running = host.start_with(SystemConfig { switch, ..host.config() });
        running.request_activation(host.desired("v2", 1));
        let report = running.until(true, is_final).await;
        assert_eq!(report.state, end, "{}", report.message);
        host.assert_fully_active(version);
    }
}

#[tokio::test]
async fn a_changed_inhibitor_needs_a_reboot() {
    let host = FakeHost::with(&["v1", "broker"]);
    let mut running = host.start();
    running.request_activation(host.desired("broker", 1));
    let report = running.until(true, |report| report.state == SystemState::NeedsReboot).await;
    assert_eq!(report.running, Some(host.system("v1")));
}

/// Runs the timer's script twice, as if a long time had passed in between.
fn expire_timer(host: &FakeHost) {
    let tick = || {
        let mut script = Command::new("sh");
        script
            .args(["-c", include_str!("../../../../../../../nix/rollback.sh"), "rollback.sh"])
            .envs(&host.environment);
        script.args(["data", "profiles/system", "run", "bin/reboot"].map(|name| host.path(name)));
        assert!(script.status().unwrap().success());
    };
    tick();
    host.assert_fully_active("v2");
    for entry in fs::read_dir(host.path("run")).unwrap().flatten() {
        if entry.file_name().to_string_lossy().starts_with("icefield-rollback-") {
            fs::write(entry.path(), "-100000\n").unwrap();
        }
    }
    tick();
}

#[tokio::test]
async fn the_timer_rolls_back_without_an_agent_but_never_a_confirmed_system() {
    let host = FakeHost::with(&["v1", "v2"]);
    let desired = |requested_at| PlannedSystem { confirm: Millis::new(50_000), ..host.desired("v2", requested_at) };
    let mut running = host.start();
    running.request_activation(desired(1));
    running.until(false, |report| report.state == SystemState::Confirming).await;
    running.end().await;
    expire_timer(&host);
    host.assert_fully_active("v1");

    let mut running = host.start();
    running.request_activation(desired(1));
    assert_eq!(running.until(true, is_final).await.state, SystemState::RolledBack);
    host.assert_fully_active("v1");

    running.request_activation(desired(2));
    running.until(true, |report| report.state == SystemState::Active).await;
    running.end().await;
    expire_timer(&host);
    host.assert_fully_active("v2");
}
