use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use icefield_lab::{Hosts, resolver};
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::Failure;

/// The time from one call of the website to the next. A call does not wait for the one before.
const EVERY: Duration = Duration::from_millis(25);
/// The pause between two calls of the counter. There is one at a time.
const COUNT_EVERY: Duration = Duration::from_millis(100);
/// The longest that a call may take.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two look-ups of the services. Answers may be kept for a second.
const LOOK_UP_EVERY: Duration = Duration::from_millis(500);

/// The services that are called.
const SERVICES: [&str; 2] = ["web", "counter"];

/// A client that calls the website all the time from its own host, and finds it by the nodes' DNS. It does not retry,
/// so each failed call counts.
pub(super) struct Customer {
    shared: Arc<SharedNotes>,
    threads: Vec<JoinHandle<()>>,
}

/// The number of calls, and the reasons for the failures.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct Calls {
    pub(super) calls: u64,
    pub(super) failed: u64,
    /// The failed calls by reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) reasons: BTreeMap<String, u64>,
}

#[derive(Default)]
struct SharedNotes {
    ended: AtomicBool,
    notes: Mutex<Notes>,
}

#[derive(Default)]
struct Notes {
    /// The addresses of each service's replicas.
    places: BTreeMap<&'static str, Vec<SocketAddr>>,
    web: Calls,
    /// The time of the last failed call.
    failed_at: Option<Instant>,
    /// The last answer from each replica of the website, and when it came.
    answers: BTreeMap<SocketAddr, (Instant, String)>,
    /// The last count that was answered.
    counted: u64,
    /// The times that the counter answered with a count that it had already passed.
    lost: Vec<String>,
}

impl Customer {
    /// Starts to call from this network namespace.
    pub(super) fn start(network: &Path, nodes: Vec<SocketAddr>) -> Result<Self, Failure> {
        let shared = Arc::new(SharedNotes::default());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let looks_up = {
            let shared = Arc::clone(&shared);
            let network = network.to_owned();
            move || Hosts::enter(&network).map(|()| shared.look_up(&nodes))
        };
        let calls = {
            let shared = Arc::clone(&shared);
            let network = network.to_owned();
            move || Hosts::enter(&network).map(|()| runtime.block_on(shared.call()))
        };
        // If a thread cannot enter the namespace, there are no calls, and the day does not succeed without any.
        let threads = vec![thread::spawn(move || drop(looks_up())), thread::spawn(move || drop(calls()))];
        Ok(Self { shared, threads })
    }

    /// Returns the calls of the website so far.
    pub(super) fn calls(&self) -> Calls {
        self.shared.notes().web.clone()
    }

    /// True if no call has failed within the last second. Calls to a machine that is gone fail until the client's list
    /// of addresses is updated, and each takes until its timeout to fail.
    pub(super) fn is_content(&self) -> bool {
        self.shared.notes().failed_at.is_none_or(|at| at.elapsed() > Duration::from_secs(1))
    }

    /// Returns the distinct answers of the website within the last second.
    pub(super) fn answers(&self) -> BTreeSet<String> {
        let notes = self.shared.notes();
        let new = notes.answers.values().filter(|(at, _)| at.elapsed() < Duration::from_secs(1));
        new.map(|(_, answer)| answer.clone()).collect()
    }

    /// Returns the last count that the counter has acknowledged, and the times that it forgot some.
    pub(super) fn counted(&self) -> (u64, Vec<String>) {
        let notes = self.shared.notes();
        (notes.counted, notes.lost.clone())
    }
}

impl Drop for Customer {
    fn drop(&mut self) {
        self.shared.ended.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // The panic's message was printed when it happened.
            let _ = thread.join();
        }
    }
}

impl Calls {
    /// Returns the calls since `before`.
    pub(super) fn since(&self, before: &Self) -> Self {
        let earlier = |reason: &String| before.reasons.get(reason).copied().unwrap_or_default();
        let reasons = self.reasons.iter().map(|(reason, count)| (reason.clone(), count - earlier(reason)));
        Self {
            calls: self.calls - before.calls,
            failed: self.failed - before.failed,
            reasons: reasons.filter(|(_, count)| *count > 0).collect(),
        }
    }
}

impl SharedNotes {
    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn goes_on(&self) -> bool {
        !self.ended.load(Ordering::Relaxed)
    }

    /// Keeps the lists of replicas up to date. Asks one node until it does not answer, then the next.
    fn look_up(&self, nodes: &[SocketAddr]) {
        let mut asked = 0;
        while self.goes_on() {
            for service in SERVICES {
                let name = format!("{service}.day.icefield");
                match resolver::resolve(nodes[asked % nodes.len()], "http", &name) {
                    Some(found) => {
                        self.notes().places.insert(service, found.replicas);
                    }
                    None => asked += 1,
                }
            }
            thread::sleep(LOOK_UP_EVERY);
        }
    }

    async fn call(self: &Arc<Self>) {
        let count = async {
            let mut beat = tokio::time::interval(COUNT_EVERY);
            while self.goes_on() {
                beat.tick().await;
                let Some(place) = self.place("counter", 0) else { continue };
                if let Ok(count) = ask(place, "/add").await {
                    self.note_count(&count);
                }
            }
        };
        let call = async {
            let mut beat = tokio::time::interval(EVERY);
            let mut turn = 0;
            while self.goes_on() {
                beat.tick().await;
                turn += 1;
                // Calls begin when the website is first found by DNS.
                let Some(place) = self.place("web", turn) else { continue };
                let shared = Arc::clone(self);
                tokio::spawn(async move {
                    let answer = ask(place, "/").await;
                    shared.note_call(place, answer);
                });
            }
        };
        tokio::join!(count, call);
    }

    /// Returns the address of one of a service's replicas, chosen by `turn`.
    fn place(&self, service: &str, turn: usize) -> Option<SocketAddr> {
        let notes = self.notes();
        let places = notes.places.get(service)?;
        places.get(turn % places.len().max(1)).copied()
    }

    fn note_call(&self, place: SocketAddr, answer: Result<String, String>) {
        let mut notes = self.notes();
        notes.web.calls += 1;
        match answer {
            Ok(text) => {
                notes.answers.insert(place, (Instant::now(), text));
            }
            Err(reason) => {
                notes.web.failed += 1;
                notes.failed_at = Some(Instant::now());
                *notes.web.reasons.entry(reason).or_default() += 1;
            }
        }
    }

    fn note_count(&self, count: &str) {
        let mut notes = self.notes();
        let before = notes.counted;
        let count = count.parse().unwrap_or_default();
        if count <= before {
            notes.lost.push(format!("the counter answered {count} after it had acknowledged {before}"));
        }
        notes.counted = count;
    }
}

/// Sends a GET request, and returns the body of its answer.
async fn ask(place: SocketAddr, path: &str) -> Result<String, String> {
    let request = async {
        let mut stream = TcpStream::connect(place).await?;
        let head = format!("GET {path} HTTP/1.1\r\nHost: day\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok::<_, std::io::Error>(answer)
    };
    let answer = tokio::time::timeout(TIMEOUT, request).await.map_err(|_| "no answer in time".to_owned())?;
    let answer = answer.map_err(|error| error.kind().to_string())?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200 ") => Ok(body.to_owned()),
        Some((head, _)) => Err(head.lines().next().unwrap_or_default().to_owned()),
        None => Err("no whole answer".to_owned()),
    }
}
