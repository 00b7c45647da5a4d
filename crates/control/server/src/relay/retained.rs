//! The last reports of this server's agents, which it hands over to a new leader.
//!
//! Otherwise that leader would know a node only after its next heartbeat, half a minute later in the largest fleets, and all agents
//! would send their full reports within that time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Alive, Heartbeat, RelayBatch, RetainedReport};
use icefield_client::Http;
use icefield_raft::Leader;
use icefield_spec::Name;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{Relay, send};

/// The time after which the report of an agent that has left this server is dropped. It exceeds the longest heartbeat interval.
const TTL: Duration = Duration::from_secs(60);
/// The size of a batch of reports, in bytes. A larger report goes alone.
const BATCH_BYTES: usize = 512 << 10;
/// The delay after a batch has failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct RetainedReports(Mutex<HashMap<Name, LastReport>>);

struct LastReport {
    report: Box<Heartbeat>,
    bytes: usize,
    received: Instant,
    confirmed: Instant,
}

impl RetainedReports {
    /// Keeps a report that had `bytes` bytes.
    pub(super) fn insert(&self, node: Name, report: Box<Heartbeat>, bytes: usize, received: Instant) {
        self.0.lock().insert(node, LastReport { report, bytes, received, confirmed: received });
    }

    /// Notes a keepalive. If it is for another report, the agent has sent that one to another server.
    pub(crate) fn confirm(&self, node: &Name, alive: &Alive) {
        let mut reports = self.0.lock();
        match reports.get_mut(node) {
            Some(last) if (last.report.started, last.report.number) == (alive.started, alive.number) => {
                last.confirmed = Instant::now();
            }
            _ => drop(reports.remove(node)),
        }
    }

    pub(super) fn remove(&self, node: &Name) {
        self.0.lock().remove(node);
    }

    /// Returns the reports of the first of `nodes` that fill a batch, and the remaining nodes.
    fn batch<'n>(&self, mut nodes: &'n [Name]) -> (Vec<RetainedReport>, &'n [Name]) {
        let reports = self.0.lock();
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let [node, rest @ ..] = nodes {
            if let Some(last) = reports.get(node) {
                bytes += last.bytes;
                if bytes > BATCH_BYTES && !batch.is_empty() {
                    break;
                }
                batch.push(RetainedReport {
                    node: node.clone(),
                    report: Heartbeat::clone(&last.report),
                    age: last.received.elapsed().into(),
                    heartbeat_age: last.confirmed.elapsed().into(),
                });
            }
            nodes = rest;
        }
        (batch, nodes)
    }
}

/// Hands the reports over to each new leader, and drops expired ones. Returns only when Raft shuts down.
#[tracing::instrument(name = "report_handover", skip_all)]
pub(super) async fn run(relay: Arc<Relay>, http: Http) {
    let mut leaders = relay.context.group.leader();
    loop {
        let leader = leaders.borrow_and_update().clone();
        let serve = async {
            if leader != Leader::Unknown {
                hand_over(&relay, &http, &leader).await;
            }
            loop {
                sleep(TTL).await;
                relay.retained.0.lock().retain(|_, last| last.confirmed.elapsed() < TTL);
            }
        };
        tokio::select! {
            () = serve => {}
            changed = async { leaders.wait_for(|now| *now != leader).await.is_ok() } => if !changed { return },
        }
    }
}

/// Sends one batch at a time, so that the leader's speed sets the rate.
async fn hand_over(relay: &Arc<Relay>, http: &Http, leader: &Leader) {
    let retained = &relay.retained;
    let mut nodes: Vec<Name> = retained.0.lock().keys().cloned().collect();
    // An agent that has moved to another server no longer waits for its config here.
    nodes.retain(|node| relay.config_waiters.contains(node));
    // The leader stores them by name.
    nodes.sort_unstable();
    let mut nodes = nodes.as_slice();
    let deadline = Instant::now() + TTL;
    while !nodes.is_empty() && Instant::now() < deadline {
        let (handover, rest) = retained.batch(nodes);
        match send(relay, http, leader, &mut RelayBatch { handover, ..RelayBatch::default() }).await {
            Ok(_) => nodes = rest,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
