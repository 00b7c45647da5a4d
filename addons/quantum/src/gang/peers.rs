use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;

use super::Gang;

/// The polling interval for the endpoints file.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A replica as service discovery lists it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Peer {
    index: usize,
    node: String,
    pub(super) address: String,
    ports: BTreeMap<String, u16>,
}

impl Peer {
    pub(super) fn port(&self) -> u16 {
        self.ports.get(Gang::PORT).copied().unwrap_or_default()
    }
}

/// Returns the listed replicas; none if the file cannot be read.
fn listed(file: &Path) -> Vec<Peer> {
    std::fs::read(file).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

/// Waits until all `size` replicas are listed, and returns them by rank.
pub(super) async fn all(file: &Path, size: usize) -> Vec<Peer> {
    loop {
        let listed = listed(file);
        let by_rank = (0..size).map(|rank| listed.iter().find(|peer| peer.index == rank).cloned());
        if let Some(peers) = by_rank.collect() {
            return peers;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until one of `peers` is rescheduled. This detects nodes that died without closing their connections. A replica that is merely
/// unlisted may still be running.
pub(super) async fn moved(file: &Path, peers: &[Peer]) -> io::Error {
    loop {
        if let Some(peer) = listed(file).iter().find(|now| peers.get(now.index).is_some_and(|before| before != *now)) {
            return io::Error::other(format!("replica {} is now on {}", peer.index, peer.node));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
