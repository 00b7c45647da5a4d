//! Tests activations on a simulated host: with the real Nix, a profile, and systems that fail on command.

mod nixos;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use icefield_api::{DriverCheck, NodeInfo, SystemReport, SystemState};
use icefield_lab::require;
use icefield_nix::Sources;
use icefield_plan::{GenerationNumber, PlannedSystem};
use icefield_runtime::time::Uptime;
use icefield_spec::{Health, Millis, Probe, StorePath, Timestamp};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::DriverResults;
use crate::activation::{Activation, ActivationInput, SystemConfig};

const SCRIPT: &str = include_str!("../../../tests/host/host.sh");
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

struct FakeHost {
    root: TempDir,
    environment: BTreeMap<String, String>,
}

/// The activation of a running agent.
struct Running {
    input: watch::Sender<ActivationInput>,
    contact: watch::Sender<Uptime>,
    reports: watch::Receiver<SystemReport>,
    task: JoinHandle<()>,
}

impl FakeHost {
    /// Creates a host with these systems that runs the first one.
    fn with(systems: &[&str]) -> Self {
        require::program("nix");
        let root = tempfile::tempdir().unwrap();
        let laid_out =
            Command::new("sh").args(["-c", SCRIPT, "host.sh"]).arg(root.path()).args(systems).output().unwrap();
        assert!(laid_out.status.success(), "{}", String::from_utf8_lossy(&laid_out.stderr));
        let reported = String::from_utf8(laid_out.stdout).unwrap();
        let mut environment: BTreeMap<String, String> = reported
            .lines()
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        let path = std::env::var("PATH").unwrap();
        environment.insert("PATH".into(), format!("{}/bin:{path}", root.path().display()));
        Self { root, environment }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn config(&self) -> SystemConfig {
        SystemConfig {
            profile: self.path("profiles/system"),
            run: self.path("run"),
            environment: self.environment.clone(),
            sources: Sources::default(),
            switch: Vec::new(),
            reboot: vec![self.path("bin/reboot").display().to_string()],
            boot_id: self.path("boot-id"),
        }
    }

    fn system(&self, version: &str) -> StorePath {
        resolve_link(&self.path("nix/systems").join(version))
    }

    fn inject_failure(&self, lines: &str) {
        fs::write(self.path("trouble"), lines).unwrap();
    }

    fn desired(&self, version: &str, requested_at: u64) -> PlannedSystem {
        PlannedSystem {
            path: self.system(version),
            requested_at: Timestamp::from_millis(requested_at),
            reboot: Default::default(),
            drained: false,
            healthy_for: Millis::new(200),
            confirm: Millis::new(4_000),
            health: None,
        }
    }

    fn start(&self) -> Running {
        self.start_with(self.config())
    }

    fn start_with(&self, config: SystemConfig) -> Running {
        let data = self.path("data");
        fs::create_dir_all(&data).unwrap();
        let activation = Activation::open(config, &data).unwrap();
        let (input, to_go_by) = watch::channel(ActivationInput::default());
        let (contact, contacts) = watch::channel(Uptime::START);
        let (reported, reports) = watch::channel(SystemReport::default());
        let task = tokio::spawn(activation.run(to_go_by, contacts, reported));
        Running { input, contact, reports, task }
    }

    /// Asserts that a system is completely active and undamaged: in the profile, running, and used at the next boot.
    fn assert_fully_active(&self, version: &str) {
        let expected = self.system(version);
        for link in ["profiles/system", "run/current-system", "boot/default"] {
            assert_eq!(resolve_link(&self.path(link)), expected, "{link}");
        }
        let verified = Command::new("nix-store")
            .args(["--verify-path", expected.as_str()])
            .envs(&self.environment)
            .output()
            .unwrap();
        assert!(verified.status.success());
    }
}

fn resolve_link(link: &Path) -> StorePath {
    StorePath::new(fs::canonicalize(link).unwrap().to_str().unwrap()).unwrap()
}

impl Running {
    fn request_activation(&self, desired: PlannedSystem) {
        let replicas = BTreeSet::from(["web/0".parse().unwrap()]);
        self.input.send_replace(ActivationInput {
            generation: GenerationNumber::new(7),
            desired: Some(desired),
            planned: replicas.clone(),
            healthy: replicas,
            drivers: None,
        });
    }

