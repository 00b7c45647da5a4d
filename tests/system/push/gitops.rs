use std::net::TcpStream;
use std::process::Child;
use std::time::Instant;

use icefield_lab::{TestImage, TestRegistry, require};
use serde_json::Value;

use super::{assert_has, declaring};
use crate::common::git::Pusher;
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, WAIT_TIMEOUT, output, request, service};

/// A `git daemon` that serves a user's repository.
pub(super) struct Forge {
    process: Child,
    pub(super) url: String,
}

impl Forge {
    pub(super) fn start(owner: &Pusher) -> Self {
        let port = icefield_lab::reserve_port().unwrap().port();
        let program = format!("{}/git-daemon", owner.ok(&["--exec-path"]));
        let mut daemon = std::process::Command::new(program);
        daemon.args([
            "--reuseaddr",
            "--export-all",
            "--enable=receive-pack",
            "--listen=127.0.0.1",
            &format!("--port={port}"),
        ]);
        let process = daemon.stderr(std::process::Stdio::null()).spawn().unwrap();
        wait_for("the forge", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        Self { process, url: format!("git://127.0.0.1:{port}{}", owner.directory.display()) }
    }
}

impl Drop for Forge {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

/// A GitOps source with its webhook.
pub(super) struct GitOpsFixture<'a> {
    cluster: &'a DevCluster,
    hook: String,
}

impl<'a> GitOpsFixture<'a> {
    /// Adds a GitOps source with such a long poll interval that only the webhook triggers syncs.
    pub(super) fn begin(cluster: &'a DevCluster, url: &str, more: &[&str]) -> Self {
        let said = cluster.environment.ok([&["gitops", url, "--interval", "1h"], more].concat());
        let path = said.split_whitespace().find(|word| word.starts_with("/hooks/")).unwrap();
        Self { cluster, hook: format!("http://127.0.0.1:{}{path}", cluster.running()["git"]["http"]) }
    }

    pub(super) fn report(&self) -> Value {
        self.cluster.environment.json(["gitops", "--json"])["sources"][0]["report"].clone()
    }

    /// Calls the webhook, expects the sync to finish with `outcome`, and returns its details.
    #[track_caller]
    pub(super) fn round(&self, outcome: &str) -> String {
        let before = self.report();
        let start = Instant::now();
        assert_eq!(request(&self.hook, "POST", "{}").0, 202);
        while self.report() == before {
            assert!(start.elapsed() < WAIT_TIMEOUT, "no round has ended");
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        let report = self.report();
        assert_eq!(report["outcome"], outcome, "{report:#}");
        report["details"].to_string()
    }
}

#[test]
fn a_gitops_source_is_applied_and_its_drift_healed_or_proposed() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let forge = Forge::start(&anna);
    let web = |field: &str| service(&cluster.status(), "shop/web")[field].clone();
    anna.commit(&[("deploy/icefield.star", &declaring("one"))]);
    let following = GitOpsFixture::begin(&cluster, &forge.url, &["-s", "shop", "--directory", "deploy"]);
    assert_eq!(web("healthy"), 1);
    assert_eq!(request(&format!("{}0", following.hook), "POST", "").0, 404);

    let two = anna.commit(&[("deploy/icefield.star", &declaring("two"))]);
    following.round("in-sync");
    assert_eq!(environment.ok(["logs", "shop/web", "-n", "1"]), "two\n");
    let revision = web("revision");
    environment.ok([
        "apply",
        "--yes",
        "-s",
        "shop",
        &environment.write("hand.star", &declaring("by-hand")).display().to_string(),
    ]);
    environment.ok(["service", "scale", "shop/web", "3"]);
    assert_has(&following.round("healed"), &["service shop/web differs", "scaled to 3"]);
    assert_eq!((web("revision"), web("desired")), (revision.clone(), 1.into()));
    assert_eq!(following.round("in-sync"), "[]");

    anna.commit(&[(
        "deploy/icefield.star",
        "service(\"web\", run = exec([\"false\"]), update = rolling(deadline = \"3s\"))",
    )]);
    assert_has(&following.round("failed"), &["the rollout failed"]);
    let history = environment.ok(["cluster", "history", "-s", "shop"]);
    following.round("failed");
    assert_eq!(
        (environment.ok(["cluster", "history", "-s", "shop"]), web("revision")),
        (history, revision),
        "it is not tried again"
    );
    assert_eq!(following.report()["applied"], two.as_str());

    anna.ok(&["reset", "-q", "--hard", &two]);
    let following = GitOpsFixture::begin(
        &cluster,
        &forge.url,
        &["-s", "shop", "--directory", "deploy", "--drift", "report", "--review", "proposed"],
    );
    environment.ok(["service", "scale", "shop/web", "3"]);
    assert_has(&following.round("drifted"), &["scaled to 3", "on the branch proposed"]);
    assert_eq!((web("desired"), anna.ok(&["rev-parse", "main"])), (3.into(), two));
    assert_has(
        &anna.ok(&["diff", "main", "proposed"]),
        &["+    update = rolling(max_unavailable = 1, healthy_for = \"0s\"), replicas = 3)"],
    );
    anna.ok(&["merge", "-q", "--ff-only", "proposed"]);
    assert_eq!((following.round("in-sync"), web("desired")), ("[]".into(), 3.into()));

