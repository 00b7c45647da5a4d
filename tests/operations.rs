//! Day-to-day operations: restart, scale, roll back and plan.

use std::path::Path;

use serde_json::{Value, json};

use crate::common::secure::LocalCluster;
use crate::common::{DevCluster, Outcome, TestEnvironment, all_healthy, service};

/// Returns a config with a web service, a database with a volume, a daemon and a job.
fn shop(replicas: u32, level: &str) -> String {
    format!(
        r#"
cluster("test")
for name in ["a", "b"]:
    node(name, cpu = 4, memory = "1GiB")
service("web", run = exec(["sleep", "1000"]), replicas = {replicas}, cpu = "10m", memory = "16MiB",
    env = {{"LOG_LEVEL": "{level}"}}, update = rolling(healthy_for = "200ms"))
service("db", run = exec(["sleep", "1000"]), cpu = "10m", memory = "16MiB", volumes = {{"data": volume()}})
service("log", run = exec(["sleep", "1000"]), daemon = True, cpu = "10m", memory = "16MiB")
job("migrate", run = exec(["true"]), cpu = "10m", memory = "16MiB")
"#
    )
}

/// Returns the node, the revision and the process of each replica of a service.
fn rows(status: &Value, name: &str) -> Vec<(Value, Value, Value)> {
    let rows = service(status, name)["replicas"].as_array().unwrap().iter();
    rows.map(|row| (row["node"].clone(), row["revision"].clone(), row["pid"].clone())).collect()
}

/// Checks that all processes are new, and that nothing else has changed.
fn are_restarted(before: &[(Value, Value, Value)], after: &[(Value, Value, Value)]) {
    assert_eq!(before.len(), after.len());
    for (before, after) in before.iter().zip(after) {
        assert_eq!((&before.0, &before.1), (&after.0, &after.1));
        assert!(before.2 != after.2 && after.2.is_u64(), "{before:?} {after:?}");
    }
}

fn apply(environment: &TestEnvironment, file: &Path) -> Outcome {
    environment.run(["apply".as_ref(), file.as_os_str(), "--yes".as_ref()])
}

#[test]
fn restart_is_rolling_for_a_service_and_immediate_for_a_replica() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", &shop(3, "info"));
    let cluster = DevCluster::start(&environment, &file, None);
    let before = cluster.status();

    let mut restart = environment.command().args(["service", "restart", "web"]).spawn().unwrap();
    let ended = loop {
        let web = service(&cluster.status(), "web").clone();
        assert!(web["healthy"].as_u64().unwrap() >= 2, "more than one is down: {web:#}");
        if let Some(ended) = restart.try_wait().unwrap() {
            break ended;
        }
    };
    assert_eq!(ended.code(), Some(0));
    let after = cluster.status();
    assert!(all_healthy(&after), "{after:#}");
    are_restarted(&rows(&before, "web"), &rows(&after, "web"));
    assert_eq!(rows(&before, "db"), rows(&after, "db"));

    let reported = environment.ok(["service", "restart", "db/0"]);
    assert!(reported.contains("db/0 is restarted"), "{reported}");
    environment.ok(["service", "restart", "log"]);
    let last = cluster.status();
    for name in ["db", "log"] {
        are_restarted(&rows(&after, name), &rows(&last, name));
    }
    assert_eq!(rows(&after, "web"), rows(&last, "web"));
    let events = environment.ok(["events", "web"]);
    assert!(events.contains("restart of 3 replicas started") && events.contains("restarted: 3 replicas"), "{events}");
    let history = environment.json(["rollout", "history", "web", "--json"]);
    assert_eq!(history["rollouts"].as_array().unwrap().len(), 1, "a restart is no rollout: {history:#}");

    for (of, why) in [
        ("migrate", "`icefield job run migrate` runs it again"),
        ("web/7", "web/7 is not placed"),
        ("wbe", "did you mean web?"),
    ] {
        let refused = environment.run(["service", "restart", of]);
        assert!(refused.code == Some(1) && refused.stderr.contains(why), "{refused:#?}");
    }
    cluster.stop();
}

#[test]
fn manual_scaling_persists_until_the_declared_count_changes() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", &shop(2, "info"));
    let cluster = DevCluster::start(&environment, &file, None);
    let desired = || service(&cluster.status(), "web")["desired"].clone();

    let scaled = environment.ok(["service", "scale", "web", "4"]);
    assert!(scaled.contains("web: 4 replicas, scaled on") && scaled.contains("the file says 2"), "{scaled}");
    assert!(all_healthy(&cluster.status()) && desired() == 4);
    let same = apply(&environment, &file);
    assert!(same.code == Some(0) && same.stdout.contains("No change") && same.stdout.contains("the file says 2"));
    let other = environment.write("other.star", &shop(2, "debug"));
    assert_eq!(apply(&environment, &other).code, Some(0));
    assert_eq!(desired(), 4, "another change of the file keeps it");
    assert!(environment.ok(["status", "web"]).contains("the file says 2"));

    let more = environment.write("more.star", &shop(3, "debug"));
    let ended = apply(&environment, &more);
    assert!(ended.code == Some(0) && ended.stdout.contains("reverts to the file's 3 replicas"), "{ended:#?}");
    assert_eq!(desired(), 3);
    environment.ok(["service", "scale", "web", "0"]);
    let nothing = environment.run(["service", "restart", "web"]);
    assert!(nothing.stderr.contains("scale it up with `icefield service scale web N`"), "{nothing:#?}");
    environment.ok(["service", "scale", "web", "--reset"]);
    assert_eq!(desired(), 3);

    for (arguments, why) in [
        (["service", "scale", "log", "2"], "log is a daemon"),
        (["service", "scale", "db", "1000"], "cannot be placed"),
        (["service", "scale", "web", "2000000"], "the limit is 100000"),
        (["service", "scale", "migrate", "2"], "migrate is a job"),
        (["service", "scale", "web", "--reset"], "web is not scaled"),
    ] {
        let refused = environment.run(arguments);
        assert!(refused.code == Some(1) && refused.stderr.contains(why), "{refused:#?}");
    }
    cluster.stop();
}