    /// Waits for a matching report. If `in_contact` is true, the servers stay reachable meanwhile.
    async fn until(&mut self, in_contact: bool, done: impl Fn(&SystemReport) -> bool) -> SystemReport {
        let reports = &mut self.reports;
        let contact = &self.contact;
        let waits = async {
            loop {
                if in_contact {
                    contact.send_replace(Uptime::now());
                }
                let _ = tokio::time::timeout(Duration::from_millis(50), reports.changed()).await;
                let report = reports.borrow().clone();
                if done(&report) {
                    return report;
                }
            }
        };
        let outcome = tokio::time::timeout(WAIT_TIMEOUT, waits).await;
        outcome.unwrap_or_else(|_| panic!("stays at {:?}", *self.reports.borrow()))
    }

    async fn end(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

fn is_final(report: &SystemReport) -> bool {
    report.state.is_final()
}

#[tokio::test]
async fn a_node_activates_its_system() {
    let host = FakeHost::with(&["v1", "v2"]);
    let mut running = host.start();
    running.request_activation(host.desired("v2", 1));
    let report = running.until(true, is_final).await;
    assert_eq!((report.state, report.running), (SystemState::Active, Some(host.system("v2"))), "{}", report.message);
    host.assert_fully_active("v2");
    let number = fs::read_link(host.path("profiles/system")).unwrap();
    assert_eq!(number, Path::new("system-2-link"), "the plain profile, so that others find their way");
    running.end().await;
    // The next agent finds the system active.
    let mut running = host.start();
    running.request_activation(host.desired("v2", 1));
    running.until(false, is_final).await;
}

#[tokio::test]
async fn a_missing_system_is_fetched() {
    let host = FakeHost::with(&["v1", "v2"]);
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).envs(&host.environment).output().unwrap();
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    };
    let path = host.system("v2");
    let cache = format!("file://{}", host.path("cache").display());
    let desired = host.desired("v2", 1);
    run("nix", &["--extra-experimental-features", "nix-command", "copy", "--to", &cache, path.as_str()]);
    fs::remove_file(host.path("nix/systems/v2")).unwrap();
    run("nix-store", &["--delete", path.as_str()]);
    assert!(!Path::new(path.as_str()).exists());
    let sources = Sources { substituters: vec![cache], ..Sources::default() };
    let mut running = host.start_with(SystemConfig { sources, ..host.config() });
    running.request_activation(desired);
    let report = running.until(true, is_final).await;
    assert_eq!((report.state, report.running), (SystemState::Active, Some(path)), "{}", report.message);
}

#[tokio::test]
async fn any_failure_or_hang_keeps_the_previous_system() {
    for (step, how, end) in [
        ("realise", "fail", SystemState::Failed),
        ("realise", "hang", SystemState::Failed),
        ("verify", "fail", SystemState::Failed),
        ("set", "fail", SystemState::RolledBack),
        ("set", "hang", SystemState::RolledBack),
        ("switch", "fail", SystemState::RolledBack),
        ("switch", "hang", SystemState::RolledBack),
    ] {
        let host = FakeHost::with(&["v1", "v2"]);
        host.inject_failure(&format!("{step} v2 {how}\n"));
        let mut running = host.start();
        running.request_activation(PlannedSystem { confirm: Millis::new(1_000), ..host.desired("v2", 1) });
        let report = running.until(true, is_final).await;
        assert_eq!(report.state, end, "{step} {how}: {}", report.message);
        let expected = if how == "hang" { "timed out after" } else { "goes wrong, as it was told to" };
        assert!(report.message.contains(expected), "{step} {how}: {}", report.message);
        host.assert_fully_active("v1");
        // A failed system is retried only on request.
        host.inject_failure("");
        running.request_activation(host.desired("v2", 2));
        let report = running
            .until(true, |report| report.requested_at == Timestamp::from_millis(2) && report.state.is_final())
            .await;
        assert_eq!(report.state, SystemState::Active, "{}", report.message);
        running.end().await;
    }
}

#[tokio::test]
async fn a_node_that_loses_the_servers_rolls_back_even_after_an_agent_restart() {
    let host = FakeHost::with(&["v1", "v2"]);
    let mut running = host.start();
    running.request_activation(host.desired("v2", 1));
    running.until(false, |report| report.state == SystemState::Confirming).await;
    running.end().await;
    let mut running = host.start();
    running.request_activation(host.desired("v2", 1));
    running.until(false, |report| report.running == Some(host.system("v1"))).await;
    let report = running.until(true, is_final).await;
    assert_eq!(report.state, SystemState::RolledBack);
    assert_eq!(report.message, "not confirmed within 4s: no server is reachable");
    host.assert_fully_active("v1");
}

#[tokio::test]
async fn a_system_whose_drivers_fail_is_rolled_back_unless_they_failed_before() {
    let host = FakeHost::with(&["v1", "v2"]);
    let mut running = host.start();
    let results = |check: DriverCheck| {
        let info = NodeInfo { driver_checks: [("container".parse().unwrap(), check)].into(), ..NodeInfo::default() };
        Some(DriverResults { info, began: Uptime::now(), is_final: true })
    };
    let broken = || DriverCheck::Failed("crun exits".into());
    for (request, before, end) in
        [(1, DriverCheck::Passed, SystemState::RolledBack), (2, broken(), SystemState::Active)]
    {
        let desired = Some(PlannedSystem { confirm: Millis::new(600_000), ..host.desired("v2", request) });
        running.input.send_replace(ActivationInput { desired, drivers: results(before), ..ActivationInput::default() });
        running.until(true, |report| report.message.as_str() == "its drivers are being checked").await;
        running.input.send_modify(|input| input.drivers = results(broken()));
        assert_eq!(running.until(true, is_final).await.state, end);
    }
    let failure = running.reports.borrow().last_failure.clone().unwrap();
    assert_eq!(failure.message.as_str(), "the container driver fails its check: crun exits");
}

#[tokio::test]
async fn an_unhealthy_node_rolls_back() {
    let host = FakeHost::with(&["v1", "v2"]);
    let mut running = host.start();
    running.request_activation(host.desired("v2", 1));
    running.until(true, |report| report.state == SystemState::Confirming).await;
    running.input.send_modify(|input| input.healthy.clear());
    let report = running.until(true, is_final).await;
    assert_eq!(report.state, SystemState::RolledBack);
    assert!(report.message.ends_with("web/0 is no longer healthy"), "{}", report.message);
    let probe = Probe::Exec { command: ["sh", "-c", "echo no clock >&2; exit 3"].map(str::to_owned).to_vec() };
    let health = Health {
        probe,
        interval: Millis::new(100),
        timeout: Health::default_timeout(),
        threshold: 1,
        grace: Millis::default(),
    };
    running.request_activation(PlannedSystem { health: Some(health), ..host.desired("v2", 2) });
    let report =
        running.until(true, |report| report.requested_at == Timestamp::from_millis(2) && report.state.is_final()).await;
    assert!(report.message.ends_with("sh failed with exit status: 3: no clock"), "{}", report.message);
    host.assert_fully_active("v1");
}

#[tokio::test]
async fn a_restarted_agent_waits_for_a_detached_switch() {
    let host = FakeHost::with(&["v1", "v2"]);
    // As with systemd-run, the started command keeps running when this one is killed.
    let script = r#"
        echo begun >> "$NIX_HOST/turns"
        case "$*" in *-v2/*) until [ -e "$NIX_HOST/go" ]; do sleep 0.02; done ;; esac
        echo "whoever reads this"
        "$@" && echo done >> "$NIX_HOST/turns""#;
    let switch: Vec<String> = ["setsid", "--wait", "sh", "-c", script, "sh"].map(str::to_owned).to_vec();
    let start = || host.start_with(SystemConfig { switch: switch.clone(), ..host.config() });
    let turns = || fs::read_to_string(host.path("turns")).unwrap_or_default();

    let mut running = start();
    running.request_activation(host.desired("v2", 1));
    running.until(true, |_| turns() == "begun\n").await;
    running.end().await;
    let mut running = start();
    running.request_activation(host.desired("v2", 1));
    running.until(true, |report| report.state == SystemState::Switching).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(turns(), "begun\n", "it is neither ended nor begun again");
    fs::write(host.path("go"), "").unwrap();
    let report = running.until(true, is_final).await;
    assert_eq!(report.state, SystemState::Active, "{}", report.message);
    assert_eq!(turns(), "begun\ndone\n");
    host.assert_fully_active("v2");
    running.request_activation(host.desired("v1", 2));
    running.until(true, |report| report.requested_at == Timestamp::from_millis(2) && report.state.is_final()).await;

    // Nor is a switch repeated that has failed. Its output outlasts the rollback.
    fs::remove_file(host.path("go")).unwrap();
    fs::remove_file(host.path("turns")).unwrap();
    host.inject_failure("switch v2 fail\n");
    let desired = PlannedSystem { confirm: Millis::new(600_000), ..host.desired("v2", 3) };
    running.request_activation(desired.clone());
    running.until(true, |_| turns() == "begun\n").await;
    running.end().await;
    let mut running = start();
    running.request_activation(desired);
    fs::write(host.path("go"), "").unwrap();
    let report = running.until(true, is_final).await;
    assert!(report.message.contains("whoever reads this; switch goes wrong"), "{}", report.message);
    assert_eq!(turns(), "begun\nbegun\ndone\n");
    assert!(fs::read_to_string(host.path("data/activation-log")).unwrap().contains("goes wrong"));
    host.inject_failure("");

    // A switch that hangs does not get more time because there is a new agent.
    fs::remove_file(host.path("go")).unwrap();
    fs::remove_file(host.path("turns")).unwrap();
    let desired = PlannedSystem { confirm: Millis::new(1_000), ..host.desired("v2", 4) };
    running.request_activation(desired.clone());
    running.until(true, |_| turns() == "begun\n").await;
    running.end().await;
    let mut running = start();
    running.request_activation(desired);
    let report = running.until(true, is_final).await;
    assert_eq!(report.state, SystemState::RolledBack, "{}", report.message);
    host.assert_fully_active("v1");
}

#[tokio::test]
async fn a_new_kernel_reboots_the_drained_machine() {
    let host = FakeHost::with(&["v1", "v2:other"]);
    let mut running = host.start();
    running.request_activation(host.desired("v2", 1));
    let report = running.until(true, |report| report.state == SystemState::NeedsReboot).await;
    assert_eq!(report.running, Some(host.system("v1")));
    let drained = PlannedSystem { drained: true, ..host.desired("v2", 1) };
    running.request_activation(drained.clone());
    running.until(true, |report| report.running == Some(host.system("v2"))).await;
    running.end().await;
    let mut running = host.start();
    running.request_activation(drained);
    let report = running.until(true, is_final).await;
    assert_eq!(report.state, SystemState::Active, "{}", report.message);
    assert_eq!(resolve_link(&host.path("run/booted-system")), host.system("v2"));
    host.assert_fully_active("v2");
}

#[tokio::test]
async fn a_corrupt_system_is_not_activated() {
    let host = FakeHost::with(&["v1", "v2"]);
    let unit = fs::canonicalize(Path::new(host.system("v2").as_str()).join("etc")).unwrap().join("app.service");
    Command::new("chmod").arg("u+w").arg(&unit).status().unwrap();
    fs::write(&unit, "junk").unwrap();
    let mut running = host.start();
    running.request_activation(host.desired("v2", 1));
    let report = running.until(true, is_final).await;
    assert_eq!(report.state, SystemState::Failed);
    assert!(report.message.contains("was modified"), "{}", report.message);
    host.assert_fully_active("v1");
}

#[tokio::test]
async fn drift_is_reported_and_corrected_unless_the_profile_was_changed() {
    let host = FakeHost::with(&["v1", "v2"]);
    let mut running = host.start();
    running.request_activation(host.desired("v2", 1));
    running.until(true, is_final).await;
    let switch = |version: &str| {
        let program = format!("{}/bin/switch-to-configuration", host.system(version));
        assert!(Command::new(program).arg("test").envs(&host.environment).status().unwrap().success());
    };
    switch("v1");
    let report = running.until(true, |report| !report.drift.is_empty()).await;
    assert!(report.drift[0].ends_with("-nixos-system-v1 was running instead; switched back"), "{:?}", report.drift);
    host.assert_fully_active("v2");
    // The agent respects a profile that an operator has set manually.
    let set = Command::new("nix-env")
        .args(["--profile", host.path("profiles/system").to_str().unwrap(), "--set", host.system("v1").as_str()])
        .envs(&host.environment)
        .status();
    assert!(set.unwrap().success());
    switch("v1");
    let someone = |report: &SystemReport| {
        report.drift.iter().any(|drift| drift.starts_with("the system profile was manually set"))
    };
    running.until(true, someone).await;
    assert_eq!(resolve_link(&host.path("run/current-system")), host.system("v1"));
}
