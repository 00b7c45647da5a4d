//! Per-client concurrency limits and rate limits.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};

use icefield_listen::{Busy, ConnectionSlot, Pool, network};
use icefield_spec::{Gateway, RateLimit, ServiceName};
use parking_lot::Mutex;

/// Gives a client's connection one of [`Gateway::connections`] slots of `pool`, if need be that of an idle one. A client may hold a quarter
/// of them, and a trusted proxy all.
pub(crate) fn admit(pool: &Pool, address: IpAddr, gateway: &Gateway) -> Option<Arc<ConnectionSlot>> {
    let share = client_share(address, gateway, 4);
    let slot = pool.admit_within(address, gateway.connections as usize, share as usize);
    if slot.is_none() {
        tracing::warn!(throttled = true, client = %address, "refusing a connection: at the limit, and no other is idle");
    }
    slot
}

/// Returns the number of slots that a client may hold: one of `parts` parts, or all for a trusted proxy.
fn client_share(address: IpAddr, gateway: &Gateway, parts: u32) -> u32 {
    let is_proxy = gateway.trusted_proxies.iter().any(|range| range.contains(&address));
    if is_proxy { gateway.connections } else { gateway.connections.div_ceil(parts) }
}

/// The party whose share a slot counts against. In the mesh that is the called service, because all callers of a node share its address.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum SlotHolder {
    /// A client, by its [`network`].
    Client(IpAddr),
    /// The calls from this node to a service.
    Outbound(ServiceName),
    /// The calls to a service's replicas on this node.
    Inbound(ServiceName),
}

/// Counts what is never evicted, in total and per holder: HTTP/2 streams, UDP sessions, or the connections of the mesh.
#[derive(Default)]
pub(crate) struct Slots(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    all: u32,
    by_holder: HashMap<SlotHolder, u32>,
}

/// A permit for one connection, stream or session. Dropping it releases the permit.
pub(crate) struct Permit {
    counts: Arc<Mutex<Counts>>,
    holder: SlotHolder,
}

/// The slot of a connection.
pub(crate) struct Slot {
    kind: SlotKind,
    /// The address of the peer.
    pub(crate) address: IpAddr,
    /// The number of responses on the connection that the client has not read yet.
    pub(crate) unread: Arc<AtomicU32>,
}

enum SlotKind {
    Client(Arc<ConnectionSlot>),
    Mesh(Permit),
}

impl Slot {
    /// Wraps the result of [`admit`].
    pub(crate) fn of_client(slot: Arc<ConnectionSlot>, address: IpAddr) -> Self {
        Self { kind: SlotKind::Client(slot), address, unread: Arc::default() }
    }

    /// Protects the connection from eviction until the result is dropped; `None` in the mesh, which evicts no authenticated caller.
    pub(crate) fn busy(&self) -> Option<Busy> {
        match &self.kind {
            SlotKind::Client(slot) => Some(slot.busy()),
            SlotKind::Mesh(_) => None,
        }
    }
}

impl Slots {
    /// Acquires one of [`Gateway::connections`] permits for a UDP session. A client may hold a quarter of them.
    pub(crate) fn take_session(&self, address: IpAddr, gateway: &Gateway) -> Option<Permit> {
        self.acquire(SlotHolder::Client(network(address)), gateway, client_share(address, gateway, 4))
    }

    /// Acquires a slot for a connection of the mesh.
    pub(crate) fn take_for(&self, holder: SlotHolder, address: IpAddr, gateway: &Gateway) -> Option<Slot> {
        let permit = self.acquire(holder, gateway, 0)?;
        Some(Slot { kind: SlotKind::Mesh(permit), address, unread: Arc::default() })
    }

    /// Acquires a permit for an HTTP/2 stream on `connection`. A client may hold an eighth of them, since each can take a mesh connection.
    pub(crate) fn take_stream(&self, connection: &Slot, gateway: &Gateway) -> Option<Permit> {
        let holder = match &connection.kind {
            SlotKind::Client(_) => SlotHolder::Client(network(connection.address)),
            SlotKind::Mesh(permit) => permit.holder.clone(),
        };
        self.acquire(holder, gateway, client_share(connection.address, gateway, 8))
    }

    /// A service gets a permit while it holds fewer than are free ("dynamic thresholds", Choudhury and Hahne, 1998), so that busy services
    /// leave room for the others.
    fn acquire(&self, holder: SlotHolder, gateway: &Gateway, client_limit: u32) -> Option<Permit> {
        let mut counts = self.0.lock();
        let own = counts.by_holder.get(&holder).copied().unwrap_or(0);
        let free = gateway.connections.saturating_sub(counts.all);
        let limit = match holder {
            SlotHolder::Client(_) => client_limit,
            SlotHolder::Outbound(_) | SlotHolder::Inbound(_) => free,
        };
        if free == 0 || own >= limit {
            return None;
        }
        counts.all += 1;
        counts.by_holder.insert(holder.clone(), own + 1);
        Some(Permit { counts: Arc::clone(&self.0), holder })
    }

