use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::task::AbortHandle;

use crate::connection_groups::ConnectionGroups;
use crate::limits::SlotLimits;

/// The number of connections that each authenticated client is guaranteed to keep when the pool is full.
const FAIR_SHARE: usize = 32;

/// The pool of open connections.
#[derive(Debug, Clone)]
pub(crate) struct Pool {
    limits: SlotLimits,
    open: Arc<Mutex<PoolState>>,
}

/// The open connections of a [`Pool`].
#[derive(Debug)]
struct PoolState {
    /// The next connection ID.
    next: u64,
    /// Connections whose clients have not authenticated, by [`network`].
    unauthenticated: ConnectionGroups<IpAddr, Weak<ConnectionSlot>>,
    /// Connections of authenticated clients, by the client's name.
    authenticated: ConnectionGroups<Arc<str>, Weak<ConnectionSlot>>,
    /// The number of connections that are never evicted.
    trusted: usize,
}

/// The slot of a connection in the pool. Dropping this value frees the slot.
#[derive(Debug)]
pub struct ConnectionSlot {
    pool: Pool,
    number: u64,
    network: IpAddr,
    owner: OnceLock<Owner>,
    task: OnceLock<AbortHandle>,
}

/// The authenticated client that a connection belongs to.
#[derive(Debug)]
enum Owner {
    /// A client whose connections are never evicted.
    Trusted,
    /// A client whose connections count towards one fair share, keyed by its name.
    Named(Arc<str>),
}

/// The error returned when all authenticated connection slots are in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Full {
    /// The number of slots for authenticated clients.
    pub slots: usize,
}

/// Returns the network that an address is counted for: an IPv4 address itself, or the /64 network of an IPv6 address.
/// Every customer of a provider has at least that many IPv6 addresses.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

impl PoolState {
    /// Returns the number of connections of authenticated clients.
    fn authenticated_count(&self) -> usize {
        self.authenticated.count() + self.trusted
    }
}

impl Pool {
    pub(crate) fn new(limits: SlotLimits) -> Self {
        let open = PoolState {
            next: 0,
            unauthenticated: ConnectionGroups::new(),
            authenticated: ConnectionGroups::new(),
            trusted: 0,
        };
        Self { limits, open: Arc::new(Mutex::new(open)) }
    }

    fn open(&self) -> MutexGuard<'_, PoolState> {
        self.open.lock()
    }

    /// Gives a slot to a new connection. If none is free, another unauthenticated connection is closed.
    pub(crate) fn admit(&self, address: IpAddr) -> Arc<ConnectionSlot> {
        let mut open = self.open();
        let unauthenticated = open.unauthenticated.count();
        let is_full = unauthenticated >= self.limits.unauthenticated
            || unauthenticated + open.authenticated_count() >= self.limits.all;
        let evicted = if is_full { open.unauthenticated.evict(0) } else { None };
        let slot = Arc::new(ConnectionSlot {
            pool: self.clone(),
            number: open.next,
            network: network(address),
            owner: OnceLock::new(),
            task: OnceLock::new(),
        });
        open.next += 1;
        open.unauthenticated.insert(slot.network, slot.number, Arc::downgrade(&slot));
        drop(open);
        close(evicted);
        slot
    }

    /// Closes an unauthenticated connection. Returns false if there is none.
    pub(crate) fn close_one(&self) -> bool {
        let evicted = self.open().unauthenticated.evict(0);
        let is_found = evicted.is_some();
        close(evicted);
        is_found
    }
}

/// Closes a connection. The pool must not be locked, because dropping the last reference to a slot locks it.
fn close(slot: Option<Weak<ConnectionSlot>>) {
    let Some(slot) = slot.and_then(|slot| slot.upgrade()) else { return };
    if let Some(task) = slot.task.get() {
        task.abort();
    }
}

impl ConnectionSlot {
    /// Records the task that serves the connection, so that it can be aborted.
    pub(crate) fn set_task(&self, task: AbortHandle) {
        // The task is set only once, by the listener that has started it.
        let _ = self.task.set(task);
    }

    /// True once the client has authenticated.
    pub fn is_authenticated(&self) -> bool {
        self.owner.get().is_some()
    }

    /// Marks the connection as authenticated by `owner`. With `None`, it is never evicted; this is for the cluster's servers, for example.
    ///
    /// # Errors
    /// Fails if all slots for authenticated clients are taken, and no client has so many connections that it must lose one.
    pub fn authenticate(&self, owner: Option<&str>) -> Result<(), Full> {
        self.claim(owner, self.pool.limits.authenticated)
    }

    /// Like [`Self::authenticate`] with a few more slots, so that users get in when machines have taken all others.
    ///
    /// # Errors
    /// Fails if those slots are taken too.
    pub fn authenticate_user(&self, owner: &str) -> Result<(), Full> {
        self.claim(Some(owner), self.pool.limits.with_reserve())
    }

