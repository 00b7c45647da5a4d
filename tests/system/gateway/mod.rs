//! Ingress gateways, with real clients and real upstreams.

mod certificates;
mod changes;
mod differential;
mod hostile;
mod on_demand;
mod routes;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde_json::Value;

use crate::common::{DevCluster, TestEnvironment, service};

/// Writes a file with two nodes, of which `edge` has the label `role=edge`, the services `web` and `api`, and `more`.
fn declare(environment: &TestEnvironment, more: &str) -> PathBuf {
    let program = environment.write("backend.py", include_str!("backend.py"));
    let text = format!(
        r#"cluster("c")
node("edge", cpu = 4, memory = "4GiB", labels = {{"role": "edge", "zone": "a"}})
node("inner", cpu = 4, memory = "4GiB", labels = {{"zone": "b"}})
def backend(name, says = None, **more):
    service(name, run = exec(["python3", {program:?}, says or name]), ports = {{"http": dynamic()}}, health = tcp("http"), **more)
backend("web", says = var("says", default = "web"), replicas = 2, update = rolling(healthy_for = "0s"))
backend("api")
{more}
"#
    );
    environment.write("icefield.star", &text)
}

/// Sets a flag on drop, so that a failed test stops its clients.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// One replica, usually of a gateway.
pub(crate) struct Ingress {
    address: String,
    pub(crate) replica: Value,
}

/// A response received by curl.
#[derive(Debug)]
struct HttpResponse {
    /// The status; 0 if there was no response.
    status: u16,
    /// The response head, lowercased.
    head: String,
    body: String,
}

impl Ingress {
    pub(crate) fn all(cluster: &DevCluster, name: &str) -> Vec<Self> {
        let status = cluster.status();
        let one = |replica: &Value| {
            let node = status["nodes"].as_array().unwrap().iter().find(|node| node["name"] == replica["node"]).unwrap();
            Self { address: node["address"].as_str().unwrap().into(), replica: replica.clone() }
        };
        service(&status, name)["replicas"].as_array().unwrap().iter().map(one).collect()
    }

    pub(crate) fn of(cluster: &DevCluster, name: &str) -> Self {
        Self::all(cluster, name).remove(0)
    }

    /// Returns the address of one of its ports.
    pub(crate) fn at(&self, port: &str) -> String {
        format!("{}:{}", self.address, self.replica["ports"][port])
    }

    /// Returns the process ids of a proxy's workers.
    pub(crate) fn workers(&self) -> Vec<u32> {
        let parent = format!("PPid:\t{}\n", self.replica["pid"]);
        let all =
            std::fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        all.filter(|pid| {
            std::fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|status| status.contains(&parent))
        })
        .collect()
    }

    /// Tells a proxy to replace its worker.
    pub(crate) fn replace_worker(&self) {
        assert!(Command::new("kill").args(["-USR2", &self.replica["pid"].to_string()]).status().unwrap().success());
    }

    /// Requests `url`, with its host name resolved to this replica.
    fn curl(&self, url: &str, options: &[&str]) -> HttpResponse {
        let target = format!("::{}", self.at(url.split_once(':').unwrap().0));
        let mut curl = Command::new("curl");
        curl.args([
            "-qsi",
            "--noproxy",
            "*",
            "--path-as-is",
            "-m",
            "20",
            "-H",
            "Expect:",
            "--connect-to",
            &target,
            url,
        ]);
        let text = String::from_utf8_lossy(&curl.args(options).output().unwrap().stdout).into_owned();
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).map_or(0, |status| status.parse().unwrap());
        HttpResponse { status, head: head.to_lowercase(), body: body.into() }
    }

    fn connect(&self, port: &str) -> TcpStream {
        let stream = TcpStream::connect(self.at(port)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream
    }

    /// Opens a WebSocket.
    fn websocket(&self) -> TcpStream {
        let mut stream = self.connect("http");
        let head = talk(
            &mut stream,
            "GET /socket HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
            "\r\n\r\n",
        );
        assert!(head.starts_with("HTTP/1.1 101") && head.to_lowercase().contains("upgrade: websocket"), "{head}");
        stream
    }
}

impl HttpResponse {
    /// Returns the request as the service has seen it.
    #[track_caller]
    fn seen(&self) -> Value {
        assert_eq!(self.status, 200, "{self:#?}");
        serde_json::from_str(&self.body).unwrap()
    }
}

/// Sends `text`, and reads until `end` has come or the connection is closed.
fn talk(stream: &mut TcpStream, text: &str, end: &str) -> String {
    // The other side may refuse it before it is complete.
    let _ = stream.write_all(text.as_bytes());
    let mut received = Vec::new();
    let mut byte = [0];
    while !received.ends_with(end.as_bytes()) && stream.read(&mut byte).is_ok_and(|length| length == 1) {
        received.push(byte[0]);
    }
    String::from_utf8_lossy(&received).into_owned()
}
