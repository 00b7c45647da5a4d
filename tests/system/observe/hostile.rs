//! Services that expose malicious metrics.

use icefield_lab::require;

use super::{busy_service, slos};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, all_healthy, request_with};

const HOSTILE: &str = r##"
import http.server, itertools, os, socketserver, sys, time
turn = itertools.count()
def slow():
    while True:
        time.sleep(0.2)
        yield "a 1\n"
class Metrics(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        number = next(turn)
        for piece in {
            "large": itertools.repeat(("# " + "x" * 1000 + "\n") * 100, 1000),
            "endless": slow(),
            "many": (f"m{{n=\"{n}\"}} 1\n" for n in range(1_000_000)),
            "page": ["<script>alert(1)</script>"],
            "fickle": [f"# TYPE a {['counter', 'gauge', 'histogram'][number % 3]}\na {number}\nb NaN\nname_{number} 1e999\nsteady 5\n"],
        }[sys.argv[1]]:
            self.wfile.write(piece.encode())
    def log_message(self, *_): pass
class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    def handle_error(self, *_): pass
Server((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"])), Metrics).serve_forever()
"##;

#[test]
fn malicious_metrics_are_reported_and_contained() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let program = environment.write("hostile.py", HOSTILE);
    let web = busy_service(&environment, "");
    let starlark = format!(
        r#"cluster("c")
node("n1", cpu = 4, memory = "4GiB")
telemetry(interval = "1s", alerts = [webhook("http://127.0.0.1:1", headers = {{"Key": secret("made-up")}})])
for kind in ["large", "endless", "many", "page", "fickle"]:
    service(kind, run = exec(["/usr/bin/python3", {program:?}, kind]), cpu = "100m", memory = "64MiB", ports = {{"http": dynamic()}},
        health = tcp("http"), drain = "0s", metrics = http("/metrics", port = "http"), deadline = "1s")
{web}"#
    );
    let cluster = DevCluster::start(&environment, &environment.write("icefield.star", &starlark), None);
    let problems = [
        ("large", "exceeds 4 MiB"),
        ("endless", "timed out after 3 s"),
        ("many", "more than 20000 series"),
        ("page", "line 1"),
        ("fickle", "no histogram http_request_duration_seconds"),
    ];
    for (service, problem) in problems {
        wait_for(problem, || {
            slos(&environment, service)["problem"].as_str().is_some_and(|said| said.contains(problem))
        });
    }
    let refused = environment.run(["cluster", "metrics", "show", "page"]);
    assert!(refused.stdout.is_empty() && refused.stderr.contains("line 1"), "{refused:#?}");
    wait_for("the metric that stays the same", || {
        cluster.get("/v1/series?service=fickle").is_some_and(|series| series.contains("own.steady"))
    });
    let requests = slos(&environment, "web")["requests"].as_f64().unwrap_or(0.0);
    wait_for("more requests of the honest service", || {
        slos(&environment, "web")["requests"].as_f64() > Some(requests + 400.0)
    });
    assert!(all_healthy(&cluster.status()));

    let api = cluster.running()["servers"][0]["api"].as_str().unwrap().to_owned();
    let ask = |method, path: &str, head: &str, body: &str| request_with(&format!("{api}{path}"), method, head, body);
    assert_eq!(
        ["/", "/dashboard/app.js", "/metrics", "/v1/live", "/v1/series"].map(|path| ask("GET", path, "", "").0),
        [200, 200, 401, 401, 401]
    );
    assert_eq!(ask("GET", "/", "Origin: https://evil.example\r\n", "").0, 403);
    for files in [r#"{"../x": "", "a": ""}"#, r#"{"a": "load('../../token', 'x')"}"#, r#"{"a": "[0] * 999999999"}"#] {
        let (status, answer) =
            ask("POST", "/v1/evaluate", &cluster.authorization(), &format!(r#"{{"root": "a", "files": {files}}}"#));
        assert!(status == 200 && answer.starts_with(r#"{"spec":null"#), "{answer}");
    }
    cluster.stop();
}
