//! Clocks with the real chrony, gpsd and linuxptp, and the files for them and for flows.

mod files;
mod sources;

use std::collections::BTreeMap;

use icefield_lab::require;
use icefield_lab::time::{Chrony, ServerFaults, TimeServer};
use serde_json::Value;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{TestEnvironment, replicas};
use crate::system::observe::{busy_service, slos};

/// Waits until the line of a node in `node list --clocks` has all these parts.
#[track_caller]
fn until_listed(environment: &TestEnvironment, node: &str, parts: &[&str]) {
    let mut last = String::new();
    wait_for(&format!("{node} to show {parts:?}"), || {
        let list = environment.run(["node", "list", "--clocks"]).stdout;
        let line = list.lines().find(|line| line.starts_with(node)).unwrap_or_default();
        if last != line {
            eprintln!("{line}");
            line.clone_into(&mut last);
        }
        parts.iter().all(|part| line.contains(part))
    });
}

/// Returns an accurate time server that advertises an error of 60 ms. CPU load does not change the grade of such a clock.
fn rough_server() -> (TimeServer, ServerFaults) {
    let faults = ServerFaults { dispersion: 0.06, ..ServerFaults::default() };
    (TimeServer::start(faults), faults)
}

const TWO_NODES: &str = r#"
cluster("c")
base("timed", unmanaged = True, time = ntp(["10.0.0.1"]))
node("n1", base = "timed", cpu = 2, memory = "1GiB")
node("n2", base = "timed", cpu = 2, memory = "1GiB")
telemetry(interval = "1s")
"#;

/// Joins a node whose agent queries the chrony at `address`.
fn join(cluster: &mut LocalCluster, node: &str, address: std::net::SocketAddr) {
    let token = cluster.token(&["auth", "join-token", "create", "--node", node]);
    let segment = cluster.environment.path(node);
    let segment = segment.join("shm0").display().to_string();
    cluster.agent(node, &["s1"], &["--join", &token, "--chrony", &address.to_string(), "--clockbound", &segment]);
    cluster.wait_for_heartbeat(&[node]);
}

