//! In-process servers, each with its own runtime, so that one can be killed without notifying the others.

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use icefield_api::{ApplyRequest, Capacity, ErrorBody, Heartbeat, Status};
use icefield_client::{Client, Http, HttpOptions};
use icefield_cluster::reconcile::Config;
use icefield_lab::reserve_port;
use icefield_pki::LocalToken;
use icefield_raft::Timings;
use icefield_server::{Security, Server, ServerConfig, StartError, StartMode};
use icefield_spec::{Bytes, Cpu, Millis, Spec, Timestamp};
use icefield_worker::TemplateWorker;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The maximum wait for something that must happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` is true.
#[track_caller]
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A group of servers.
pub(crate) struct Group {
    pub(crate) configs: Vec<ServerConfig>,
    running: Vec<Option<Running>>,
    /// The runtime of the tests themselves.
    runtime: Runtime,
    _home: TempDir,
}

struct Running {
    runtime: Runtime,
    server: Server,
}

impl Group {
    /// Starts a group of `count` servers.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, Timings::default())
    }

    /// Starts a group with the timings of [`steady`].
    pub(crate) fn start_steady(count: usize) -> Self {
        Self::start_adjusted(count, |_, config| steady(config))
    }

    pub(crate) fn start_with(count: usize, timings: Timings) -> Self {
        Self::start_in(count, timings, |_| None)
    }

    /// Starts a group. Servers for which `directory` returns a path store their data there.
    pub(crate) fn start_in(count: usize, timings: Timings, directory: impl Fn(usize) -> Option<PathBuf>) -> Self {
        Self::start_adjusted(count, |at, config| {
            config.timings = timings;
            if let Some(data) = directory(at) {
                config.data = data;
            }
        })
    }

    /// Starts a group after `adjust` has been called with each server's index and default configuration.
    pub(crate) fn start_adjusted(count: usize, adjust: impl Fn(usize, &mut ServerConfig)) -> Self {
        let data_dir = tempfile::tempdir().unwrap();
        let config = |at: usize| ServerConfig {
            name: format!("s{at}"),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            security: Security::Plain(token()),
            start_mode: StartMode::Form(Vec::new()),
            data: data_dir.path().join(format!("s{at}")),
            audit_to: Vec::new(),
            timings: Timings::default(),
            cluster: Config::default(),
            extras: Default::default(),
            templates: TemplateWorker::new(Vec::new()),
        };
        let configs: Vec<ServerConfig> = (0..count).map(config).collect();
        let running = (0..count).map(|_| None).collect();
        let mut group = Self { configs, running, runtime: runtime(), _home: data_dir };
        group.take_new_ports();
        for at in 0..count {
            adjust(at, &mut group.configs[at]);
            group.restart(at);
        }
        group
    }

    /// Adds a server and starts it, on a new port.
    pub(crate) fn add(&mut self, config: ServerConfig) {
        self.configs.push(ServerConfig { listen: reserve_port().unwrap(), ..config });
        self.running.push(None);
        self.restart(self.configs.len() - 1);
    }

    /// Gives every server another port, for its next start.
    pub(crate) fn take_new_ports(&mut self) {
        for config in &mut self.configs {
            config.listen = reserve_port().unwrap();
        }
        let peer = |config: &ServerConfig| (config.name.clone(), format!("http://{}", config.listen));
        let peers: Vec<(String, String)> = self.configs.iter().map(peer).collect();
        self.configs.iter_mut().for_each(|config| config.start_mode = StartMode::Form(peers.clone()));
    }

    /// Blocks all threads of a running server until the result is dropped.
    pub(crate) fn stall(&self, at: usize) -> [mpsc::SyncSender<()>; WORKERS] {
        let runtime = &self.running[at].as_ref().unwrap().runtime;
        std::array::from_fn(|_| {
            let (sender, receiver) = mpsc::sync_channel(0);
            runtime.spawn(async move { while receiver.recv().is_ok() {} });
            // The channel has no buffer, so this returns once the task occupies a thread.
            sender.send(()).unwrap();
            sender
        })
    }

    /// Runs a future on the tests' runtime until it completes.
    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Spawns a future that runs beside the test.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.runtime.spawn(future)
    }

    /// Returns a client of all servers.
    pub(crate) fn client(&self) -> Client {
        Client::local(&token(), self.configs.iter().map(|config| format!("http://{}", config.listen)))
    }

    /// Returns a client of one server only.
    pub(crate) fn client_of(&self, at: usize) -> Client {
        Client::local(&token(), [self.url(at)])
    }

    pub(crate) fn url(&self, at: usize) -> String {
        format!("http://{}", self.configs[at].listen)
    }

    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.configs[at].data.clone()
    }

    /// Ends a server at once, as if it had been killed.
    pub(crate) fn kill(&mut self, at: usize) {
        if let Some(Running { runtime, server }) = self.running[at].take() {
            drop(server);
            // When this returns, no task of the server runs any more.
            runtime.shutdown_timeout(Duration::from_secs(5));
        }
    }

    /// Shuts a server down gracefully.
    pub(crate) fn end(&mut self, at: usize) {
        if let Some(Running { runtime, server }) = self.running[at].take() {
            runtime.block_on(server.end());
        }
    }

    /// Starts a server, again or for the first time.
    pub(crate) fn restart(&mut self, at: usize) {
        // A killed server releases its port and its directory a moment later.
        let until = Instant::now() + TIMEOUT;
        loop {
            let runtime = runtime();
            match runtime.block_on(Server::start(self.configs[at].clone())) {
                Ok(server) => {
                    self.running[at] = Some(Running { runtime, server });
                    return;
                }
                Err(error) if Instant::now() < until => {
                    assert!(matches!(error, StartError::Listen { .. } | StartError::Group(_)), "{error}");
                    std::thread::sleep(Duration::from_millis(20));
                }
                Err(error) => panic!("server {at} does not start: {error}"),
            }
        }
    }

    /// Waits until the status is as `wanted`, and returns it.
    pub(crate) fn wait_for(&self, wanted: impl Fn(&Status) -> bool) -> Status {
        let until = Instant::now() + TIMEOUT;
        loop {
            let last = self.block_on(self.client().status(None, Duration::ZERO));
            if let Ok(status) = &last
                && wanted(status)
            {
                return last.unwrap();
            }
            assert!(Instant::now() < until, "it does not come about: {last:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until there is a leader, and returns its index.
    pub(crate) fn leader(&self) -> usize {
        let status = self.wait_for(|status| status.leader.is_some());
        let leader = status.leader.unwrap();
        self.configs.iter().position(|config| config.name == leader).unwrap()
    }
}

/// Sets timings for tests that are not about failures: a leader may stall for a second, and a node stays ready after one heartbeat.
pub(crate) fn steady(config: &mut ServerConfig) {
    config.timings = Timings::with_heartbeat(Duration::from_millis(250));
    config.cluster.lease = Millis::new(600_000);
    config.cluster.longest_lease = config.cluster.lease;
}

/// The number of threads of each server.
const WORKERS: usize = 2;

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build().unwrap()
}

/// Returns a spec with `replicas` replicas of the service "web" on the nodes "n1" and "n2".
pub(crate) fn spec(replicas: u32) -> Spec {
    let node = r#"{"machine": {"cpu": "4", "memory": "4GiB"}}"#;
    let text = format!(
        r#"{{"schema": 1, "cluster": "shop", "nodes": {{"n1": {node}, "n2": {node}}}, "services": {{"web":
            {{"replicas": {replicas}, "unit": {{"run": {{"kind": "exec", "command": ["sleep", "1000"]}},
              "cpu": "100m", "memory": "64MiB"}}}}}}}}"#
    );
    Spec::from_json(&text).unwrap()
}

pub(crate) fn request(replicas: u32) -> ApplyRequest {
    ApplyRequest::unconditional(spec(replicas))
}

/// Returns the heartbeat of an agent without replicas.
pub(crate) fn heartbeat() -> Heartbeat {
    let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(4 << 30), ports: None };
    Heartbeat {
        api: "http://127.0.0.1:1".parse().ok(),
        drivers: vec!["exec".parse().expect("a name")],
        ..Heartbeat::new(Timestamp::from_millis(1), "127.0.0.1".parse().expect("an address"), capacity)
    }
}

/// Lets both nodes join, and waits until two replicas are placed.
pub(crate) async fn two_replicas_placed(group: &Group) -> Status {
    let client = group.client();
    client.apply(&request(2)).await.unwrap();
    for node in ["n1", "n2"] {
        client.heartbeat(&node.parse().unwrap(), &heartbeat()).await.unwrap();
    }
    let mut status = client.status(None, Duration::ZERO).await.unwrap();
    while status.services[0].replicas.iter().any(|replica| replica.node.is_none()) {
        status = client.status(Some(status.index), Duration::from_secs(5)).await.unwrap();
    }
    status
}

/// Returns the token of the servers under test.
pub(crate) fn token() -> LocalToken {
    format!("icefield-local.{}", "a".repeat(52)).parse().unwrap()
}

/// Returns an HTTP client that sends the servers' token.
pub(crate) fn http() -> reqwest::Client {
    Http::local(HttpOptions::default(), &token()).client()
}

/// Returns the header lines that a server requires of every request.
pub(crate) fn credentials() -> String {
    format!("Host: 127.0.0.1\r\nAuthorization: Bearer {}\r\n", token().reveal())
}

/// A server's response.
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    pub(crate) head: reqwest::header::HeaderMap,
    pub(crate) text: String,
}

/// Sends a request with these headers.
pub(crate) async fn send_with(url: String, method: &str, body: &str, headers: &[(&str, &str)]) -> RawResponse {
    let mut request = http().request(method.parse().unwrap(), url).body(body.to_owned());
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    let head = response.headers().clone();
    RawResponse { status, head, text: response.text().await.unwrap() }
}

/// Parses the body of an error response.
pub(crate) fn error_body(text: &str) -> ErrorBody {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("not an error body ({error}): {text}"))
}
