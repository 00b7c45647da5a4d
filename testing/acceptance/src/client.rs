use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_lab::require;
use parking_lot::Mutex;

use crate::machine::stdout_of;
use crate::wait::Periodic;

const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

/// A user of the application, who records what succeeds. Like a browser, it tries the next address of the site if it cannot
/// connect, and never repeats a request.
pub(crate) struct Client {
    network_namespace: PathBuf,
    /// The site's DNS records, in the order for the next request.
    gateways: Mutex<Vec<Ipv4Addr>>,
    log: Mutex<Log>,
}

#[derive(Default)]
struct Log {
    acknowledged: BTreeSet<u64>,
    /// The start of the first write that failed after the last acknowledged one.
    failing_since: Option<Instant>,
    requests: Requests,
}

/// The outcomes of the requests of some period.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// Those that need no database.
    pub(crate) reads: RequestCounts,
    pub(crate) writes: RequestCounts,
}

#[derive(Debug, Default)]
pub(crate) struct RequestCounts {
    pub(crate) succeeded: usize,
    /// The number of failures, by error.
    pub(crate) failed: BTreeMap<String, usize>,
}

impl RequestCounts {
    fn add(&mut self, response: Result<String, String>) {
        match response {
            Ok(_) => self.succeeded += 1,
            Err(error) => *self.failed.entry(error).or_default() += 1,
        }
    }
}

impl Client {
    pub(crate) fn new(network_namespace: PathBuf, gateways: Vec<Ipv4Addr>) -> Arc<Self> {
        require::program("curl");
        Arc::new(Self { network_namespace, gateways: gateways.into(), log: Mutex::default() })
    }

    /// Sends reads and writes in turn, until the result is dropped.
    pub(crate) fn start(self: &Arc<Self>) -> Periodic {
        let client = Arc::clone(self);
        let mut order = 0;
        Periodic::spawn(REQUEST_INTERVAL, move || {
            let response = client.request("GET", "/version");
            client.log.lock().requests.reads.add(response);
            order += 1;
            client.write(order);
        })
    }

    fn write(&self, order: u64) {
        let start = Instant::now();
        let response = self.request("POST", &format!("/orders/{order}"));
        let mut log = self.log.lock();
        if response.is_ok() {
            log.acknowledged.insert(order);
            log.failing_since = None;
        } else {
            log.failing_since.get_or_insert(start);
        }
        log.requests.writes.add(response);
    }

    /// Sends a request through the next gateway, and returns the body of a successful response.
    pub(crate) fn request(&self, method: &str, path: &str) -> Result<String, String> {
        let gateways = {
            let mut gateways = self.gateways.lock();
            gateways.rotate_left(1);
            gateways.clone()
        };
        for gateway in gateways {
            let mut curl = Command::new("nsenter");
            curl.arg(format!("--net={}", self.network_namespace.display()));
            curl.args(["curl", "--disable", "--silent", "--fail-with-body", "--noproxy", "*"]);
            curl.args(["--connect-timeout", "1", "--max-time", "15", "--request", method]);
            curl.args(["--resolve", &format!("shop.test:80:{gateway}"), &format!("http://shop.test{path}")]);
            match stdout_of(curl.args(["--write-out", "%{onerror}(sent %{size_request} bytes)"])) {
                Err(error) if error.ends_with("(sent 0 bytes)") => {}
                response => return response,
            }
        }
        Err("no gateway accepts connections".into())
    }

    pub(crate) fn set_gateways(&self, gateways: Vec<Ipv4Addr>) {
        *self.gateways.lock() = gateways;
    }

    /// Returns the start of the present outage of writes.
    pub(crate) fn failing_since(&self) -> Option<Instant> {
        self.log.lock().failing_since
    }

    /// Returns the requests that have finished since the last call.
    pub(crate) fn take_requests(&self) -> Requests {
        std::mem::take(&mut self.log.lock().requests)
    }

    /// Returns the numbers of all acknowledged orders. Each write has the next number, so a gap is a failure.
    pub(crate) fn acknowledged(&self) -> BTreeSet<u64> {
        self.log.lock().acknowledged.clone()
    }

    /// Accepts the loss of the orders that have been acknowledged since `order`, because a backup is restored.
    pub(crate) fn forget_writes_after(&self, order: u64) {
        self.log.lock().acknowledged.retain(|acknowledged| *acknowledged <= order);
    }

    /// Returns the acknowledged orders that the database does not have.
    pub(crate) fn lost_writes(&self) -> Result<Vec<u64>, String> {
        // Before the request, which need not see later ones.
        let acknowledged = self.acknowledged();
        let stored = self.request("GET", "/orders")?.lines().map(|order| order.parse().unwrap()).collect();
        Ok(acknowledged.difference(&stored).copied().collect())
    }
}
