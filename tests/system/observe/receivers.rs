//! Alerts, and the export to a collector.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use icefield_lab::require;
use parking_lot::Mutex;
use serde_json::Value;

use super::{busy_service, slos};
use crate::common::log_server::{LogServer, SinkBehavior};
use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{DevCluster, TestEnvironment};

/// Starts an SMTP server that accepts everything. Returns its address and a transcript of its input.
fn mail_server() -> (SocketAddr, Arc<Mutex<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let told = Arc::new(Mutex::new(String::new()));
    let address = listener.local_addr().unwrap();
    let own = Arc::clone(&told);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let answer = |text: &str| drop(write!(&stream, "{text}\r\n"));
            answer("220 hello");
            let mut is_message = false;
            for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                own.lock().push_str(&format!("{line}\n"));
                is_message = is_message && line != ".";
                match line.split(' ').next().unwrap() {
                    _ if is_message => {}
                    "EHLO" => answer("250-hello\r\n250 AUTH PLAIN"),
                    "AUTH" => answer("235 welcome"),
                    "DATA" => {
                        is_message = true;
                        answer("354 go on");
                    }
                    _ => answer("250 ok"),
                }
            }
        }
    });
    (address, told)
}

#[test]
fn a_crash_loop_alerts_without_an_slo_and_a_dead_mans_switch_is_pinged() {
    let environment = TestEnvironment::new();
    let hook = LogServer::start();
    let switch = LogServer::start();
    let broken = environment.path("broken");
    let starlark = format!(
        r#"cluster("c")
node("n1", cpu = 2, memory = "1GiB")
telemetry(alerts = [webhook("http://{}/")], dead_mans_switch = webhook("http://{}/"))
service("web", run = exec(["sh", "-c", "while ! test -e {}; do sleep 0.1; done; sleep 0.5; exit 3"]))"#,
        hook.address,
        switch.address,
        broken.display()
    );
    let cluster = DevCluster::start(&environment, &environment.write("icefield.star", &starlark), None);
    wait_for("the dead man's switch", || !switch.accepted().is_empty());
    fs::write(&broken, "").unwrap();
    let has = |list: &str| hook.accepted().iter().any(|(_, alert)| alert[list][0]["kind"] == "crash-loop");
    wait_for("the alert", || has("firing"));
    let status = environment.ok(["status"]);
    assert!(status.contains("web is in a crash loop") && status.contains("exited with status 3"), "{status}");
    fs::remove_file(&broken).unwrap();
    wait_for("its end", || has("resolved"));
    cluster.stop();
}

