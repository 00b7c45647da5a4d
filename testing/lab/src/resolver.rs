//! Looks up the addresses of services by DNS, as the resolver of a program does.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use domain::base::iana::Rtype;
use domain::base::name::Name;
use domain::base::{Message, MessageBuilder};
use domain::rdata::{A, Srv};

/// The longest time that a DNS server may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The DNS answer for a service.
#[derive(Debug, Clone)]
pub struct ResolvedService {
    /// The addresses and ports of its replicas, in the order of the response.
    pub replicas: Vec<SocketAddr>,
    /// The time until which the response may be cached.
    pub until: Instant,
}

/// Asks the DNS server at `dns` for the port `port` of `service`. Returns `None` if the response has no replicas.
pub fn resolve(dns: SocketAddr, port: &str, service: &str) -> Option<ResolvedService> {
    let asked = Instant::now();
    let answer = ask(dns, &format!("_{port}._tcp.{service}"), Rtype::SRV)?;
    let message = Message::from_octets(answer).ok()?;
    let mut addresses: BTreeMap<String, Ipv4Addr> = BTreeMap::new();
    for record in message.additional().ok()?.limit_to::<A>() {
        let record = record.ok()?;
        addresses.insert(record.owner().to_string(), record.data().addr());
    }
    let mut replicas = Vec::new();
    let mut ttl = Duration::MAX;
    for record in message.answer().ok()?.limit_to::<Srv<_>>() {
        let record = record.ok()?;
        let target = record.data().target().to_string();
        let address = addresses.get(&target).copied().or_else(|| address(dns, &target));
        replicas.push(SocketAddr::from((address?, record.data().port())));
        ttl = ttl.min(record.ttl().into_duration());
    }
    (!replicas.is_empty()).then(|| ResolvedService { replicas, until: asked + ttl })
}

fn address(dns: SocketAddr, name: &str) -> Option<Ipv4Addr> {
    let message = Message::from_octets(ask(dns, name, Rtype::A)?).ok()?;
    let first = message.answer().ok()?.limit_to::<A>().next()?.ok()?;
    Some(first.data().addr())
}

/// Asks over UDP, and again over TCP if the response does not fit into one packet.
fn ask(dns: SocketAddr, name: &str, rtype: Rtype) -> Option<Vec<u8>> {
    let mut question = MessageBuilder::new_vec().question();
    question.header_mut().set_rd(true);
    question.push((Name::<Vec<u8>>::from_chars(name.chars()).ok()?, rtype)).ok()?;
    let question = question.finish();
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(dns).ok()?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT)).ok()?;
    socket.send(&question).ok()?;
    let mut answer = vec![0; 4_096];
    let length = socket.recv(&mut answer).ok()?;
    answer.truncate(length);
    if !Message::from_slice(&answer).ok()?.header().tc() {
        return Some(answer);
    }
    let mut stream = TcpStream::connect_timeout(&dns, QUERY_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(QUERY_TIMEOUT)).ok()?;
    let length = u16::try_from(question.len()).ok()?;
    stream.write_all(&[&length.to_be_bytes()[..], &question].concat()).ok()?;
    let mut length = [0; 2];
    stream.read_exact(&mut length).ok()?;
    let mut answer = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut answer).ok()?;
    Some(answer)
}
