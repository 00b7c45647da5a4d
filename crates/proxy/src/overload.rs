//! Keeps strangers from filling a gateway's memory.
//!
//! Each connection is bounded, but a client decides how near it comes to its bound: by unfinished handshakes and heads, or by answers that
//! it does not read. So the worker watches its own memory. Before the kernel would end it, the clients that hold most lose their connections.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use icefield_spec::Bytes;
use tokio::task::AbortHandle;

use crate::limits::client_of;
use crate::lock;
use crate::worker::Proxy;

/// The time between two looks at the memory.
const LOOK: Duration = Duration::from_millis(50);
/// The most connections and requests with which a client is never evicted. A browser has fewer.
const MODEST: u32 = 8;

/// The tasks that serve the connections of a gateway, each with its client.
#[derive(Default)]
pub(crate) struct ClientTasks(Mutex<Vec<(IpAddr, AbortHandle)>>);

impl ClientTasks {
    pub(crate) fn add(&self, address: IpAddr, task: AbortHandle) {
        lock(&self.0).push((client_of(address), task));
    }
}

/// Evicts clients whenever the memory of this process is above two thirds of `limit`, and still grows.
pub(crate) async fn shed(proxy: Arc<Proxy>, tasks: Arc<ClientTasks>, limit: Bytes) {
    let mut before = 0;
    loop {
        tokio::time::sleep(LOOK).await;
        let mut tasks = lock(&tasks.0);
        tasks.retain(|(_, task)| !task.is_finished());
        let Some(used) = (!tasks.is_empty()).then(anonymous_memory).flatten() else { continue };
        // The allocator returns memory late, so a high number alone does not show that it is in use.
        if std::mem::replace(&mut before, used) >= used || used < limit.get() / 3 * 2 {
            continue;
        }
        let mut held = proxy.connections.by_client();
        proxy.streams.by_client().into_iter().for_each(|(client, count)| *held.entry(client).or_default() += count);
        let trusted = &proxy.table().gateway.trusted_proxies;
        held.retain(|client, _| !trusted.iter().any(|range| range.contains(client)));
        let evicted = greediest(held);
        if let Some(one) = evicted.iter().min() {
            tracing::warn!(
                "the memory is nearly full; the {} clients that hold most are cut off, such as {one}",
                evicted.len()
            );
            tasks.iter().filter(|(client, _)| evicted.contains(client)).for_each(|(_, task)| task.abort());
        }
    }
}

/// Returns the clients that hold most, until they hold a third of all together.
fn greediest(held: HashMap<IpAddr, u32>) -> HashSet<IpAddr> {
    let mut left = held.values().sum::<u32>().div_ceil(3);
    let mut clients = Vec::from_iter(held.into_iter().filter(|(_, count)| *count > MODEST));
    clients.sort_unstable_by_key(|(_, count)| std::cmp::Reverse(*count));
    let mut is_needed = |count| {
        let was_left = left > 0;
        left = left.saturating_sub(count);
        was_left
    };
    clients.into_iter().take_while(|(_, count)| is_needed(*count)).map(|(client, _)| client).collect()
}

/// Returns the bytes of this process that are not pages of files.
fn anonymous_memory() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    Some(status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greediest_go_first_and_the_modest_never() {
        let evicted = |counts: &[u32]| {
            let held =
                HashMap::from_iter((0..).map(|last| IpAddr::from([192, 0, 2, last])).zip(counts.iter().copied()));
            let mut evicted = Vec::from_iter(greediest(held.clone()).iter().map(|client| held[client]));
            evicted.sort_unstable();
            evicted
        };
        assert_eq!(evicted(&[6, 900, 40, 800]), [900]);
        assert_eq!(evicted(&[20, 21, 22, 23, 24, 25]), [24, 25]);
        assert!(evicted(&[8; 100]).is_empty());
    }
}
