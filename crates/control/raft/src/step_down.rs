//! Makes a leader step down if it can still send heartbeats but cannot serve requests (a gray failure). Raft alone would keep it forever.
//!
//! The leader stops sending, so its followers elect another one. It does so if its disk is full or stalled, or if a quorum
//! cannot connect to it (Jensen, Howard and Mortier, "Examining Raft's behaviour during partial network failures", 2021).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::leader::Leader;
use super::network::Network;
use super::rpc::Rpc;
use super::types::{Raft, since_quorum_ack};
use super::voters::voters;
use crate::disk_space::DiskFull;

/// The time without a completed write, or without probes from a quorum, after which a leader steps down.
const TIMEOUT: Duration = Duration::from_secs(8);
/// The time after which a leader that stepped down resumes sending heartbeats, if no other leader was elected. An election takes less.
const COOLDOWN: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The start of the body of an [`Rpc::Alive`] that is a probe. The sender's number follows, in eight bytes.
const PROBE: &[u8] = b"probe";

/// The arrival of each follower's last probe.
#[derive(Debug, Default)]
pub(super) struct Probes(Mutex<BTreeMap<u64, Instant>>);

impl Probes {
    /// Records `body` if it is a probe.
    pub(super) fn receive(&self, body: &[u8]) {
        if let Some(Ok(sender)) = body.strip_prefix(PROBE).map(TryInto::try_into) {
            let mut arrivals = self.0.lock();
            arrivals.retain(|_, arrival| arrival.elapsed() < TIMEOUT);
            arrivals.insert(u64::from_be_bytes(sender), Instant::now());
        }
    }

    fn is_recent(&self, sender: u64) -> bool {
        let arrivals = self.0.lock();
        arrivals.get(&sender).is_some_and(|arrival| arrival.elapsed() < TIMEOUT)
    }
}

/// Probes the leader until cancelled, to prove that server `own` can connect to it.
pub(super) async fn send_probes(own: u64, network: Network, leader: watch::Receiver<Leader>) {
    let probe = Bytes::from([PROBE, &own.to_be_bytes()].concat());
    loop {
        sleep(PROBE_INTERVAL).await;
        let Leader::Other(leader) = leader.borrow().clone() else { continue };
        // Only its arrival matters.
        drop(
            network
                .client(&leader)
                .send::<serde::de::IgnoredAny>(Rpc::Alive, vec![probe.clone()], PROBE_INTERVAL)
                .await,
        );
    }
}

/// The task that decides when the leader should step down.
pub(super) struct StepDown {
    pub(super) raft: Raft,
    /// The index of the newest entry on the disk.
    pub(super) flushed: Arc<AtomicU64>,
    pub(super) probes: Arc<Probes>,
    pub(super) full: watch::Receiver<Option<DiskFull>>,
    /// Publishes true while this server neither acts as the leader nor campaigns.
    pub(super) stepping_down: watch::Sender<bool>,
}

impl StepDown {
    /// Monitors the leader's disk and inbound connectivity until the task is cancelled.
    pub(super) async fn run(self) {
        let mut flushed = self.flushed.load(Ordering::Acquire);
        // The last times at which the disk and inbound connectivity were known to be healthy.
        let mut written_at = Instant::now();
        let mut reached_at = written_at;
        let mut resume_at = written_at;
        let mut was_full = false;
        let mut was_leader = false;
        loop {
            sleep(CHECK_INTERVAL).await;
            let now = Instant::now();
            let metrics = self.raft.metrics().borrow_watched().clone();
            let is_leader = metrics.state == ServerState::Leader;
            let has_others = !voters(&self.raft).eq([metrics.id]);

            let before = std::mem::replace(&mut flushed, self.flushed.load(Ordering::Acquire));
            if !is_leader || flushed != before || metrics.last_log_index.is_none_or(|last| last <= flushed) {
                written_at = now;
            }
            let is_stalled = has_others && now - written_at >= TIMEOUT;

            // Followers that are down send no probes either, and would elect nobody.
            let is_heard = since_quorum_ack(&self.raft).is_some_and(|since| since < COOLDOWN);
            if !is_heard {
                reached_at = now;
            } else if now - reached_at >= TIMEOUT && self.is_unreachable(metrics.id) {
                tracing::warn!("stepping down: a majority of the servers cannot connect to this one");
                reached_at = now;
                resume_at = now + COOLDOWN;
            }

            // Only once: if all disks are full, a leader that serves reads is better than none.
            let is_full = self.full.borrow().is_some();
            if is_full && has_others && (!was_full || is_leader && !was_leader) {
                resume_at = now + COOLDOWN;
            }
            was_full = is_full;
            was_leader = is_leader;

            let steps_down = is_stalled || now < resume_at;
            let has_changed =
                self.stepping_down.send_if_modified(|was| std::mem::replace(was, steps_down) != steps_down);
            if has_changed && is_stalled {
                tracing::warn!("stepping down: the disk has completed no write for {TIMEOUT:?}");
            }
        }
    }

    /// Returns true if the voters that send no probes could elect a leader among themselves.
    fn is_unreachable(&self, own: u64) -> bool {
        let silent = voters(&self.raft).filter(|voter| *voter != own && !self.probes.is_recent(*voter));
        silent.count() > voters(&self.raft).count() / 2
    }
}
