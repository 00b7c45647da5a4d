use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use domain::base::Message;
use domain::base::iana::Rcode;
use parking_lot::{Mutex, RwLock};

use crate::answer::{QueryContext, Transport, Verdict, answer, max_udp_length, refuse, truncated};
use crate::client::Client;
use crate::forward::{Forward, Forwarder};
use crate::replica::{ReplicaView, TableFile};
use crate::zone::Zone;

/// The query counters of a server.
#[derive(Debug, Default)]
pub struct QueryCounts([AtomicU64; 3]);

impl QueryCounts {
    /// Returns the numbers of queries that were answered here, forwarded, and dropped.
    pub fn get(&self) -> [u64; 3] {
        self.0.each_ref().map(|count| count.load(Ordering::Relaxed))
    }
}

/// Answers all queries: those for the cluster's names from its zone, and others by forwarding them.
#[derive(Debug)]
pub(crate) struct Resolver {
    zone: Arc<RwLock<Zone>>,
    /// The source of the zone and the upstreams, if the server belongs to a single replica.
    table: Option<Mutex<TableFile>>,
    pub(crate) forwarder: Forwarder,
    rotation: AtomicU64,
    /// Limits the number of queries that wait for endpoints.
    waiting: tokio::sync::Semaphore,
    pub(crate) counts: Arc<QueryCounts>,
}

impl Resolver {
    /// Creates the resolver of a server at `address`. `seed` is the initial round-robin offset.
    pub(crate) fn new(zone: Arc<RwLock<Zone>>, forward: &Forward, address: SocketAddr, seed: u64) -> Self {
        Self {
            zone,
            table: None,
            forwarder: Forwarder::new(forward, address),
            rotation: AtomicU64::new(seed),
            waiting: tokio::sync::Semaphore::new(256),
            counts: Arc::default(),
        }
    }

    /// Creates the resolver of a single replica, which follows `table`.
    pub(crate) fn for_replica(table: TableFile, address: SocketAddr, seed: u64) -> Self {
        let zone = Arc::new(RwLock::new(Zone::for_replica(ReplicaView::default())));
        Self { table: Some(Mutex::new(table)), ..Self::new(zone, &Forward::To(Vec::new()), address, seed) }
    }

    /// Classifies the source address of a query. A replica's server has no other client than that replica.
    pub(crate) fn client(&self, source: IpAddr) -> Client {
        if self.table.is_some() { Client::Local } else { Client::at(source) }
    }

    fn context(&self, transport: Transport, client: Client) -> QueryContext {
        let rotation = splitmix64(self.rotation.fetch_add(1, Ordering::Relaxed));
        let has_upstream = self.forwarder.has_resolvers();
        let recursive = client == Client::Local && has_upstream;
        QueryContext { transport, rotation, recursive, not_public: !has_upstream, client }
    }

    /// Answers a query into `out`. Returns false if it must not be answered.
    pub(crate) async fn answer(&self, query: &[u8], transport: Transport, client: Client, out: &mut Vec<u8>) -> bool {
        match self.answer_from_zone(query, transport, client, out) {
            Verdict::Drop => return false,
            Verdict::Answered => {}
            Verdict::NotLoaded => self.answer_when_loaded(query, transport, client, out).await,
            Verdict::Outside => self.forward(query, transport, out).await,
        }
        true
    }

    /// Answers from the zone. External names are forwarded only for local clients.
    pub(crate) fn answer_from_zone(
        &self,
        query: &[u8],
        transport: Transport,
        client: Client,
        out: &mut Vec<u8>,
    ) -> Verdict {
        if let Some(table) = &self.table {
            table.lock().refresh(&self.zone, &self.forwarder);
        }
        let context = self.context(transport, client);
        let zone = self.zone.read();
        let verdict = match answer(&zone, query, context, out) {
            // A client that does not ask for recursion is a resolver itself, and forwarding its queries could create a loop.
            Verdict::Outside if !context.recursive || !wants_recursion(query) => {
                refuse(query, Rcode::REFUSED, context.recursive, out);
                Verdict::Answered
            }
            verdict => verdict,
        };
        let [answered, forwarded, dropped] = &self.counts.0;
        let count = match verdict {
            Verdict::Answered => answered,
            Verdict::Outside => forwarded,
            Verdict::Drop => dropped,
            Verdict::NotLoaded => return verdict,
        };
        count.fetch_add(1, Ordering::Relaxed);
        verdict
    }

