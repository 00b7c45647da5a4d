use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use icefield_api::{Capacity, Heartbeat};
use icefield_client::ClientError;
use icefield_spec::{Bytes, Cpu, Name, Timestamp};
use serde::Serialize;
use tokio::task::JoinHandle;

use crate::Failure;
use crate::server_group::client_of;

/// The results of all requests of one kind that legitimate clients sent.
#[derive(Debug, Default, Serialize)]
pub(super) struct RequestStats {
    pub(super) requests: usize,
    pub(super) failed: usize,
    /// The reason for the first failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<String>,
    /// The 99th percentile of the response times, in milliseconds.
    p99_ms: f64,
    max_ms: f64,
}

/// A running client. It returns the time that each of its requests took, and the reason if it failed.
pub(super) type ClientTask = JoinHandle<Vec<(Duration, Option<String>)>>;

/// Real clients: one of each kind for each server.
pub(super) struct LegitimateClients {
    over: Arc<AtomicBool>,
    kinds: Vec<(&'static str, Vec<ClientTask>)>,
}

/// The pause after each request of one client.
const INTERVAL: Duration = Duration::from_millis(25);

impl LegitimateClients {
    pub(super) fn start(addresses: &[String]) -> Result<Self, Failure> {
        let over = Arc::new(AtomicBool::new(false));
        let clients = || addresses.iter().map(|address| client_of([address])).enumerate();
        let status = clients().map(|(_, client)| {
            repeat(&over, move |_| {
                let client = client.clone();
                async move { client.status(None, Duration::ZERO).await.map(drop) }
            })
        });
        let notes = clients().map(|(at, client)| {
            repeat(&over, move |number| {
                let client = client.clone();
                async move { client.note(&format!("note {number} of client {at}")).await.map(drop) }
            })
        });
        let heartbeats = clients().map(|(at, client)| {
            repeat(&over, move |_| {
                let client = client.clone();
                async move {
                    let node = Name::new(&format!("n{at}")).expect("it is a name");
                    client.heartbeat(&node, &heartbeat()).await.map(drop)
                }
            })
        });
        let kinds =
            vec![("status", status.collect()), ("notes", notes.collect()), ("heartbeats", heartbeats.collect())];
        Ok(Self { over, kinds })
    }

    /// Stops the clients and returns their results, by kind.
    pub(super) async fn end(self) -> Result<Vec<(&'static str, RequestStats)>, Failure> {
        self.over.store(true, Ordering::Relaxed);
        let mut stats = Vec::new();
        for (kind, clients) in self.kinds {
            let mut requests = Vec::new();
            for client in clients {
                requests.extend(client.await?);
            }
            stats.push((kind, RequestStats::of(requests)));
        }
        Ok(stats)
    }
}

impl RequestStats {
    pub(super) fn of(requests: Vec<(Duration, Option<String>)>) -> Self {
        let mut times: Vec<f64> = requests.iter().map(|(took, _)| took.as_secs_f64() * 1e3).collect();
        times.sort_by(f64::total_cmp);
        let at = |share: f64| times.get(((times.len() as f64 * share).ceil() as usize).max(1) - 1).copied();
        Self {
            requests: requests.len(),
            failed: requests.iter().filter(|(_, failure)| failure.is_some()).count(),
            failure: requests.into_iter().find_map(|(_, failure)| failure),
            p99_ms: at(0.99).unwrap_or_default(),
            max_ms: at(1.0).unwrap_or_default(),
        }
    }
}

/// Repeats a request until `over` is true.
pub(super) fn repeat<F>(over: &Arc<AtomicBool>, ask: impl Fn(usize) -> F + Send + 'static) -> ClientTask
where
    F: Future<Output = Result<(), ClientError>> + Send,
{
    let over = Arc::clone(over);
    tokio::spawn(async move {
        let mut requests = Vec::new();
        while !over.load(Ordering::Relaxed) {
            let began = Instant::now();
            let answer = ask(requests.len()).await;
            requests.push((began.elapsed(), answer.err().map(|error| error.to_string())));
            tokio::time::sleep(INTERVAL).await;
        }
        requests
    })
}

/// Returns a heartbeat of a node without replicas.
pub(super) fn heartbeat() -> Heartbeat {
    let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(4 << 30), ports: None };
    Heartbeat {
        api: "http://127.0.0.1:1".parse().ok(),
        drivers: vec!["exec".parse().expect("a name")],
        ..Heartbeat::new(Timestamp::from_millis(1), "127.0.0.1".parse().expect("an address"), capacity)
    }
}
