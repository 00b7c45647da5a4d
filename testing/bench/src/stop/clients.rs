use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use domain::base::iana::Rtype;
use domain::base::name::Name as DomainName;
use domain::base::{Message, MessageBuilder};
use domain::rdata::{A, Srv};

use crate::Failure;

/// The number of clients, and the pause of each between two requests.
const CLIENTS: usize = 8;
const INTERVAL: Duration = Duration::from_millis(10);
/// The TTL for which a client caches a DNS answer.
const TTL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Clients that find the replicas of a service by DNS.
pub(super) struct Clients {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<Requests, String>>>,
}

/// The requests of clients.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pub(super) sent: u64,
    pub(super) dropped: u64,
    pub(super) first: Option<String>,
}

/// Starts clients that ask the DNS server at `dns`.
pub(super) fn start(dns: SocketAddr) -> Clients {
    let is_over = Arc::new(AtomicBool::new(false));
    let start = |number| {
        let is_over = Arc::clone(&is_over);
        std::thread::spawn(move || run(dns, number, &is_over).map_err(|error| error.to_string()))
    };
    Clients { threads: (0..CLIENTS).map(start).collect(), is_over }
}

impl Clients {
    /// Stops all clients, and returns their combined request counts.
    pub(super) fn stop(self) -> Result<Requests, Failure> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut all = Requests::default();
        for thread in self.threads {
            let Requests { sent, dropped, first } = thread.join().map_err(|_| "a client failed")??;
            all = Requests { sent: all.sent + sent, dropped: all.dropped + dropped, first: all.first.or(first) };
        }
        Ok(all)
    }
}

fn run(dns: SocketAddr, number: usize, is_over: &AtomicBool) -> Result<Requests, Failure> {
    let mut requests = Requests::default();
    let mut replicas = resolve(dns)?;
    let mut asked = Instant::now();
    let mut next = number;
    while !is_over.load(Ordering::Relaxed) {
        if asked.elapsed() >= TTL {
            replicas = resolve(dns)?;
            asked = Instant::now();
        }
        let replica = *replicas.get(next % replicas.len().max(1)).ok_or("the service has no replicas")?;
        next += 1;
        requests.sent += 1;
        if let Err(error) = request(replica) {
            requests.dropped += 1;
            requests.first.get_or_insert_with(|| format!("{replica}: {error}"));
        }
        std::thread::sleep(INTERVAL);
    }
    Ok(requests)
}

fn request(replica: SocketAddr) -> Result<(), Failure> {
    let mut stream = TcpStream::connect_timeout(&replica, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    if answer.ends_with("ok\n") { Ok(()) } else { Err("incomplete response".into()) }
}

/// Asks for the addresses and ports of all healthy replicas. The response is too long for UDP.
fn resolve(dns: SocketAddr) -> Result<Vec<SocketAddr>, Failure> {
    let mut question = MessageBuilder::new_vec().question();
    question.push((DomainName::<Vec<u8>>::from_chars("_http._tcp.web.stop.icefield".chars())?, Rtype::SRV))?;
    let question = question.finish();
    let mut stream = TcpStream::connect_timeout(&dns, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&[&u16::try_from(question.len())?.to_be_bytes(), question.as_slice()].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut answer = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut answer)?;
    let message = Message::from_octets(answer.as_slice()).map_err(|_| "an answer is too short")?;
    let mut addresses = BTreeMap::new();
    for record in message.additional()?.limit_to::<A>() {
        let record = record?;
        addresses.insert(record.owner().to_string(), IpAddr::from(record.data().addr()));
    }
    let mut replicas = Vec::new();
    for record in message.answer()?.limit_to::<Srv<_>>() {
        let record = record?;
        let address = addresses.get(&record.data().target().to_string()).ok_or("a replica has no address")?;
        replicas.push(SocketAddr::new(*address, record.data().port()));
    }
    Ok(replicas)
}
