//! Queries to the real Prometheus decide replica counts and canary rollouts.

use std::fs;
use std::process::{Command, Stdio};

use icefield_lab::require;

use super::Helper;
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, all_healthy, service};

/// Serves the file in its argument as its metrics. A missing file fails the scrape.
const EXPORTER: &str = r#"
import http.server, os, socketserver, sys
class Metrics(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + open(sys.argv[1], "rb").read())
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"])), Metrics).serve_forever()
"#;

/// Starts a cluster with `services`, and a Prometheus that scrapes it every second. `exporter(name, file)` declares a service that runs
/// [`EXPORTER`].
fn start(environment: &TestEnvironment, services: &str) -> (DevCluster, Helper) {
    require::programs(&["prometheus", "python3"]);
    let address = format!("127.0.0.1:{}", icefield_lab::reserve_port().unwrap().port());
    let program = environment.write("exporter.py", EXPORTER);
    let directory = environment.path("");
    let text = format!(
        r#"cluster("c")
node("n1", cpu = 8, memory = "8GiB")
telemetry(interval = "1s", prometheus = prometheus("http://{address}"))
def exporter(name, file, **settings):
    service(name, run = exec(["/usr/bin/python3", {program:?}, {directory:?} + file]), ports = {{"http": dynamic()}}, drain = "0s",
        health = tcp("http", interval = "200ms"), metrics = http("/metrics", port = "http"), **settings)
{services}"#
    );
    let cluster = DevCluster::start(environment, &environment.write("icefield.star", &text), None);
    environment.ok(["cluster", "metrics", "prometheus", "--out", "p"]);
    let authorization = cluster.authorization();
    environment.write("p/token", authorization.split_whitespace().last().unwrap_or_default());
    let config = environment.path("p/prometheus.yml");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace("15s", "1s")).unwrap();
    let mut prometheus = Command::new("prometheus");
    prometheus.arg("--config.file").arg(config).arg("--storage.tsdb.path").arg(environment.path("p/data"));
    (cluster, Helper::start(prometheus.args(["--web.listen-address", &address]).stderr(Stdio::null())))
}

fn until_status_says(environment: &TestEnvironment, text: &str) {
    wait_for(text, || environment.run(["status"]).stdout.contains(text));
}

#[test]
fn replicas_follow_a_query_and_hold_while_its_data_is_stale() {
    let environment = TestEnvironment::new();
    environment.write("queue", "jobs_waiting 30\njobs_delayed 10\n");
    let (cluster, prometheus) = start(
        &environment,
        r#"
exporter("queue", "queue", update = rolling(healthy_for = "0s"))
def worker(name, query, namespace = None):
    service(name, run = exec(["sleep", "999"]), update = rolling(healthy_for = "0s"), namespace = namespace,
        replicas = auto(max = 5, scale_down_delay = "1s", target = {"backlog": promql(query, per_replica = 10, max_age = "5s")}))
worker("worker", "sum(last_over_time(jobs_waiting{service='queue'}[5m])) + 0 * sum by () (up)")
worker("union", "sum({__name__=~'jobs_waiting|jobs_delayed'})")
worker("typo", "sum(jobs_waiting")
worker("many", "up")
namespace("shop")
worker("tenant", "sum(jobs_waiting)", namespace = "shop")
"#,
    );
    let replicas = |name| service(&cluster.status(), name)["desired"].clone();
    wait_for("three replicas", || replicas("worker") == 3);
    wait_for("four replicas", || replicas("union") == 4);
    assert!(environment.ok(["events", "--kind", "scale"]).contains("300% of the target for backlog"));
    assert!(environment.ok(["explain", "worker"]).contains("Autoscaling policy: reactive"));
    until_status_says(&environment, "typo holds its replica count: the query backlog was rejected by Prometheus");
    until_status_says(&environment, "series; aggregate them");
    until_status_says(&environment, "shop/tenant holds its replica count: the query backlog needs namespace(");
    assert_eq!(replicas("shop/tenant"), 1);

    // The query goes on returning 30 for five minutes, and its other selector stays fresh.
    fs::remove_file(environment.path("queue")).unwrap();
    until_status_says(&environment, "worker holds its replica count: the query backlog reads stale data");
    wait_for("the blocker", || environment.ok(["service", "forecast", "worker"]).contains("no metrics for its target"));
    assert_eq!(replicas("worker"), 3);

    environment.write("queue", "jobs_waiting 20\n");
    wait_for("two replicas", || replicas("worker") == 2);
    wait_for("the end of the condition", || !environment.run(["status"]).stdout.contains("worker holds"));
    drop(prometheus);
    until_status_says(&environment, "worker holds its replica count: the query backlog cannot be sent to Prometheus");
    assert_eq!(replicas("worker"), 2);
    cluster.stop();
}

#[test]
fn a_canary_is_judged_by_its_own_metrics_and_waits_for_them() {
    let environment = TestEnvironment::new();
    environment.write("good", "error_ratio 0\n");
    environment.write("bad", "error_ratio 0.25\n");
    let (cluster, prometheus) = start(
        &environment,
        r#"
errors = promql('max(error_ratio{service="web", revision="$revision"})', max = 0.01, max_age = "5s")
exporter("web", var("release", default = "good"), replicas = 2,
    update = canary(bake_time = "1s", healthy_for = "0s", analysis = {"errors": errors}))
"#,
    );
    let good = service(&cluster.until("it runs", all_healthy), "web")["revision"].clone();
    let failed = environment.run(["apply", "--yes", "-D", "release=bad"]);
    assert_eq!(failed.code, Some(3), "{}{}", failed.stdout, failed.stderr);
    until_status_says(&environment, "the canary analysis failed: errors is 0.25, above its max of 0.01");
    cluster.until("it is back", |status| all_healthy(status) && service(status, "web")["revision"] == good);

    // The old replica's good metrics do not promote a canary that has none.
    environment.ok(["apply", "--yes", "--no-wait", "-D", "release=late"]);
    until_status_says(&environment, "web holds its rollout: the query errors returns no data");
    assert_eq!(service(&cluster.status(), "web")["updated"], 1);
    environment.write("late", "error_ratio 0.001\n");
    cluster.until("it is promoted", |status| all_healthy(status) && service(status, "web")["updated"] == 2);
    drop(prometheus);
    cluster.stop();
}
