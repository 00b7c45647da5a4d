//! The choice of a replica for a request or a connection.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::net::TcpStream;

use crate::http::Pool;
use crate::{listener, lock};

/// The most replicas that one request or connection tries.
pub(crate) const ATTEMPTS: usize = 3;
/// The longest wait for a connection. It has room for one repeated SYN.
const CONNECT: Duration = Duration::from_millis(1_500);
/// The time for which a replica that refused a connection is avoided. By then the cluster knows if it is gone.
const EJECTION: Duration = Duration::from_secs(3);

thread_local! {
    static RANDOM: RefCell<SmallRng> = RefCell::new(SmallRng::from_entropy());
}

/// One port of one replica.
pub(crate) struct Replica {
    pub(crate) address: SocketAddr,
    pub(crate) pool: Pool,
    /// The number of [`Load`]s.
    load: AtomicU32,
    is_ejected: AtomicBool,
    ejected_at: Mutex<Instant>,
}

/// A request or a connection that a replica has to do with.
pub(crate) struct Load(pub(crate) Arc<Replica>);

/// The services of a route, each with its weight and its healthy replicas.
#[derive(Default)]
pub(crate) struct Balancer {
    pub(crate) services: Vec<(u16, Arc<[Arc<Replica>]>)>,
}

impl Replica {
    pub(crate) fn new(address: SocketAddr) -> Self {
        let (pool, load, is_ejected) = Default::default();
        Self { address, pool, load, is_ejected, ejected_at: Mutex::new(Instant::now()) }
    }

    /// Opens a connection. If that fails, the replica is ejected.
    pub(crate) async fn connect(&self) -> io::Result<TcpStream> {
        let result = tokio::time::timeout(CONNECT, TcpStream::connect(self.address)).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if let Err(error) = &result {
            *lock(&self.ejected_at) = Instant::now();
            if !self.is_ejected.swap(true, Relaxed) {
                tracing::warn!("{} is avoided for now: {error}", self.address);
            }
        }
        let socket = result?;
        listener::tune(&socket)?;
        Ok(socket)
    }

    /// Readmits the replica if its ejection is over, and closes connections that nobody has needed.
    pub(crate) fn sweep(&self, now: Instant) {
        if now.duration_since(*lock(&self.ejected_at)) > EJECTION {
            self.is_ejected.store(false, Relaxed);
        }
        self.pool.sweep(now);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.load.fetch_sub(1, Relaxed);
    }
}

impl Balancer {
    /// Picks a service by weight, and the less loaded of two random replicas of it (Mitzenmacher, 2001). Replicas that were `tried` or are
    /// ejected are taken only if there is no other one. Returns `None` if no service has a replica.
    pub(crate) fn pick(&self, tried: &[SocketAddr]) -> Option<Load> {
        let is_new = |replica: &Replica| !tried.contains(&replica.address);
        let replica = RANDOM.with_borrow_mut(|random| {
            self.pick_among(random, |replica| is_new(replica) && !replica.is_ejected.load(Relaxed))
                .or_else(|| self.pick_among(random, is_new))
                .or_else(|| self.pick_among(random, |_| true))
        })?;
        replica.load.fetch_add(1, Relaxed);
        Some(Load(Arc::clone(replica)))
    }

    fn pick_among(&self, random: &mut SmallRng, admits: impl Fn(&Replica) -> bool) -> Option<&Arc<Replica>> {
        let (mut total, mut chosen) = (0, None);
        for (weight, replicas) in self.services.iter().filter(|(weight, replicas)| *weight > 0 && !replicas.is_empty())
        {
            let mut draw = || {
                let (before, after) = replicas.split_at(random.gen_range(0..replicas.len()));
                after.iter().chain(before).find(|replica| admits(replica))
            };
            let Some((first, second)) = draw().zip(draw()) else { continue };
            // Each service replaces the choice so far with the chance that leaves all with their shares.
            total += u32::from(*weight);
            if random.gen_range(0..total) < u32::from(*weight) {
                chosen = Some(if second.load.load(Relaxed) < first.load.load(Relaxed) { second } else { first });
            }
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balancer(services: &[(u16, &[u16])]) -> Balancer {
        let replica = |port: &u16| Arc::new(Replica::new(([127, 0, 0, 1], *port).into()));
        Balancer {
            services: services.iter().map(|(weight, ports)| (*weight, ports.iter().map(replica).collect())).collect(),
        }
    }

    fn share(balancer: &Balancer, tried: &[SocketAddr], port: u16) -> usize {
        (0..20_000).filter(|_| balancer.pick(tried).unwrap().0.address.port() == port).count() / 200
    }

    #[test]
    fn services_with_replicas_share_the_traffic_by_weight() {
        let balancer = balancer(&[(3, &[1, 2]), (50, &[]), (1, &[3]), (0, &[4])]);
        assert!((22..28).contains(&share(&balancer, &[], 3)));
        assert_eq!(share(&balancer, &[], 4), 0);
        assert!(self::balancer(&[(1, &[])]).pick(&[]).is_none());
    }

    #[test]
    fn busy_tried_and_ejected_replicas_are_avoided() {
        let balancer = balancer(&[(1, &[1, 2])]);
        let (first, second) = (&balancer.services[0].1[0], &balancer.services[0].1[1]);
        let busy = balancer.pick(&[second.address]).unwrap();
        assert!((22..28).contains(&share(&balancer, &[], 1)));
        drop(busy);
        first.is_ejected.store(true, Relaxed);
        assert_eq!(share(&balancer, &[], 2), 100);
        assert_eq!(share(&balancer, &[second.address], 1), 100);
        first.sweep(Instant::now() + EJECTION * 2);
        assert!((45..55).contains(&share(&balancer, &[], 1)));
    }
}