#[test]
fn logs_and_deadlines_report_clock_uncertainty() {
    require::program("chronyd");
    let mut cluster = LocalCluster::start();
    let (server, _) = rough_server();
    let chrony = Chrony::start(Chrony::free_address(), &server.line(), &[]);
    for node in ["n1", "n2"] {
        join(&mut cluster, node, chrony.address);
        until_listed(&cluster.environment, node, &[" 100ms"]);
    }
    // A tenth of the responses takes between 100 and 250 ms, and the two clocks are off by 200 ms together.
    let web = busy_service(&cluster.environment, r#"deadline_from = "tick""#)
        .replace(r#"deadline = "100ms""#, r#"deadline = "300ms""#);
    let tick = r#"service("tick", run = exec(["sh", "-c", "while sleep 0.05; do echo tick; done"]), daemon = True, drain = "0s")"#;
    cluster.environment.write("icefield.star", &format!("{TWO_NODES}{web}{tick}"));
    cluster.environment.ok(["apply", "--yes"]);
    wait_for("the three answers", || {
        let slos = slos(&cluster.environment, "web");
        let [met, indeterminate] = ["in_time", "indeterminate"].map(|share| slos[share].as_f64().unwrap_or(0.0));
        met > 0.5 && indeterminate > 0.09 && met + indeterminate > 0.999
    });
    assert!(cluster.environment.ok(["service", "slo", "web"]).contains("% indeterminate"));
    let logs = cluster.environment.ok(["logs", "tick"]);
    assert!(logs.starts_with("  tick/") && logs.contains("\n~ tick/"), "{logs}");
    assert_eq!(cluster.environment.json(["logs", "tick", "-n", "1", "--json"])["error"], "100ms");
}

#[test]
fn a_clock_that_runs_fast_raises_an_alarm() {
    require::program("faketime");
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    let fast = BTreeMap::from([("LD_PRELOAD".to_owned(), library), ("FAKETIME".to_owned(), "+0 x1.015".to_owned())]);
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n2"]);
    cluster.agent_in("n2", &["s1"], &["--join", &token], &fast);
    until_listed(&cluster.environment, "n2", &["% faster than its server's"]);
    wait_for("its event", || cluster.environment.ok(["events"]).contains("leases tolerate 2% drift"));
    assert_eq!(cluster.environment.json(["status", "--json"])["conditions"][0]["kind"], "clock-skew");
}

#[test]
fn a_server_whose_clock_was_weeks_ahead_works_again_once_it_is_corrected() {
    let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    require::program("faketime");
    let mut cluster = LocalCluster::start();
    let file = "cluster('c')\njob('tick', run = exec(['true']), schedule = cron('* * * * *'))";
    cluster.environment.write("icefield.star", file);
    cluster.environment.ok(["apply", "--yes"]);
    let identity = cluster.data("s1").join("identity.pem");
    let first = std::fs::read(&identity).unwrap();
    cluster.terminate("s1");

    let offset = cluster.environment.write("clock", "+20d");
    let fake = [
        ("LD_PRELOAD", library.as_str()),
        ("FAKETIME_TIMESTAMP_FILE", offset.to_str().unwrap()),
        ("FAKETIME_NO_CACHE", "1"),
        ("DONT_FAKE_MONOTONIC", "1"),
    ];
    cluster.server_in("s1", &[], &fake.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    wait_for("a certificate from the future", || std::fs::read(&identity).unwrap() != first);
    cluster.environment.write("clock", "+0");
    let soon = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() + 600;
    cluster.until("the schedule follows the clock", &["status", "--json"], |status| {
        status["jobs"][0]["next"].as_u64().is_some_and(|next| next / 1_000 < soon)
    });
}

mod platforms {
    use super::*;

    #[test]
    fn a_service_runs_only_on_nodes_with_an_accurate_clock() {
        require::program("chronyd");
        let mut cluster = LocalCluster::start();
        let (first, faults) = rough_server();
        let (second, _) = rough_server();
        let late = TimeServer::start(ServerFaults { ahead: 3.0, ..faults });
        let [one, two] = [(); 2].map(|()| Chrony::free_address());
        let chrony = Chrony::start(one, &first.line(), &[]);
        let behind = Chrony::start(two, &late.line(), &[]);
        cluster.terminate("s1");
        cluster.server("s1", &["--chrony", &one.to_string()]);
        cluster.until("the server is back", &["cluster", "member", "list", "--json"], |_| true);
        join(&mut cluster, "n1", one);
        join(&mut cluster, "n2", two);
        until_listed(&cluster.environment, "n1", &["synchronised", " 100ms"]);
        until_listed(&cluster.environment, "n2", &["synchronised", " 5s"]);
        assert_eq!(std::fs::metadata(cluster.environment.path("n1/shm0")).unwrap().len(), 80);

        let service =
            r#"service("stamp", run = exec(["sleep", "600"]), require = {"clock": at_most("500ms")}, drain = "0s")"#;
        cluster.environment.write("icefield.star", &format!("{TWO_NODES}{service}"));
        cluster.environment.ok(["apply", "--yes"]);
        let until_on = |cluster: &LocalCluster, node: Value| {
            cluster
                .until(&format!("it is on {node}"), &["status", "--json"], |status| replicas(status)[0]["node"] == node)
        };
        let pid = replicas(&until_on(&cluster, "n1".into()))[0]["pid"].clone();

        // Neither a new agent nor a new chrony is a reason to move.
        cluster.terminate("n1");
        cluster.agent("n1", &["s1"], &["--chrony", &one.to_string(), "--clockbound", "/dev/null/shm0"]);
        wait_for("the new agent's first bound", || {
            cluster.read_log("n1").contains("cannot publish the clock error bound")
        });
        drop(chrony);
        until_listed(&cluster.environment, "n1", &["no chrony", " 100ms"]);
        // A node has this file from chrony's last run. Without it, the first bound would grow by a second in each second.
        let drift = cluster.environment.write("drift", "0.0 100.0\n");
        let _chrony = Chrony::start(one, &format!("driftfile {}\n{}", drift.display(), first.line()), &[]);
        until_listed(&cluster.environment, "n1", &[" synchronised"]);
        assert_eq!(replicas(&until_on(&cluster, "n1".into()))[0]["pid"], pid);

        first.set(ServerFaults { dispersion: 0.7, ..faults });
        let waiting = until_on(&cluster, Value::Null);
        assert!(replicas(&waiting)[0]["message"].as_str().unwrap().contains("a clock within 500ms"), "{waiting:#}");
        drop(behind);
        let _disagreeing = Chrony::start(two, &(second.line() + &late.line()), &[]);
        until_listed(&cluster.environment, "n2", &["sources disagree"]);
        late.set(faults);
        until_on(&cluster, "n2".into());

        let events = cluster.environment.ok(["events"]);
        let left = events.lines().find(|line| line.contains("n1 no longer has a clock within 500ms"));
        assert!(left.is_some_and(|line| line.contains("(±")), "{events}");
    }
}