    pub(crate) fn used(&self) -> u32 {
        self.0.lock().all
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().all == 0
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.all -= 1;
        match counts.by_holder.get_mut(&self.holder) {
            Some(own @ 2..) => *own -= 1,
            _ => {
                counts.by_holder.remove(&self.holder);
            }
        }
    }
}

/// The rate limits of all routes, by the generic cell rate algorithm (ITU-T I.371).
#[derive(Default)]
pub(crate) struct RateLimiter {
    /// The time at which each bucket is full again, by route hash and client.
    refilled_at: Mutex<HashMap<(u64, IpAddr), Instant>>,
}

impl RateLimiter {
    /// The maximum number of tracked (route, client) pairs. Beyond it the limiter fails open, or an attacker with many addresses could lock
    /// everyone out.
    const CAPACITY: usize = 200_000;

    /// Counts a request. If it exceeds the limit, returns the time until the client may retry.
    pub(crate) fn count(&self, route: u64, limit: RateLimit, address: IpAddr, now: Instant) -> Result<(), Duration> {
        let mut refilled_at = self.refilled_at.lock();
        let key = (route, network(address));
        let known = refilled_at.get(&key).copied();
        let window = limit.per.duration();
        let next = known.map_or(now, |known| known.max(now)) + window / limit.requests.max(1);
        if next - now > window {
            return Err(next - now - window);
        }
        if known.is_some() || refilled_at.len() < Self::CAPACITY {
            refilled_at.insert(key, next);
        }
        Ok(())
    }

    /// Drops the entries of clients whose bucket is full.
    pub(crate) fn sweep(&self, now: Instant) {
        self.refilled_at.lock().retain(|_, refilled_at| *refilled_at > now);
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Millis;

    use super::*;

    #[test]
    fn a_client_gets_a_quarter_and_a_trusted_proxy_the_rest() {
        let gateway =
            Gateway { connections: 8, trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()], ..Gateway::default() };
        let slots = Slots::default();
        let take = |address: &str| slots.take_session(address.parse().unwrap(), &gateway);
        let own = ["2001:db8::1", "2001:db8::2", "2001:db8::3"].map(take);
        assert_eq!(own.each_ref().map(Option::is_some), [true, true, false]);
        let rest: Vec<Permit> = std::iter::from_fn(|| take("10.0.0.1")).collect();
        assert_eq!(rest.len(), 6);
        assert!(take("192.0.2.1").is_none());
        drop((own, rest));
        assert!(slots.is_empty() && slots.0.lock().by_holder.is_empty());
    }

    #[test]
    fn busy_services_leave_connections_and_streams_to_other_calls_from_the_same_node() {
        let gateway = Gateway { connections: 64, ..Gateway::default() };
        let connections = Slots::default();
        let streams = Slots::default();
        let open = ["a/web", "b/web", "c/web"].map(|name| {
            let holder = SlotHolder::Inbound(name.parse().unwrap());
            Vec::from_iter(std::iter::from_fn(|| connections.take_for(holder.clone(), [10, 0, 0, 1].into(), &gateway)))
        });
        assert_eq!(open.each_ref().map(Vec::len), [32, 16, 8]);
        let calls =
            open.each_ref().map(|open| Vec::from_iter(std::iter::from_fn(|| streams.take_stream(&open[0], &gateway))));
        assert_eq!(calls.each_ref().map(Vec::len), [32, 16, 8]);
    }

    #[test]
    fn the_rate_limit_allows_a_burst_and_refills_evenly() {
        let limiter = RateLimiter::default();
        let start = Instant::now();
        let limit = RateLimit { requests: 4, per: Millis::new(1_000) };
        let count = |address: &str, after| {
            limiter.count(1, limit, address.parse().unwrap(), start + Duration::from_millis(after))
        };
        assert_eq!((0..10).filter(|_| count("192.0.2.1", 0).is_ok()).count(), 4);
        assert_eq!(count("192.0.2.1", 100), Err(Duration::from_millis(150)));
        assert_eq!(count("192.0.2.2", 100), Ok(()));
        assert_eq!((0..10).filter(|_| count("192.0.2.1", 500).is_ok()).count(), 2);
        limiter.sweep(start + Duration::from_secs(2));
        assert!(limiter.refilled_at.lock().is_empty());
    }
}