#[test]
fn plan_shows_a_diff_and_an_old_version_can_be_restored() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", &shop(2, "info"));
    let cluster = DevCluster::start(&environment, &file, None);
    let other = environment.write("other.star", &shop(1, "debug"));
    let plan = environment.run(["plan".as_ref(), other.as_os_str()]);
    let fields: Vec<String> =
        plan.stdout.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for line in ["~ service web", "replicas 2 → 1", "env.LOG_LEVEL info → debug"] {
        assert!(fields.iter().any(|found| found == line), "{line}: {plan:#?}");
    }
    let json = environment.run(["plan".as_ref(), other.as_os_str(), "--json".as_ref()]);
    let json: Value = serde_json::from_str(&json.stdout).unwrap();
    let field = json!({ "field": "env.LOG_LEVEL", "old": "info", "new": "debug" });
    assert!(json["changes"][0]["fields"].as_array().unwrap().contains(&field), "{json:#}");

    let history = environment.json(["cluster", "history", "--json"]);
    let first = history["entries"][0]["version"].to_string();
    assert_eq!(apply(&environment, &other).code, Some(0));
    let back = environment.run(["plan", "--version", &first]);
    assert!(back.code == Some(2) && back.stdout.contains("LOG_LEVEL"), "{back:#?}");
    environment.ok(["apply", "--version", &first, "--yes"]);
    let same = apply(&environment, &file);
    assert!(same.stdout.contains("No change"), "{same:#?}");
    let gone = environment.run(["apply", "--version", "1000000", "--yes"]);
    assert!(gone.code == Some(1) && gone.stderr.contains("is not retained; available versions:"), "{gone:#?}");

    let named = ["api", "web"]
        .map(|name| format!("service(\"{name}\", run = exec([\"true\"]), env = {{\"A\": secret(\"key\")}})\n"));
    let file = environment.write("secrets.star", &format!("cluster(\"test\")\n{}", named.concat()));
    let missing = environment.run(["plan".as_ref(), file.as_os_str()]);
    assert!(missing.stderr.contains("service api, service web reference secret \"key\""), "{missing:#?}");
    let status = environment.ok(["status", "db"]);
    assert!(status.contains("db/0") && !status.contains("migrate") && !status.contains("web"), "{status}");
    cluster.stop();
}

#[test]
fn an_agent_performs_restarts_requested_while_it_was_down() {
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    let file = "cluster(\"test\", lease = \"60s\")\nnode(\"n1\", cpu = 2, memory = \"1GiB\")\n\
                service(\"web\", run = exec([\"sleep\", \"1000\"]), namespace = \"shop\")\nnamespace(\"shop\")\n";
    let file = cluster.environment.write("shop.star", file);
    cluster.environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref()]);
    let before = cluster.environment.json(["status", "--json"]);

    let create = ["auth", "token", "create", "anna", "--role", "deployer", "--namespace", "shop"];
    let anna = cluster.token(&create);
    let viewer = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    for arguments in [&["service", "restart", "web"][..], &["service", "scale", "web", "2"]] {
        let refused = cluster.run_as(&viewer, arguments);
        assert!(refused.code == Some(1) && refused.stderr.contains("vera has the role viewer"), "{refused:#?}");
    }
    cluster.terminate("n1");
    let asked = cluster.run_as(&anna, &["service", "restart", "web/0", "--no-wait"]);
    assert_eq!(asked.code, Some(0), "{asked:#?}");
    cluster.agent("n1", &["s1"], &[]);
    let after = cluster.until("it has another process", &["status", "--json"], |status| {
        let row = &service(status, "shop/web")["replicas"][0];
        row["state"] == "healthy" && row["pid"] != service(&before, "shop/web")["replicas"][0]["pid"]
    });
    are_restarted(&rows(&before, "shop/web"), &rows(&after, "shop/web"));
    let scaled = cluster.run_as(&anna, &["service", "scale", "web", "2"]);
    assert!(scaled.code == Some(0) && scaled.stdout.contains("scaled by anna on"), "{scaled:#?}");
    assert_eq!(service(&cluster.environment.json(["status", "--json"]), "shop/web")["scale"]["declared"], json!(1));
}
