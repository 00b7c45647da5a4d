//! Load shedding: keeps untrusted clients from exhausting a gateway's memory.
//!
//! Memory per connection is bounded, but a client can push it to the bound with unfinished handshakes and heads, or unread responses. So
//! the worker monitors its memory, and disconnects the clients that use the most before it is OOM-killed.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use icefield_listen::network;
use icefield_spec::Bytes;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::worker::Proxy;

/// The interval at which memory usage is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The unit of per-client memory accounting: the bytes that an incomplete handshake or request head can use.
const UNIT_BYTES: u64 = 80 << 10;
/// The memory attributed to a response that the client has not read, in multiples of [`UNIT_BYTES`].
const UNREAD_RESPONSE_UNITS: u32 = 4;

/// The connection tasks of a gateway, each with its client and its number of unread responses.
#[derive(Default)]
pub(crate) struct ClientTasks(Mutex<Vec<(IpAddr, Arc<AtomicU32>, AbortHandle)>>);

impl ClientTasks {
    pub(crate) fn add(&self, address: IpAddr, unread: Arc<AtomicU32>, task: AbortHandle) {
        self.0.lock().push((network(address), unread, task));
    }
}

/// Evicts clients whenever the memory of this process is above two thirds of `limit`, and still grows. It needs a thread of its own,
/// because a flood keeps those of the runtime busy.
#[tracing::instrument(name = "load_shedding", skip_all)]
pub(crate) fn shed(proxy: &Proxy, tasks: &ClientTasks, limit: Bytes) {
    let mut before = 0;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let mut tasks = tasks.0.lock();
        tasks.retain(|(.., task)| !task.is_finished());
        let Some(used) = (!tasks.is_empty()).then(anonymous_memory).flatten() else { continue };
        // The allocator releases memory lazily, so high usage alone does not indicate memory pressure.
        if std::mem::replace(&mut before, used) >= used || used < limit.get() / 3 * 2 {
            continue;
        }
        let trusted = &proxy.table().gateway.trusted_proxies;
        let mut held = HashMap::new();
        for (client, unread, _) in
            tasks.iter().filter(|(client, ..)| !trusted.iter().any(|range| range.contains(client)))
        {
            *held.entry(*client).or_default() += u64::from(1 + UNREAD_RESPONSE_UNITS * unread.load(Relaxed));
        }
        let evicted = top_consumers(held, limit.get() / UNIT_BYTES / 4);
        if let Some(one) = evicted.iter().min() {
            tracing::warn!(
                "near the memory limit; disconnecting the clients that use the most, such as {one} ({} in total)",
                evicted.len()
            );
            tasks.iter().filter(|(client, ..)| evicted.contains(client)).for_each(|(.., task)| task.abort());
        }
    }
}

/// Returns the top clients that together hold a third of the total; none if the total is below `min_total`.
fn top_consumers(held: HashMap<IpAddr, u64>, min_total: u64) -> HashSet<IpAddr> {
    let all = held.values().sum::<u64>();
    let mut clients = Vec::from_iter(held);
    let mut left = if all < min_total { 0 } else { all.div_ceil(3) };
    clients.sort_unstable_by_key(|(_, units)| std::cmp::Reverse(*units));
    let mut is_needed = |units| {
        let was_left = left > 0;
        left = left.saturating_sub(units);
        was_left
    };
    clients.into_iter().take_while(|(_, units)| is_needed(*units)).map(|(client, _)| client).collect()
}

/// Returns the anonymous memory of this process, in bytes.
fn anonymous_memory() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    Some(status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn top_consumers_are_evicted_first_and_only_for_memory_that_clients_hold() {
        let evicted = |counts: &[u64]| {
            let held =
                HashMap::from_iter((0..).map(|last| IpAddr::from([192, 0, 2, last])).zip(counts.iter().copied()));
            let mut evicted = Vec::from_iter(top_consumers(held.clone(), 100).iter().map(|client| held[client]));
            evicted.sort_unstable();
            evicted
        };
        assert_eq!(evicted(&[6, 900, 40, 800]), [900]);
        assert_eq!(evicted(&[20, 21, 22, 23, 24, 25]), [24, 25]);
        assert!(evicted(&[8; 12]).is_empty());
    }
}
