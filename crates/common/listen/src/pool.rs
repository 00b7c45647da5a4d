use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use tokio::task::AbortHandle;

use crate::activity::{Activity, AfterWork};
use crate::connection_groups::ConnectionGroups;
use crate::limits::SlotLimits;

/// The number of connections that each authenticated client is guaranteed to keep when the pool is full.
const FAIR_SHARE: usize = 32;

/// A table of open connections. When it is full, the client with the most connections loses its oldest one that is not [`Busy`].
#[derive(Debug, Clone)]
pub struct Pool {
    limits: SlotLimits,
    open: Arc<Mutex<PoolState>>,
    /// The number of busy connections.
    busy: Arc<AtomicUsize>,
}

/// The open connections of a [`Pool`].
#[derive(Debug)]
struct PoolState {
    /// The next connection ID.
    next: u64,
    /// Connections whose clients have not authenticated, by [`network`].
    unauthenticated: ConnectionGroups<IpAddr, Arc<Activity>>,
    /// Connections of authenticated clients, by the client's name.
    authenticated: ConnectionGroups<Arc<str>, Arc<Activity>>,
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
    activity: Arc<Activity>,
}

/// Work in progress on a connection, such as a request. The connection is not evicted until all these values are dropped.
#[derive(Debug)]
pub struct Busy(Arc<ConnectionSlot>);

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
    /// Creates a pool with at most `connections` slots, of which unauthenticated clients get a quarter. The number is reduced if the
    /// process may not open as many files.
    pub fn new(connections: usize) -> Self {
        Self::with_limits(SlotLimits::new(connections, false))
    }

    /// Creates a pool without limits of its own, for [`Self::admit_within`].
    pub fn unlimited() -> Self {
        Self::with_limits(SlotLimits::within(usize::MAX, true))
    }

    pub(crate) fn with_limits(limits: SlotLimits) -> Self {
        let open = PoolState {
            next: 0,
            unauthenticated: ConnectionGroups::new(),
            authenticated: ConnectionGroups::new(),
            trusted: 0,
        };
        Self { limits, open: Arc::new(Mutex::new(open)), busy: Arc::default() }
    }

    fn open(&self) -> MutexGuard<'_, PoolState> {
        self.open.lock()
    }

    /// True if no connection has a slot.
    pub fn is_empty(&self) -> bool {
        let open = self.open();
        open.unauthenticated.count() + open.authenticated_count() == 0
    }

    /// Returns the number of busy connections. This takes no lock.
    pub fn busy_count(&self) -> usize {
        self.busy.load(Relaxed)
    }

    /// Gives a slot to a new connection. If none is free, another unauthenticated connection is closed. Nobody is refused, so the caller
    /// must limit the number of connections that are busy.
    pub fn admit(&self, address: IpAddr) -> Arc<ConnectionSlot> {
        let mut open = self.open();
        let unauthenticated = open.unauthenticated.count();
        let is_full = unauthenticated >= self.limits.unauthenticated
            || unauthenticated + open.authenticated_count() >= self.limits.all;
        let evicted = if is_full { open.unauthenticated.evict(0, try_evict) } else { None };
        self.insert(open, address, evicted)
    }

    /// Gives one of `slots` slots to a new connection of a listener whose clients never authenticate. If its [`network`] has `share`
    /// connections already, one of those is closed. Returns `None` if all connections that could make room are busy.
    pub fn admit_within(&self, address: IpAddr, slots: usize, share: usize) -> Option<Arc<ConnectionSlot>> {
        let network = network(address);
        let mut open = self.open();
        let evicted = if open.unauthenticated.count_of(&network) >= share {
            Some(open.unauthenticated.evict_from(&network, try_evict)?)
        } else if open.unauthenticated.count() >= slots {
            Some(open.unauthenticated.evict(0, try_evict)?)
        } else {
            None
        };
        Some(self.insert(open, address, evicted))
    }

    fn insert(
        &self,
        mut open: MutexGuard<'_, PoolState>,
        address: IpAddr,
        evicted: Option<Arc<Activity>>,
    ) -> Arc<ConnectionSlot> {
        let slot = Arc::new(ConnectionSlot {
            pool: self.clone(),
            number: open.next,
            network: network(address),
            owner: OnceLock::new(),
            activity: Arc::default(),
        });
        open.next += 1;
        open.unauthenticated.insert(&slot.network, slot.number, Arc::clone(&slot.activity));
        drop(open);
        close(evicted);
        slot
    }

    /// Closes an unauthenticated connection. Returns false if none is idle.
    pub(crate) fn close_one(&self) -> bool {
        let evicted = self.open().unauthenticated.evict(0, try_evict);
        let is_found = evicted.is_some();
        close(evicted);
        is_found
    }
}

fn try_evict(activity: &Arc<Activity>) -> bool {
    activity.try_evict()
}

/// Closes a connection. The pool must not be locked, because dropping the last reference to a slot locks it.
fn close(evicted: Option<Arc<Activity>>) {
    if let Some(activity) = evicted {
        tracing::info!(throttled = true, "at the connection limit; closing an idle connection for a new one");
        activity.abort();
    }
}

