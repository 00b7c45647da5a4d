use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use domain::base::Message;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use crate::answer::Transport;
use crate::resolv_conf::nameservers;

/// The DNS resolvers for names outside the cluster. Without any, queries for such names are refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Forward {
    /// A fixed list of resolvers, tried in order.
    To(Vec<SocketAddr>),
    /// The name servers in a `resolv.conf` file. Changes take effect within two seconds.
    ResolvConf(PathBuf),
}

impl Forward {
    /// Returns the current resolvers, without the agent's own DNS server.
    pub(crate) fn resolvers(&self, agent: Option<SocketAddr>) -> Vec<SocketAddr> {
        let mut resolvers = match self {
            Self::To(resolvers) => resolvers.clone(),
            Self::ResolvConf(path) => nameservers(&fs::read_to_string(path).unwrap_or_default()),
        };
        resolvers.retain(|resolver| Some(*resolver) != agent);
        resolvers
    }
}

/// Forwards queries to other resolvers.
#[derive(Debug)]
pub(crate) struct Forwarder {
    forward: Forward,
    local_address: SocketAddr,
    resolvers: watch::Sender<Vec<SocketAddr>>,
    /// Permits for queries in progress.
    permits: Semaphore,
}

impl Forwarder {
    /// The maximum number of queries in progress. It also ends forwarding loops between resolvers.
    const MAX_QUERIES: usize = 256;
    /// The timeout for each resolver.
    const TIMEOUT: Duration = Duration::from_millis(1_500);
    /// The maximum size of a forwarded UDP response, in bytes.
    const MAX_ANSWER: usize = 4_096;
    /// The time after which `resolv.conf` is read again.
    pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

    /// Creates a forwarder to the resolvers of `forward`, without the server's own address `local_address`.
    pub(crate) fn new(forward: &Forward, local_address: SocketAddr) -> Self {
        let resolvers = watch::Sender::new(forward.resolvers(Some(local_address)));
        Self { forward: forward.clone(), local_address, resolvers, permits: Semaphore::new(Self::MAX_QUERIES) }
    }

    /// Periodically reloads the list of resolvers. DHCP clients can change it long after boot.
    pub(crate) async fn watch_resolvers(&self) {
        if matches!(self.forward, Forward::To(_)) {
            return std::future::pending().await;
        }
        loop {
            sleep(Self::RELOAD_INTERVAL).await;
            self.set_resolvers(self.forward.resolvers(Some(self.local_address)));
        }
    }

    pub(crate) fn set_resolvers(&self, resolvers: Vec<SocketAddr>) {
        self.resolvers.send_replace(resolvers);
    }

    /// True if any upstream resolver is configured.
    pub(crate) fn has_resolvers(&self) -> bool {
        !self.resolvers.borrow().is_empty()
    }

    /// Forwards `query` and returns the answer with the query's ID. Returns `None` if too many queries are in progress,
    /// or if no resolver answers.
    pub(crate) async fn forward_query(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let _permit = self.permits.try_acquire().ok()?;
        let resolvers = self.resolvers.borrow().clone();
        for resolver in &resolvers {
            let answer = async {
                match transport {
                    Transport::Udp => query_udp(query, *resolver).await,
                    Transport::Tcp => query_tcp(query, *resolver).await,
                }
            };
            match timeout(Self::TIMEOUT, answer).await {
                Ok(Ok(answer)) => return Some(answer),
                Ok(Err(error)) => tracing::debug!(%resolver, %error, "cannot query the upstream resolver"),
                Err(_) => tracing::debug!(%resolver, "upstream resolver timed out"),
            }
        }
        None
    }
}

/// Forwards a query over UDP. The source port and query ID are randomized against off-path spoofing.
async fn query_udp(query: &[u8], resolver: SocketAddr) -> io::Result<Vec<u8>> {
    let any = match resolver {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = UdpSocket::bind(any).await?;
    // A connected socket does not receive packets from other senders.
    socket.connect(resolver).await?;
    let question = ForwardedQuery::new(query);
    socket.send(&question.sent).await?;
    let mut answer = vec![0; Forwarder::MAX_ANSWER];
    loop {
        let length = socket.recv(&mut answer).await?;
        if let Some(answer) = question.answer(answer.get(..length).unwrap_or_default()) {
            return Ok(answer);
        }
    }
}

async fn query_tcp(query: &[u8], resolver: SocketAddr) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(resolver).await?;
    let question = ForwardedQuery::new(query);
    let length = u16::try_from(question.sent.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &question.sent].concat()).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    question.answer(&answer).ok_or_else(|| io::Error::other("the response does not match the query"))
}

/// A forwarded query.
struct ForwardedQuery<'a> {
    query: &'a [u8],
    sent: Vec<u8>,
}

impl<'a> ForwardedQuery<'a> {
    fn new(query: &'a [u8]) -> Self {
        let mut sent = query.to_vec();
        copy_id(&mut sent, &rand::random::<[u8; 2]>());
        Self { query, sent }
    }

    /// Returns the answer with the client's query ID, or `None` if it does not belong to this query.
    fn answer(&self, answer: &[u8]) -> Option<Vec<u8>> {
        let sent = Message::from_slice(&self.sent).ok()?;
        if !Message::from_slice(answer).ok()?.is_answer(sent) {
            return None;
        }
        let mut answer = answer.to_vec();
        copy_id(&mut answer, self.query);
        Some(answer)
    }
}

/// Copies the ID from the first two bytes of `id_source` to a message.
fn copy_id(message: &mut [u8], id_source: &[u8]) {
    if let (Some(number), Some(id_source)) = (message.get_mut(..2), id_source.get(..2)) {
        number.copy_from_slice(id_source);
    }
}