#[test]
fn a_collector_gets_metrics_and_the_trace_of_an_apply_down_to_the_process() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let collector = LogServer::start();
    let fleet = format!(
        "cluster(\"c\")\nnode(\"n1\", cpu = 2, memory = \"1GiB\")\ntelemetry(interval = \"2s\", export = otlp(\"http://{}\"))",
        collector.address
    );
    let file = environment.write("icefield.star", &format!("{fleet}{}", busy_service(&environment, "")));
    let cluster = DevCluster::start(&environment, &file, None);
    let bodies = |path: &str| -> Vec<Value> {
        collector
            .accepted()
            .into_iter()
            .filter(|(head, _)| head.starts_with(&format!("post {path} ")))
            .map(|(_, body)| body)
            .collect()
    };
    for (source, metric) in [
        ("icefield-server", "kube_pod_info"),
        ("icefield-agent", "container_memory_working_set_bytes"),
        ("web", "bucketCounts"),
    ] {
        let has = |body: &Value| {
            body["resourceMetrics"][0]["resource"].to_string().contains(&format!("\"{source}\""))
                && body.to_string().contains(metric)
        };
        wait_for(metric, || bodies("/v1/metrics").iter().any(has));
    }

    // A follower propagates the trace context.
    let leader = cluster.status()["leader"].clone();
    let running = cluster.running();
    let follower = running["servers"].as_array().unwrap().iter().find(|server| server["name"] != leader).unwrap();
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let caller = "00f067aa0ba902b7";
    let mut apply = environment.command();
    apply.args(["apply", "--yes", "-D", "release=2", "--server", follower["api"].as_str().unwrap()]);
    let applied = apply.env("TRACEPARENT", format!("00-{trace}-{caller}-01")).output().unwrap();
    assert!(
        applied.status.success() && String::from_utf8_lossy(&applied.stdout).contains(&format!("trace {trace}")),
        "{applied:?}"
    );
    let span = |name: &str| {
        let spans = bodies("/v1/traces")
            .into_iter()
            .flat_map(|body| body["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().unwrap().clone());
        spans.into_iter().find(|span| span["traceId"] == trace && span["name"] == name)
    };
    wait_for("the span of the apply", || span("apply").is_some());
    let mut parent = Value::from(caller);
    for name in ["apply", "rollout web", "start web/1"] {
        let span = span(name).unwrap();
        assert_eq!((&span["parentSpanId"], &span["status"]["code"]), (&parent, &Value::Null), "{span}");
        parent = span["spanId"].clone();
    }
    let printed = || environment.ok(["logs", "web/1", "-n", "1"]);
    assert_eq!(printed(), format!("trace 00-{trace}-{}-01\n", parent.as_str().unwrap()));
    environment.ok(["service", "restart", "web/1"]);
    wait_for("a process outside of the trace", || printed() == "trace None\n");

    collector.set(SinkBehavior::Busy);
    wait_for("the event", || environment.ok(["events"]).contains("cannot export metrics to the collector"));
    cluster.stop();
}

mod platforms {
    use super::*;

    #[test]
    fn an_slo_at_risk_alerts_by_webhook_mail_and_command() {
        require::program("python3");
        let mut cluster = LocalCluster::start();
        let hook = LogServer::start();
        let (mail_address, mail) = mail_server();
        let program = cluster.environment.write("alerts/keep", "#!/bin/sh\ncat >> \"$1\"\n");
        let piped = cluster.environment.path("piped");
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        cluster.terminate("s1");
        cluster.server("s1", &["--alert-programs", program.parent().unwrap().to_str().unwrap()]);
        let starlark = format!(
            r#"cluster("c")
node("n1", cpu = 2, memory = "1GiB")
telemetry(interval = "1s", alerts = [
    webhook("http://{}/hook", headers = {{"Authorization": secret("key")}}),
    email("ops@example.org", sender = "ice@example.org", server = "smtp://{mail_address}", login = secret("key")),
    command(["keep", {piped:?}]),
    command(["touch", {:?}]),
])
{}"#,
            hook.address,
            cluster.environment.path("forbidden"),
            busy_service(&cluster.environment, "")
        );
        let file = cluster.environment.write("icefield.star", &starlark).display().to_string();
        wait_for("the server", || cluster.environment.run(["status"]).code == Some(0));
        assert!(cluster.environment.run(["apply", "--yes", &file]).stderr.contains("icefield secret set key"));
        cluster.environment.ok([
            "secret",
            "set",
            "key",
            "--file",
            cluster.environment.write("key", "anna:hunter2").to_str().unwrap(),
        ]);
        cluster.join(&["n1"]);
        let environment = &cluster.environment;
        environment.ok(["apply", "--yes", &file]);
        wait_for("requests", || slos(environment, "web")["requests"].as_f64() > Some(100.0));
        assert!(hook.accepted().is_empty());

        hook.set(SinkBehavior::Busy);
        environment.write("errors", "0.5");
        wait_for("the failure of the webhook", || {
            environment
                .ok(["events", "--kind", "alert"])
                .contains(&format!("cannot deliver an alert via the webhook at {}", hook.address))
        });
        wait_for("its condition", || environment.ok(["status", "--json"]).contains("alert-delivery-failing"));
        hook.set(SinkBehavior::Healthy);
        let find = |list: &str| {
            let is_page =
                |one: &Value| one["kind"] == "error-budget-burn" && (list == "resolved" || one["severity"] == "page");
            hook.accepted().into_iter().find(|(_, alert)| alert[list].as_array().unwrap().iter().any(is_page))
        };
        wait_for("the page", || find("firing").is_some());
        let (head, alert) = find("firing").unwrap();
        assert!(
            head.contains("authorization: anna:hunter2")
                && alert["text"].as_str().unwrap().contains("its SLO checkout (99%)"),
            "{alert}"
        );
        wait_for("the mail", || mail.lock().contains("Subject: [c] page: error-budget-burn"));
        assert!(mail.lock().contains("AUTH PLAIN AGFubmEAaHVudGVyMg=="));
        wait_for("the command", || fs::read_to_string(&piped).is_ok_and(|text| text.contains(r#""severity":"page""#)));
        assert!(environment.ok(["service", "slo", "web"]).contains("page"));

        environment.write("errors", "0");
        wait_for("the end of the alert", || find("resolved").is_some());
        let events = environment.ok(["events"]);
        assert!(
            events.contains("is back on track") && events.contains("touch is not an allowed executable"),
            "{events}"
        );
        assert!(!environment.path("forbidden").exists() && !events.contains("hunter2"));
    }
}
