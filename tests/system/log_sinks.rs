//! Log shipping, to fake sinks that speak the real protocols and inject faults.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::common::log_server::{LogServer, SinkBehavior, syslog_tcp, syslog_udp};
use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{DevCluster, TestEnvironment, all_healthy};

/// Returns a service that writes the numbered lines of the file `NAME.lines` as they are added to it.
fn service(environment: &TestEnvironment, name: &str, more: &str) -> String {
    let lines = environment.write(&format!("{name}.lines"), "");
    format!(
        "service(\"{name}\", run = exec([\"tail\", \"-n\", \"+1\", \"-f\", {lines:?}]), cpu = \"10m\", memory = \"16MiB\"{more})\n"
    )
}

/// Makes a service write lines.
fn write(environment: &TestEnvironment, name: &str, lines: impl IntoIterator<Item = String>) {
    let mut file = fs::OpenOptions::new().append(true).open(environment.path(&format!("{name}.lines"))).unwrap();
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    file.write_all(text.as_bytes()).unwrap();
}

fn numbered(numbers: std::ops::Range<u32>) -> Vec<String> {
    numbers.map(|number| format!("line {number}")).collect()
}

/// Returns the lines that a server received over Loki's protocol, deduplicated.
fn loki_lines(server: &LogServer) -> Vec<String> {
    let mut values: Vec<(u64, String)> = Vec::new();
    for (_, body) in server.accepted() {
        for value in body["streams"].as_array().unwrap().iter().flat_map(|stream| stream["values"].as_array().unwrap())
        {
            values.push((value[0].as_str().unwrap().parse().unwrap(), value[1].as_str().unwrap().to_owned()));
        }
    }
    values.sort_by_key(|(at, _)| *at);
    values.dedup();
    values.into_iter().map(|(_, line)| line).collect()
}

