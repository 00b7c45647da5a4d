//! The built-in metrics history, and the SLIs computed from it.

use std::fs;

use icefield_lab::require;
use serde_json::Value;

use super::{busy_service, slos};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, kill, request_with};

#[test]
fn the_history_outlives_its_leader_and_a_damaged_file() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let fleet = "cluster(\"c\")\npool(\"n\", count = 2, cpu = 1, memory = \"1GiB\")\ntelemetry(interval = \"1s\")\n";
    let file = environment.write("icefield.star", &format!("{fleet}{}", busy_service(&environment, "")));
    let cluster = DevCluster::start(&environment, &file, None);
    wait_for("the indicators", || {
        let web = slos(&environment, "web");
        web["requests"].as_f64() > Some(1_000.0) && web["starts"] == 2 && web["jitter_seconds"].is_number()
    });
    let web = slos(&environment, "web");
    assert_eq!(
        (&web["availability"], &web["errors"], &web["objectives"][0]["alert"]),
        (&1.0.into(), &0.0.into(), &Value::Null)
    );
    assert!(
        (web["in_time"].as_f64().unwrap() - 0.9).abs() < 1e-3 && web["start_seconds"].as_f64() > Some(0.0),
        "{web}"
    );
    let shown = environment.ok(["service", "slo"]);
    assert!(shown.contains("within 100ms") && shown.contains("99% within 300ms over 1h"), "{shown}");

    let series = |server: &Value, query: &str| -> Value {
        let url = format!("{}/v1/series?since=10m&points=600&{query}", server["api"].as_str().unwrap());
        serde_json::from_str(&request_with(&url, "GET", &cluster.authorization(), "").1).unwrap_or_default()
    };
    let leader = cluster.status()["leader"].clone();
    let servers = cluster.running()["servers"].as_array().unwrap().clone();
    let first = servers.iter().find(|server| server["name"] == leader).unwrap();
    for (query, column) in
        [("", "nodes"), ("node=n-1", "disk"), ("service=web&replica=1", "memory"), ("service=web", "latency_p99")]
    {
        assert!(series(first, query)["values"][column].as_array().unwrap().iter().any(Value::is_number), "{query}");
    }
    let before = series(first, "service=web");
    assert!(before["values"]["own.queue_length"].as_array().unwrap().contains(&14.0.into()), "{before}");
    let has_all = |server: &Value| {
        let own = series(server, "service=web");
        let begins_alike =
            |own: &Value, before: &Value| own.as_array().is_some_and(|own| own.starts_with(before.as_array().unwrap()));
        begins_alike(&own["times"], &before["times"])
            && begins_alike(&own["values"]["requests_rate"], &before["values"]["requests_rate"])
    };
    wait_for("the copies", || servers.iter().all(has_all));

    // The file is replaced, because the server still writes to the one that it has open.
    let history = cluster.directory().join("servers").join(leader.as_str().unwrap()).join("history.redb");
    fs::remove_file(&history).unwrap();
    fs::write(&history, [0x5a; 20_000]).unwrap();
    kill(&first["pid"]);
    wait_for("more requests", || {
        slos(&environment, "web")["requests"].as_f64() > web["requests"].as_f64().map(|then| then + 3_000.0)
    });
    wait_for("the history of the server that was killed", || has_all(first));
    assert_eq!(slos(&environment, "web")["availability"], 1.0, "an election is no outage");
    cluster.stop();
}
