//! Jobs as users run them, with real processes.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, all_healthy, kill};

/// Returns a config with two nodes, a job that runs `work`, and a service that waits for the job.
fn declared(work: &str, more: &str) -> String {
    format!(
        r#"
cluster("test", lease = "6s")
for name in ["a", "b"]:
    node(name, cpu = 2, memory = "1GiB")
move = job("move", run = exec(["sh", "-c", {work:?}]), cpu = "10m", memory = "16MiB", backoff = "100ms"{more})
service("web", run = exec(["sh", "-c", "exec sleep 1000"]), cpu = "10m", memory = "16MiB", after = [move])
"#
    )
}

/// Returns a command that records each start in `file`.
fn noting(file: &Path, then: &str) -> String {
    format!("echo started >> {}; {then}", file.display())
}

fn starts(file: &Path) -> usize {
    fs::read_to_string(file).unwrap_or_default().lines().count()
}

/// Starts `icefield dev`, and does not wait until anything is healthy.
fn start(environment: &TestEnvironment, file: &Path) -> (Child, DevCluster) {
    let child = environment.command().arg("dev").arg(file).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    (child, DevCluster::running_already(environment))
}

fn job(status: &Value) -> &Value {
    &status["jobs"][0]
}

#[test]
fn a_job_runs_once_and_a_service_waits_for_it() {
    let environment = TestEnvironment::new();
    let starts_file = environment.path("starts");
    let go = environment.path("go");
    let work = noting(&starts_file, &format!("while [ ! -e {} ]; do sleep 0.05; done; echo moved", go.display()));
    let file = environment.write("icefield.star", &declared(&work, ""));
    let (mut child, cluster) = start(&environment, &file);
    let status = cluster.until("the job runs", |status| job(status)["run"]["attempts"][0]["node"].is_string());
    assert_eq!(status["services"][0]["rollout"]["message"], "waiting for job move");
    assert_eq!(status["services"][0]["healthy"], 0);
    fs::write(&go, "").unwrap();
    let status = cluster.until("all is done", |status| all_healthy(status) && job(status)["succeeded"] == true);
    let last = &job(&status)["last"];
    assert_eq!((&last["outcome"], &last["attempts"][0]["exit_code"]), (&"succeeded".into(), &0.into()));
    assert!(last["attempts"][0]["took"].is_string(), "{last}");
    assert_eq!(environment.ok(["logs", "move"]), "moved\n");

    // A second apply does not run the job again, but a request does.
    environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref()]);
    assert_eq!(starts(&starts_file), 1);
    let printed = environment.ok(["job", "run", "move"]);
    assert!(printed.ends_with("run 2 succeeded\n"), "{printed}");
    assert_eq!(starts(&starts_file), 2);
    let history = environment.ok(["describe", "move"]);
    assert!(history.contains("manual") && history.contains("declared"), "{history}");
    assert!(environment.ok(["job", "list"]).contains("succeeded"));
    let unknown = environment.run(["job", "run", "mov"]);
    assert!(unknown.code == Some(1) && unknown.stderr.contains("did you mean move?"), "{unknown:?}");

    // A new revision runs automatically.
    fs::write(&file, declared(&format!("{work} twice"), "")).unwrap();
    environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref()]);
    cluster.until("the other revision has succeeded", |status| {
        job(status)["succeeded"] == true && job(status)["last"]["number"] == 3
    });
    assert_eq!(starts(&starts_file), 3);

    // A rollback does not rerun an older migration.
    fs::write(&file, declared(&work, "")).unwrap();
    environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref()]);
    assert_eq!(starts(&starts_file), 3);
    cluster.stop();
    child.wait().unwrap();
}

#[test]
fn an_unschedulable_job_is_pending_blocks_nothing_and_can_be_cancelled() {
    let environment = TestEnvironment::new();
    let declare = |release: u32| {
        let text = format!(
            r#"cluster("test")
node("a", cpu = 2, memory = "1GiB")
job("dump", run = exec(["true"]), memory = "1000MiB", schedule = cron("0 3 29 2 *"))
service("web", run = exec(["sleep", "100{release}"]), memory = "100MiB", update = rolling(healthy_for = "100ms"))"#
        );
        environment.write("icefield.star", &text)
    };
    let cluster = DevCluster::start(&environment, &declare(1), None);
    environment.ok(["job", "run", "dump", "--no-wait"]);
    cluster
        .until("the reason", |status| job(status)["message"].as_str().is_some_and(|reason| reason.contains("memory")));
    assert!(environment.ok(["job", "list"]).contains("pending"));
    assert!(environment.ok(["explain", "dump"]).contains("memory"));
    environment.ok(["apply".as_ref(), declare(2).as_os_str(), "--yes".as_ref()]);
    assert_eq!(environment.ok(["job", "cancel", "dump"]), "run 1 of dump is cancelled\n");
    assert_eq!(job(&cluster.status())["run"], Value::Null);
    cluster.stop();
}

#[test]
fn a_failing_job_is_retried_and_then_fails_its_dependents() {
    let environment = TestEnvironment::new();
    let starts_file = environment.path("starts");
    let file = environment.write("icefield.star", &declared(&noting(&starts_file, "exit 3"), ", retries = 2"));
    let (mut child, cluster) = start(&environment, &file);
    let failed = |status: &Value| status["services"][0]["rollout"]["state"] == "failed";
    let status = cluster.until("the rollout has failed", failed);
    let message = status["services"][0]["rollout"]["message"].as_str().unwrap().to_owned();
    assert!(message.starts_with("job move failed: move/"), "{message}");
    assert!(message.ends_with("exited with status 3, after 3 attempts"), "{message}");
    assert_eq!(starts(&starts_file), 3);
    let outcome = environment.run(["job", "run", "move"]);
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    assert_eq!(starts(&starts_file), 6);
    cluster.stop();
    child.wait().unwrap();
}