    /// Counts the connection for `owner`, if authenticated clients have fewer than `slots` connections or one can be closed.
    fn claim(&self, owner: Option<&str>, slots: usize) -> Result<(), Full> {
        if self.is_authenticated() {
            return Ok(());
        }
        let mut open = self.pool.open();
        let is_full = open.authenticated_count() >= slots;
        let evicted = if is_full { open.authenticated.evict(FAIR_SHARE) } else { None };
        if is_full && evicted.is_none() && owner.is_some() {
            return Err(Full { slots });
        }
        // The connection is missing here if another request was faster, or if it is being closed.
        if let Some(slot) = open.unauthenticated.remove(&self.network, self.number) {
            let owner = match owner {
                None => {
                    open.trusted += 1;
                    Owner::Trusted
                }
                Some(name) => {
                    let name: Arc<str> = name.into();
                    open.authenticated.insert(Arc::clone(&name), self.number, slot);
                    Owner::Named(name)
                }
            };
            let _ = self.owner.set(owner);
        }
        drop(open);
        close(evicted);
        Ok(())
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut open = self.pool.open();
        match self.owner.get() {
            None => {
                open.unauthenticated.remove(&self.network, self.number);
            }
            Some(Owner::Named(name)) => {
                open.authenticated.remove(name, self.number);
            }
            Some(Owner::Trusted) => open.trusted -= 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(unauthenticated: usize, authenticated: usize) -> Pool {
        Pool::new(SlotLimits { all: unauthenticated + authenticated, unauthenticated, authenticated })
    }

    fn counts(pool: &Pool) -> (usize, usize, usize) {
        let open = pool.open();
        (open.unauthenticated.count(), open.authenticated.count(), open.trusted)
    }

    #[test]
    fn an_address_of_ipv6_counts_with_its_neighbours() {
        let network = |text: &str| network(text.parse().unwrap()).to_string();
        assert_eq!(network("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::");
        assert_eq!(network("::ffff:10.0.0.1"), "10.0.0.1");
        assert_eq!(network("10.0.0.1"), "10.0.0.1");
    }

    #[test]
    fn unauthenticated_clients_never_take_the_slots_of_others() {
        let pool = pool(2, 3);
        let address = IpAddr::from([127, 0, 0, 1]);
        let server = pool.admit(address);
        server.authenticate(None).unwrap();
        let node = pool.admit(address);
        node.authenticate(Some("node n1")).unwrap();
        node.authenticate(Some("node n1")).unwrap();
        let others: Vec<_> = (0..10).map(|_| pool.admit(address)).collect();
        assert_eq!(counts(&pool), (2, 1, 1));
        others[9].authenticate(Some("user vera")).unwrap();
        assert_eq!(others[8].authenticate(Some("user vera")), Err(Full { slots: 3 }));
        others[8].authenticate(None).unwrap();
        assert!(server.is_authenticated() && node.is_authenticated() && !others[0].is_authenticated());
        drop((server, node, others));
        assert_eq!(counts(&pool), (0, 0, 0));
    }

    #[test]
    fn unauthenticated_clients_may_use_all_free_slots_without_tls() {
        let pool = Pool::new(SlotLimits::within(16, true));
        let address = IpAddr::from([127, 0, 0, 1]);
        let others: Vec<_> = (0..20).map(|_| pool.admit(address)).collect();
        assert_eq!(counts(&pool), (16, 0, 0));
        for other in &others[8..] {
            other.authenticate(Some("node n1")).unwrap();
        }
        let _more: Vec<_> = (0..20).map(|_| pool.admit(address)).collect();
        assert_eq!(counts(&pool), (4, 12, 0));
    }

    #[test]
    fn users_get_in_when_machines_have_taken_their_slots() {
        let pool = pool(16, 3);
        let address = IpAddr::from([127, 0, 0, 1]);
        let slots: Vec<_> = (0..7).map(|_| pool.admit(address)).collect();
        let machines = (0..4).map(|at| slots[at].authenticate(Some(&format!("node n{at}"))).is_ok());
        assert_eq!(Vec::from_iter(machines), [true, true, true, false]);
        let users = slots[4..].iter().map(|slot| slot.authenticate_user("user vera").is_ok());
        assert_eq!(Vec::from_iter(users), [true, true, false]);
    }

    #[test]
    fn a_client_with_very_many_connections_loses_one() {
        let pool = pool(2, FAIR_SHARE + 1);
        let address = IpAddr::from([127, 0, 0, 1]);
        let keep = |owner| {
            let slot = pool.admit(address);
            slot.authenticate(Some(owner)).map(|()| slot)
        };
        let vera: Vec<_> = (0..=FAIR_SHARE).map(|_| keep("user vera").unwrap()).collect();
        let node = keep("node n1").unwrap();
        assert!(keep("node n2").is_err(), "vera has no more than a fair share now");
        assert_eq!(counts(&pool), (0, FAIR_SHARE + 1, 0));
        drop((vera, node));
        assert_eq!(counts(&pool), (0, 0, 0));
    }
}