    /// Triggers a fetch of the endpoints, then answers the query. On a timeout, or if too many queries are waiting, `out` keeps its
    /// SERVFAIL.
    pub(crate) async fn answer_when_loaded(
        &self,
        query: &[u8],
        transport: Transport,
        client: Client,
        out: &mut Vec<u8>,
    ) {
        /// The time that a query waits for endpoints. It is shorter than the five seconds after which DNS clients retry.
        const QUERY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);
        let (cache_miss, loaded) = {
            let zone = self.zone.read();
            (zone.cache_miss(), Arc::clone(&zone.loaded))
        };
        cache_miss.notify_one();
        let Ok(_place) = self.waiting.try_acquire() else { return };
        let answered = async {
            loop {
                let next = loaded.notified();
                if self.answer_from_zone(query, transport, client, out) != Verdict::NotLoaded {
                    return;
                }
                next.await;
            }
        };
        let _ = tokio::time::timeout(QUERY_TIMEOUT, answered).await;
    }

    /// Forwards a query to other resolvers, and writes their answer to `out`. If they do not have the name, it may be a
    /// service of another namespace.
    pub(crate) async fn forward(&self, query: &[u8], transport: Transport, out: &mut Vec<u8>) {
        let response = self.forwarder.forward_query(query, transport).await;
        if response.as_deref().is_some_and(is_nxdomain) {
            let context = QueryContext { not_public: true, ..self.context(transport, Client::Local) };
            if answer(&self.zone.read(), query, context, out) == Verdict::Answered {
                return;
            }
        }
        match response {
            Some(answer) if transport == Transport::Udp && answer.len() > max_udp_length(query, Client::Local) => {
                truncated(query, out)
            }
            Some(answer) => *out = answer,
            None => refuse(query, Rcode::SERVFAIL, true, out),
        }
    }
}

fn is_nxdomain(response: &[u8]) -> bool {
    Message::from_slice(response).is_ok_and(|message| message.header().rcode() == Rcode::NXDOMAIN)
}

fn wants_recursion(query: &[u8]) -> bool {
    Message::from_slice(query).is_ok_and(|message| message.header().rd())
}

/// Distributes consecutive numbers evenly over all 64-bit numbers (the finalizer of splitmix64).
fn splitmix64(number: u64) -> u64 {
    let mut splitmix64 = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    splitmix64 = (splitmix64 ^ (splitmix64 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    splitmix64 = (splitmix64 ^ (splitmix64 >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    splitmix64 ^ (splitmix64 >> 31)
}

#[cfg(test)]
mod tests {
    use domain::base::name::Name;
    use domain::base::{MessageBuilder, Rtype};

    use super::*;

    #[test]
    fn external_names_are_forwarded_for_local_clients_only() {
        let forward = Forward::To(vec![([192, 0, 2, 1], 53).into()]);
        let zone = Arc::new(RwLock::new(Zone::new()));
        let resolver = Resolver::new(zone, &forward, ([10, 0, 0, 1], 53).into(), 1);
        let mut question = MessageBuilder::new_vec().question();
        question.header_mut().set_rd(true);
        question.push((Name::<Vec<u8>>::from_chars("example.org".chars()).unwrap(), Rtype::TXT)).unwrap();
        let query = question.finish();
        let mut out = Vec::new();
        for transport in [Transport::Udp, Transport::Tcp] {
            assert_eq!(resolver.answer_from_zone(&query, transport, Client::Local, &mut out), Verdict::Outside);
            assert_eq!(resolver.answer_from_zone(&query, transport, Client::Remote, &mut out), Verdict::Answered);
            let answer = Message::from_slice(&out).unwrap();
            assert!(answer.header().rcode() == Rcode::REFUSED && !answer.header().ra() && out.len() <= query.len());
        }
    }
}