    drop(forge);
    assert_has(&following.round("unreachable"), &["unable to connect"]);
    assert_has(&environment.ok(["events", "-n", "200"]), &["gitops shop", "drifted: shop/web was scaled to 3"]);
    environment.ok(["gitops", "--stop", "-s", "shop"]);
    assert_eq!((web("healthy"), request(&following.hook, "POST", "").0), (3.into(), 404));
    cluster.stop();
}

#[test]
fn what_auto_recommends_is_proposed_for_review() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let forge = Forge::start(&anna);
    let text = r#"cluster("dev")
pool("node", count = 2, cpu = 1, memory = "1GiB")
telemetry(interval = "1s")
service("web", run = exec(["sleep", "1000"]), update = rolling(healthy_for = "0s"), drain = "0s",
    memory = auto(start = "512MiB", mode = "recommend", day = "10s"), replicas = auto(min = 2, max = 3, mode = "recommend", day = "10s"))
"#;
    anna.commit(&[("icefield.star", text)]);
    let following = GitOpsFixture::begin(&cluster, &forge.url, &["--review", "proposed"]);
    wait_for("both proposals", || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        following.round("in-sync").contains("proposes 2 changes")
    });
    assert_eq!(
        anna.ok(&["show", "proposed:icefield.star"]),
        text.replace("512MiB", "64MiB").replace("min = 2", "min = 1").trim()
    );
    assert_eq!(service(&cluster.status(), "web")["desired"], 2);
    anna.ok(&["merge", "-q", "--ff-only", "proposed"]);
    following.round("in-sync");
    cluster.until("it is as proposed", |status| {
        service(status, "web")["desired"] == 1 && service(status, "web")["size"]["requested"]["memory"] == "64MiB"
    });
    cluster.stop();
}

#[test]
fn every_new_commit_of_the_fleet_must_be_signed() {
    let environment = TestEnvironment::new();
    let mut anna = Pusher::new(&environment, "anna");
    let eve = Pusher::new(&environment, "eve");
    let cluster = anna.start_dev(&environment, &["--servers", "1"]);
    let forge = Forge::start(&anna);
    let commit = |version: &str, key: Option<&Pusher>| {
        anna.commit(&[(
            "icefield.star",
            &format!("cluster(\"dev\")\npool(\"node\", count = 2, cpu = 1, memory = \"1GiB\")\n{}", declaring(version)),
        )]);
        key.map(|key| {
            anna.ok(&[
                "commit",
                "-q",
                "--amend",
                "--no-edit",
                &format!("-S{}", key.public_key().trim_end_matches(".pub")),
            ])
        });
        anna.ok(&["rev-parse", "HEAD"])
    };
    let first = commit("one", Some(&anna));
    let following = GitOpsFixture::begin(&cluster, &forge.url, &["--signer", &anna.public_key()]);
    let second = commit("two", Some(&anna));
    following.round("in-sync");
    for key in [None, Some(&eve)] {
        let smuggled = commit("smuggled", key);
        commit("three", Some(&anna));
        assert_has(&following.round("failed"), &[&format!("commit {} is not signed", &smuggled[..8])]);
        anna.ok(&["reset", "-q", "--hard", &second]);
    }
    anna.ok(&["reset", "-q", "--hard", &first]);
    assert_has(&following.round("failed"), &["is not a descendant of"]);
    assert_eq!(environment.ok(["logs", "web", "-n", "1"]), "two\n");

    require::programs(&["gpg", "gpg-agent"]);
    // The path of the agent's socket must be short.
    let keyring = tempfile::tempdir_in("/tmp").unwrap();
    let gpg =
        |script: &str| output(std::process::Command::new("sh").args(["-ec", script]).env("GNUPGHOME", keyring.path()));
    let key = gpg("gpg --batch --passphrase '' --quick-generate-key anna ed25519 >&2; gpg --armor --export");
    environment.write("anna.asc", &key);
    commit("openpgp", None);
    output(
        anna.command(&["-c", "gpg.format=openpgp", "commit", "--amend", "--no-edit", "-Sanna"])
            .env("GNUPGHOME", keyring.path()),
    );
    gpg("gpgconf --kill gpg-agent");
    let following =
        GitOpsFixture::begin(&cluster, &forge.url, &["--signer", "anna.asc", "--signer", &eve.public_key()]);
    assert_eq!(following.report()["outcome"], "in-sync");
    commit("former key", Some(&anna));
    assert_has(&following.round("failed"), &["is not signed"]);
    cluster.stop();
}

mod platforms {
    use super::*;

    #[test]
    fn the_digest_of_an_image_is_proposed_for_review() {
        require::programs(&["podman", "/bin/busybox"]);
        let registry = TestRegistry::start();
        let digest = registry.push("library/busybox", "1.37", &TestImage::busybox());
        let mut environment = TestEnvironment::new();
        environment.set("ICEFIELD_REGISTRY_MIRROR", format!("http://{}", registry.address()));
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        let forge = Forge::start(&anna);
        anna.commit(&[(
            "icefield.star",
            "service(\"idle\", run = container(\"busybox:1.37\", [\"sleep\", \"1000\"], init = True))\n",
        )]);
        let following = GitOpsFixture::begin(&cluster, &forge.url, &["-s", "shop", "--review", "pins"]);
        assert_has(&anna.ok(&["show", "pins:icefield.star"]), &[&format!("container(\"busybox:1.37@{digest}\", ")]);
        anna.ok(&["merge", "-q", "--ff-only", "pins"]);
        assert_eq!(following.round("in-sync"), "[]");
        cluster.stop();
    }
}