impl ConnectionSlot {
    /// Records the task that serves the connection. An eviction aborts it, which must close the socket.
    pub fn set_task(&self, task: AbortHandle) {
        self.activity.set_task(task);
    }

    /// Protects the connection from eviction until the result is dropped. This takes no lock.
    pub fn busy(self: &Arc<Self>) -> Busy {
        if self.activity.begin() {
            self.pool.busy.fetch_add(1, Relaxed);
        }
        Busy(Arc::clone(self))
    }

    /// Makes a connection that an eviction has skipped a candidate again.
    fn restore(&self) {
        let mut open = self.pool.open();
        self.activity.clear_skipped();
        match self.owner.get() {
            None => open.unauthenticated.restore(&self.network, self.number),
            Some(Owner::Named(name)) => open.authenticated.restore(name, self.number),
            Some(Owner::Trusted) => {}
        }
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
        let evicted = if is_full { open.authenticated.evict(FAIR_SHARE, try_evict) } else { None };
        if is_full && evicted.is_none() && owner.is_some() {
            return Err(Full { slots });
        }
        // The connection is missing here if another request was faster, or if it is being closed.
        if let Some(activity) = open.unauthenticated.remove(&self.network, self.number) {
            let owner = match owner {
                None => {
                    open.trusted += 1;
                    Owner::Trusted
                }
                Some(name) => {
                    let name: Arc<str> = name.into();
                    open.authenticated.insert(&name, self.number, activity);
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

impl Busy {
    /// True if the connection was evicted just before the work began. It is about to be closed, so the work should not be done.
    pub fn is_too_late(&self) -> bool {
        self.0.activity.is_evicted()
    }
}

impl Clone for Busy {
    fn clone(&self) -> Self {
        self.0.busy()
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        match self.0.activity.end() {
            AfterWork::Busy => return,
            AfterWork::Idle => {}
            AfterWork::IdleAndSkipped => self.0.restore(),
        }
        self.0.pool.busy.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(unauthenticated: usize, authenticated: usize) -> Pool {
        Pool::with_limits(SlotLimits { all: unauthenticated + authenticated, unauthenticated, authenticated })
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
        let pool = Pool::with_limits(SlotLimits::within(16, true));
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

    fn evicted(slots: &[Arc<ConnectionSlot>]) -> Vec<usize> {
        (0..slots.len()).filter(|at| slots[*at].activity.is_evicted()).collect()
    }

    #[test]
    fn a_busy_connection_stays_until_it_is_idle_again() {
        let pool = Pool::unlimited();
        let admit = |host| pool.admit_within([192, 0, 2, host].into(), 3, 3);
        let mut slots = Vec::from([1, 1, 2].map(|host| admit(host).unwrap()));
        let request = slots[0].busy();
        let response = request.clone();
        drop(request);
        slots.extend(admit(3));
        assert_eq!(evicted(&slots), [1]);
        assert!(slots[1].busy().is_too_late() && !response.is_too_late());

        let others = [slots[2].busy(), slots[3].busy()];
        assert_eq!(pool.busy_count(), 3);
        assert!(admit(4).is_none());
        drop(response);
        slots.extend(admit(4));
        assert_eq!(evicted(&slots), [0, 1]);
        drop((others, slots));
        assert!(pool.is_empty() && pool.busy_count() == 0);
    }

    #[test]
    fn a_client_with_its_whole_share_replaces_only_its_own_connections() {
        let pool = Pool::unlimited();
        let admit = |address: &str| pool.admit_within(address.parse().unwrap(), 8, 2);
        let mut slots = Vec::from(["192.0.2.1", "2001:db8::1", "2001:db8::2"].map(|address| admit(address).unwrap()));
        let _first = slots[1].busy();
        slots.extend(admit("2001:db8::3"));
        assert_eq!(evicted(&slots), [2]);
        let _second = slots[3].busy();
        assert!(admit("2001:db8::4").is_none() && admit("192.0.2.1").is_some());
    }

    #[test]
    fn a_user_with_very_many_connections_keeps_the_busy_ones() {
        let pool = pool(2, FAIR_SHARE + 2);
        let keep = |owner| {
            let slot = pool.admit([127, 0, 0, 1].into());
            slot.authenticate(Some(owner)).map(|()| slot)
        };
        let vera: Vec<_> = (0..FAIR_SHARE + 2).map(|_| keep("user vera").unwrap()).collect();
        let _push = vera[0].busy();
        let _other = keep("user otto").unwrap();
        assert_eq!(evicted(&vera), [1]);
    }

    #[tokio::test]
    async fn a_connection_that_is_evicted_before_it_has_a_task_is_closed() {
        let pool = pool(1, 1);
        let [first, _second] = [1, 2].map(|host| pool.admit([192, 0, 2, host].into()));
        let task = tokio::spawn(async {});
        first.set_task(task.abort_handle());
        assert!(task.await.unwrap_err().is_cancelled());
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
