//! Metrics, their history, SLOs and the dashboard.

mod browser;
mod history;
mod hostile;
mod prometheus;
mod promql;
mod receivers;

use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::common::TestEnvironment;

/// A service that counts 100 requests a second. The share of them in the file `ERRORS` fails, and a tenth of the others takes
/// longer than 100 ms. It prints its `TRACEPARENT`.
const BUSY: &str = r##"
import http.server, os, socketserver, time
print("trace", os.environ.get("TRACEPARENT"), flush=True)
last, good, bad = time.time(), 0, 0
class Metrics(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        global last, good, bad
        new, last = (time.time() - last) * 100, time.time()
        share = float(open(os.environ["ERRORS"]).read() or 0)
        good, bad = good + new * (1 - share), bad + new * share
        name = "http_request_duration_seconds"
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"""# TYPE {name} histogram
{name}_bucket{{code="200",le="0.1"}} {good * 0.9}
{name}_bucket{{code="200",le="0.25"}} {good}
{name}_bucket{{code="200",le="+Inf"}} {good}
{name}_count{{code="200"}} {good}
{name}_bucket{{code="503",le="0.1"}} {bad}
{name}_bucket{{code="503",le="+Inf"}} {bad}
{name}_count{{code="503"}} {bad}
queue_length 7
kube_node_info{{node="invented"}} 1
""".encode())
    def log_message(self, *_): pass
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"])), Metrics).serve_forever()
"##;

/// Returns the definition of the service `web`, which runs [`BUSY`] and has an SLO. `more` holds extra arguments.
pub(crate) fn busy_service(environment: &TestEnvironment, more: &str) -> String {
    let program = environment.write("busy.py", BUSY);
    let errors = environment.write("errors", "0");
    format!(
        r#"
service("web", run = exec(["/usr/bin/python3", {program:?}]), replicas = 2, cpu = "100m", memory = "64MiB",
    ports = {{"http": dynamic()}}, env = {{"ERRORS": {errors:?}, "RELEASE": var("release", default = "1")}},
    health = tcp("http", interval = "200ms"), drain = "0s", metrics = http("/metrics", port = "http"), deadline = "100ms", {more})
slo("checkout", service = "web", objective = 99, latency = "300ms", window = "1h")
"#
    )
}

/// Returns the SLIs of a service; null until the cluster reports them.
pub(crate) fn slos(environment: &TestEnvironment, service: &str) -> Value {
    let answer: Value =
        serde_json::from_str(&environment.run(["service", "slo", service, "--json"]).stdout).unwrap_or_default();
    answer["services"][0].clone()
}

/// A process that is killed when this value is dropped.
pub(crate) struct Helper(pub(crate) Child);

impl Helper {
    pub(crate) fn start(command: &mut Command) -> Self {
        Self(command.stdin(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
