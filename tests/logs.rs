//! `icefield logs` as users run it, with real processes.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Instant;

use serde_json::Value;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{DevCluster, TestEnvironment, WAIT_TIMEOUT, all_healthy, service};

/// Returns a config with three replicas on three nodes. Each writes a line in turn, and then waits for the file `go`.
fn declared(environment: &TestEnvironment, replicas: u32) -> String {
    let directory = environment.path("");
    let directory = directory.display();
    // Each replica waits until the one before it has written its line.
    let script = format!(
        "i=$ICEFIELD_INDEX; for round in 1 2 3; do
           turn=$((round * 3 - 3 + i)); while [ ! -e {directory}/turn-$turn ]; do sleep 0.02; done
           echo round $round of $i; sleep 0.05; touch {directory}/turn-$((turn + 1))
         done
         while [ ! -e {directory}/go ]; do sleep 0.05; done; echo late $i; exec sleep 1000"
    );
    let script = environment.write("web.sh", &script);
    format!(
        r#"
cluster("test")
for name in ["a", "b", "c"]:
    node(name, cpu = 2, memory = "1GiB")
service("web", run = exec(["sh", {script:?}]), cpu = "10m", memory = "16MiB", replicas = {replicas},
    spread = [spread("node")])
"#
    )
}

#[test]
fn logs_of_all_replicas_are_merged() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", &declared(&environment, 3));
    let cluster = DevCluster::start(&environment, &file, None);
    environment.write("turn-0", "");
    let logs = |arguments: &[&str]| environment.ok([&["logs", "web"], arguments].concat());
    let began = Instant::now();
    while logs(&[]).lines().count() < 9 {
        assert!(began.elapsed() < WAIT_TIMEOUT, "{}", logs(&[]));
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    let all: Vec<String> =
        (1..=3).flat_map(|round| (0..3).map(move |index| format!("web/{index} round {round} of {index}\n"))).collect();
    assert_eq!(logs(&[]), all.concat());
    assert_eq!(logs(&["-n", "4"]), all[5..].concat());
    assert_eq!(logs(&["--grep", "^round [13]"]), [&all[..3], &all[6..]].concat().concat());
    assert_eq!(logs(&["--grep", "of 1$", "-n", "2"]), [&all[4..5], &all[7..8]].concat().concat());
    assert_eq!(logs(&["--since", "1h"]), all.concat());
    assert_eq!(logs(&["--until", "1h"]), "");
    let lines = logs(&["--json"]);
    let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let times: Vec<u64> = lines.iter().map(|line| line["at"].as_u64().unwrap()).collect();
    assert!(times.is_sorted() && lines[0]["line"] == "round 1 of 0" && lines[0]["node"].is_string(), "{lines:?}");
    // Lines from the sixth on.
    let since = format!("{}.{:03}Z", utc(times[5] / 1000), times[5] % 1000);
    assert_eq!(logs(&["--since", &since]), all[5..].concat());
    let timed = logs(&["-t", "-n", "1"]);
    assert!(timed.starts_with("20") && timed.ends_with(&format!(" {}", all[8])), "{timed}");
    let refused = environment.run(["logs", "web", "--grep", "("]);
    assert!(refused.stderr.contains("unclosed group"), "{refused:?}");

    let mut following =
        environment.command().args(["logs", "web", "-f", "-n", "1"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(following.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), all[8].trim_end());
    environment.write("go", "");
    let mut late: Vec<String> = lines.by_ref().take(3).collect();
    late.sort();
    assert_eq!(late, ["web/0 late 0", "web/1 late 1", "web/2 late 2"]);
    following.kill().unwrap();
    following.wait().unwrap();

    // The logs of a removed replica are retained for a while.
    environment.ok(["service", "scale", "web", "2"]);
    let status =
        cluster.until("one is gone", |status| all_healthy(status) && service(status, "web")["replicas"][2].is_null());
    assert!(!logs(&[]).contains("web/2"), "{status}");
    let began = Instant::now();
    while !logs(&["--since", "1h"]).contains("web/2@") {
        assert!(began.elapsed() < WAIT_TIMEOUT, "{}", logs(&["--since", "1h"]));
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    let ended = environment.ok(["logs", "web/2"]);
    assert_eq!(ended, "round 1 of 2\nround 2 of 2\nround 3 of 2\nlate 2\n");
    cluster.stop();
}

/// If a client's requests shared a connection, a log stream whose lines are merged later could block the others.
#[test]
fn queued_log_streams_do_not_block_others() {
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    let script = "sleep $$((2 * ICEFIELD_INDEX)); seq -f %0999.0f 1 3000; echo done; exec sleep 1000";
    let file = cluster.environment.write(
        "icefield.star",
        &format!(
            "cluster(\"test\")\nnode(\"n1\", cpu = 2, memory = \"1GiB\")\n\
             service(\"web\", run = exec([\"sh\", \"-c\", {script:?}]), cpu = \"10m\", memory = \"16MiB\", replicas = 2)\n"
        ),
    );
    cluster.environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref()]);
    let logs = |more: &[&str]| cluster.environment.run([&["logs", "web"], more].concat()).stdout;
    wait_for("all is written", || logs(&["--grep", "done"]).lines().count() == 2);
    assert_eq!(logs(&[]).lines().count(), 6002);
}

/// Formats a Unix timestamp as a date and a time.
fn utc(seconds: u64) -> String {
    let output = std::process::Command::new("date").args(["-u", "+%FT%T", "-d", &format!("@{seconds}")]).output();
    String::from_utf8(output.unwrap().stdout).unwrap().trim().to_owned()
}