#[test]
fn every_protocol_gets_every_line() {
    let environment = TestEnvironment::new();
    let loki = LogServer::start();
    let otlp = LogServer::start();
    let (tcp, by_tcp) = syslog_tcp();
    let (udp, by_udp) = syslog_udp();
    let taken = environment.path("taken");
    let orphan = environment.path("orphan");
    let script = format!("#!/bin/sh\nsetsid sleep 600 &\necho /proc/$! > {orphan:?}\ncat >> {taken:?}\n");
    let command = environment.write("take.sh", &script);
    fs::set_permissions(&command, fs::Permissions::from_mode(0o755)).unwrap();
    let file = format!(
        r#"
cluster("test")
node("n1", cpu = 2, memory = "1GiB")
namespace("shop")
{}{}
log_sink("central", loki("http://{}", headers = {{"X-Scope-OrgID": "shop"}}, labels = {{"cluster": "test"}}))
log_sink("traces", otlp("http://{}/v1/logs", headers = {{"Authorization": secret("otel")}}), services = ["shop/*"])
log_sink("audit", syslog("{tcp}"), services = ["shop/web"])
log_sink("fast", syslog("{udp}", protocol = "udp"), namespace = "shop")
log_sink("own", command([{command:?}]), services = ["db"])
"#,
        service(&environment, "web", ", namespace = \"shop\""),
        service(&environment, "db", ""),
        loki.address,
        otlp.address
    );
    let file = environment.write("icefield.star", &file);
    environment.ok(["dev", file.to_str().unwrap(), "--detach", "--secret", "otel=Bearer hunter2"]);
    let cluster = DevCluster::running_already(&environment);
    write(&environment, "web", numbered(0..500));
    write(&environment, "db", ["row \"1\" ä".to_owned()]);

    wait_for("Loki to get everything", || loki_lines(&loki).len() == 501);
    let (head, body) = loki.accepted().swap_remove(0);
    assert!(head.starts_with("post /loki/api/v1/push ") && head.contains("x-scope-orgid: shop\r\n"), "{head}");
    let labels: Vec<&Value> = body["streams"].as_array().unwrap().iter().map(|stream| &stream["stream"]).collect();
    let expected = json!({
        "cluster": "test", "namespace": "shop", "node": "n1", "replica": "shop/web/0", "service": "shop/web",
    });
    assert!(labels.contains(&&expected), "{labels:?}");
    let lines = loki_lines(&loki);
    let of_web: Vec<&String> = lines.iter().filter(|line| line.starts_with("line")).collect();
    assert!(of_web.into_iter().eq(&numbered(0..500)), "{lines:?}");

    wait_for("the OTLP server to get everything", || !otlp.accepted().is_empty());
    let (head, body) = otlp.accepted().swap_remove(0);
    assert!(head.starts_with("post /v1/logs ") && head.contains("authorization: bearer hunter2\r\n"), "{head}");
    let first = &body["resourceLogs"][0];
    assert!(
        first["resource"]["attributes"].to_string().contains(r#"{"key":"service.name","value":{"stringValue":"web"}}"#)
    );
    assert_eq!(first["scopeLogs"][0]["logRecords"][7]["body"]["stringValue"], "line 7");

    let texts = |messages: &Mutex<Vec<String>>| -> Vec<String> {
        let messages = messages.lock();
        messages.iter().map(|message| message.splitn(8, ' ').last().unwrap().to_owned()).collect()
    };
    wait_for("the syslog server for TCP to get everything", || texts(&by_tcp) == numbered(0..500));
    // A busy machine may drop some datagrams.
    wait_for("the syslog server for UDP to get most", || texts(&by_udp).len() > 50);
    assert!(texts(&by_udp).iter().all(|line| numbered(0..500).contains(line)));
    assert!(by_tcp.lock()[0].contains("Z n1 web shop/web/0 - - line 0"));

    wait_for("the command to get everything", || taken.exists());
    let orphan = fs::read_to_string(orphan).unwrap();
    wait_for("the end of the process that the command left behind", || !fs::exists(orphan.trim()).unwrap());
    let object: Value = serde_json::from_str(fs::read_to_string(&taken).unwrap().trim()).unwrap();
    assert!(object["at"].as_u64().is_some_and(|at| at > 1_700_000_000_000));
    assert_eq!((&object["replica"], &object["line"]), (&json!("db/0"), &json!("row \"1\" ä")));
    cluster.stop();
}

/// Returns the messages of events about the log sink "central".
fn events(cluster: &LocalCluster) -> Vec<String> {
    let answer = cluster.environment.json(["events", "--json"]);
    let events = answer["events"].as_array().unwrap().iter().filter(|event| event["subject"] == "log sink central");
    events.map(|event| event["message"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_faulty_sink_eventually_receives_every_line() {
    let loki = LogServer::start();
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    let file = format!(
        "cluster(\"test\")\nnode(\"n1\", cpu = 2, memory = \"1GiB\")\n{}log_sink(\"central\", loki(\"http://{}\"))\n",
        service(&cluster.environment, "web", ""),
        loki.address
    );
    let file = cluster.environment.write("icefield.star", &file);
    let apply = ["apply", file.to_str().unwrap(), "--yes"];
    cluster.environment.ok(apply);
    cluster.until("web runs", &["status", "--json"], all_healthy);
    let write = |cluster: &LocalCluster, numbers| write(&cluster.environment, "web", numbered(numbers));
    write(&cluster, 0..100);
    wait_for("the first lines", || loki_lines(&loki).len() == 100);

    loki.set(SinkBehavior::Busy);
    write(&cluster, 100..200);
    let note = |cluster: &LocalCluster| cluster.environment.ok(["status"]);
    wait_for("the status tells", || note(&cluster).contains("log sink central is failing: "));
    assert!(note(&cluster).contains("503 Service Unavailable: busy"), "{}", note(&cluster));
    // The restarted agent resumes where it left off.
    cluster.kill("n1");
    write(&cluster, 200..300);
    loki.set(SinkBehavior::Healthy);
    cluster.agent("n1", &["s1"], &[]);
    wait_for("everything to arrive", || loki_lines(&loki) == numbered(0..300));
    wait_for("the status is clean", || !note(&cluster).contains("log sink"));

    loki.set(SinkBehavior::Endless);
    write(&cluster, 300..310);
    wait_for("the lines that were accepted endlessly", || loki_lines(&loki).len() == 310);
    loki.set(SinkBehavior::Rejecting("line 333"));
    write(&cluster, 310..400);
    let expected: Vec<String> = numbered(0..400).into_iter().filter(|line| line != "line 333").collect();
    wait_for("all but the bad line", || loki_lines(&loki) == expected);
    wait_for("the status tells of it", || {
        note(&cluster).contains("log sink central rejected 1 line (400 Bad Request: it is bad)")
    });
    let reported = events(&cluster);
    assert_eq!(
        reported.iter().filter(|message| message.starts_with("delivery from n1 is failing: ")).count(),
        1,
        "{reported:?}"
    );
    assert!(reported.contains(&"rejected log lines from n1: 400 Bad Request: it is bad".to_owned()), "{reported:?}");

    // The last lines of a removed service are also shipped, and then cleaned up.
    write(&cluster, 400..410);
    let without = fs::read_to_string(&file)
        .unwrap()
        .lines()
        .filter(|line| !line.starts_with("service"))
        .collect::<Vec<_>>()
        .join("\n");
    fs::write(&file, without).unwrap();
    cluster.environment.ok(apply);
    wait_for("the last lines", || loki_lines(&loki).last().is_some_and(|line| line == "line 409"));
    wait_for("its progress is deleted", || !cluster.data("n1").join("log-sinks/central.json").exists());
}

#[test]
fn a_team_can_only_ship_its_own_logs() {
    let environment = TestEnvironment::new();
    let refused = |sink: &str| {
        let text = format!(
            "cluster(\"test\")\nnode(\"n1\", cpu = 2, memory = \"1GiB\")\nnamespace(\"shop\")\nnamespace(\"bank\")\n{}{sink}\n",
            service(&environment, "web", ", namespace = \"bank\"")
        );
        let file = environment.write("icefield.star", &text);
        let outcome = environment.run(["check".as_ref(), file.as_os_str()]);
        assert_eq!(outcome.code, Some(1), "{outcome:#?}");
        outcome.stderr + &outcome.stdout
    };
    let other = refused(r#"log_sink("x", loki("http://a"), services = ["bank/web"], namespace = "shop")"#);
    assert!(other.contains("bank/web is outside the log sink's namespace shop"), "{other}");
    let command = refused(r#"log_sink("x", command(["cat"]), namespace = "shop")"#);
    assert!(command.contains("a namespaced log sink cannot be a command"), "{command}");
}