#[test]
fn an_agent_crash_does_not_rerun_a_job() {
    let environment = TestEnvironment::new();
    let starts_file = environment.path("starts");
    let go = environment.path("go");
    let work = noting(&starts_file, &format!("while [ ! -e {} ]; do sleep 0.05; done", go.display()));
    let file = environment.write("icefield.star", &declared(&work, ""));
    let (mut child, cluster) = start(&environment, &file);
    let status = cluster.until("the job runs", |status| job(status)["run"]["attempts"][0]["node"].is_string());
    let node = job(&status)["run"]["attempts"][0]["node"].clone();
    wait_for("its start", || starts(&starts_file) > 0);
    let running = cluster.running();
    let agent = running["nodes"].as_array().unwrap().iter().find(|agent| agent["name"] == node);
    kill(&agent.unwrap_or_else(|| panic!("{running}"))["pid"]);
    // The job finishes while the agent is down. The restarted agent reports the result.
    fs::write(&go, "").unwrap();
    cluster.until("it has succeeded", |status| job(status)["succeeded"] == true && all_healthy(status));
    assert_eq!(starts(&starts_file), 1);
    cluster.stop();
    child.wait().unwrap();
}

#[test]
fn a_partition_never_causes_concurrent_runs_of_a_job() {
    let environment = TestEnvironment::new();
    let beats = environment.path("beats");
    let go = environment.path("go");
    fs::create_dir(&beats).unwrap();
    // Each attempt writes the time to its own file again and again.
    let work = format!(
        "while [ ! -e {} ]; do date +%s%N >> {}/$ICEFIELD_INDEX; sleep 0.02; done",
        go.display(),
        beats.display()
    );
    let file = environment.write("icefield.star", &declared(&work, ""));
    let (mut child, cluster) = start(&environment, &file);
    let times = |index: &str| -> Vec<u64> {
        let text = fs::read_to_string(beats.join(index)).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    };
    let status = cluster.until("the job runs", |status| {
        job(status)["run"]["attempts"][0]["node"].is_string() && !times("0").is_empty()
    });
    let node = job(&status)["run"]["attempts"][0]["node"].clone();
    let running = cluster.running();
    let agent = running["nodes"].as_array().unwrap().iter().find(|agent| agent["name"] == node).unwrap();
    let signal = |signal: &str| {
        let pid = agent["pid"].to_string();
        assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
    };
    signal("-STOP");
    let status = cluster.until("another node runs it", |_| times("1").len() > 3);
    let run = &job(&status)["run"];
    assert_eq!((&run["attempts"][0]["outcome"], &run["failures"]), (&"lost".into(), &1.into()));
    assert_ne!(run["attempts"][1]["node"], node);
    signal("-CONT");
    fs::write(&go, "").unwrap();
    cluster.until("it has succeeded", |status| job(status)["succeeded"] == true && all_healthy(status));
    let last = times("0").into_iter().max().unwrap();
    let first = times("1")[0];
    assert!(last < first, "both ran for {} ns", last - first);
    cluster.stop();
    child.wait().unwrap();
}

#[test]
fn a_job_has_files_secrets_and_volumes_as_a_service_has() {
    let environment = TestEnvironment::new();
    let spec = r#"
cluster("test", lease = "6s")
for name in ["a", "b"]:
    node(name, cpu = 2, memory = "1GiB")
namespace("team", cpu = 1)
service("db", run = exec(["sleep", "1000"]), cpu = "10m", memory = "16MiB", ports = {"sql": 5432})
job("count", namespace = "team", uses = ["db"], cpu = "10m", memory = "16MiB",
    env = {"KEY": secret("key")},
    ports = {"debug": dynamic()},
    volumes = {"data": volume()},
    files = [file("greeting", content = template("{{ env.DB_HOST }} {{ secrets.key }} {{ index }}\n"))],
    run = exec(["sh", "-c", "echo x >> $VOLUME_DATA/runs; wc -l < $VOLUME_DATA/runs; cat $FILE_GREETING; echo $$KEY $DB_PORT_SQL"]))
"#;
    let file = environment.write("icefield.star", spec);
    let given = ["--detach", "--secret", "team/key=winter"];
    environment.ok(["dev", file.to_str().unwrap()].iter().chain(&given));
    let cluster = DevCluster::running_already(&environment);
    cluster.until("it is done", |status| job(status)["succeeded"] == true);
    assert_eq!(environment.ok(["logs", "count"]), "1\ndb.test.icefield winter 0\nwinter 5432\n");
    // Each run finds the data of the earlier ones in the volume, on the same node.
    for run in 2..5 {
        environment.ok(["job", "run", "count"]);
        let index = run - 1;
        let printed = format!("{run}\ndb.test.icefield winter {index}\nwinter 5432\n");
        assert_eq!(environment.ok(["logs", "count"]), printed);
    }
    // A secret with the same name in another namespace is a different secret.
    let value = environment.write("value", "summer");
    let set =
        |more: &[&str]| environment.ok(["secret", "set", "key", "--file", value.to_str().unwrap()].iter().chain(more));
    assert!(!set(&[]).contains("updating"), "nothing of no namespace has it");
    let printed = set(&["--namespace", "team"]);
    assert!(printed.contains("; pending until the next apply for team/count\n"), "{printed}");
    let list = environment.json(["secret", "list", "--json"]);
    let names: Vec<&Value> = list["secrets"].as_array().unwrap().iter().map(|secret| &secret["namespace"]).collect();
    assert_eq!(names, [&Value::Null, &"team".into()], "{list}");
    cluster.stop();
}
