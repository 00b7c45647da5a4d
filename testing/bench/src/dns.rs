use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use domain::base::iana::Rtype;
use domain::base::name::Name as DomainName;
use domain::base::{Message, MessageBuilder};
use icefield_dns::{DnsServer, Forward, Zone};
use icefield_plan::Endpoint;
use icefield_spec::{Name, ReplicaIndex};
use parking_lot::RwLock;
use rustix::thread::{CpuSet, sched_setaffinity};
use serde::Serialize;

use crate::dev_cluster::{DevCluster, all_healthy, kill};
use crate::machine::Machine;
use crate::random::Random;
use crate::statistics::TimeStatistics;
use crate::{Common, Failure};

/// The number of services in the zone of the load test. Each has `REPLICAS` replicas.
const SERVICES: u32 = 1_000;
const REPLICAS: u32 = 3;
/// The number of queries in flight.
const WINDOW: usize = 64;
/// The timeout for one change.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The goal, in answers per second.
const GOAL: f64 = 50_000.0;

/// DNS throughput, and the propagation delay of a change.
#[derive(Debug, Serialize)]
pub(crate) struct Dns {
    name: &'static str,
    load: DnsLoad,
    change: Change,
    machine: Machine,
}

/// The load test: address queries over UDP, sent from one core to a server on another.
#[derive(Debug, Serialize)]
struct DnsLoad {
    services: u32,
    replicas: u32,
    answers: u64,
    /// Answers per second of elapsed time.
    answers_per_second: f64,
    /// Answers per second of CPU time of the server's thread. Other work on the machine does not lower this
    /// number.
    answers_per_core_second: f64,
    lost: u64,
    goal: f64,
    met: bool,
}

/// The time from a change of the leader's list of endpoints until a node's DNS answers with it.
#[derive(Debug, Serialize)]
struct Change {
    measures: &'static str,
    #[serde(flatten)]
    times: TimeStatistics,
}

/// Measures both: the load test for `seconds`, then `runs` kills of a replica and its returns.
pub(crate) async fn measure(common: &Common, seconds: u64, runs: usize) -> Result<Dns, Failure> {
    let load = std::thread::spawn(move || load(Duration::from_secs(seconds)).map_err(|error| error.to_string()));
    let load = load.join().map_err(|_| "the load failed")??;
    let change = change(common, runs).await?;
    Ok(Dns { name: "dns", load, change, machine: Machine::this() })
}

fn load(length: Duration) -> Result<DnsLoad, Failure> {
    let mut zone = Zone::new();
    zone.set_cluster(&Name::new("shop")?);
    for service in 0..SERVICES {
        let endpoint = |index| {
            let address = format!("10.{}.{}.{index}", service / 250, service % 250);
            let ports = BTreeMap::from([(Name::new("http")?, 8_080)]);
            Ok(Endpoint {
                index,
                node: Name::new("n1")?,
                address,
                ports,
                protocols: BTreeMap::new(),
                zone: None,
                weight: None,
            })
        };
        let endpoints: Result<Vec<Endpoint>, Failure> = ReplicaIndex::first(REPLICAS).map(endpoint).collect();
        zone.set(&format!("service-{service}").parse()?, &endpoints?);
    }
    // A thread inherits the CPU affinity of its parent.
    pin(0)?;
    let server =
        DnsServer::start(([127, 0, 0, 1], 0).into(), Arc::new(RwLock::new(zone)), &Forward::To(Vec::new()), 1)?;
    pin(1)?;
    let questions: Result<Vec<Vec<u8>>, Failure> =
        (0..SERVICES).map(|service| question(&format!("service-{service}.shop.icefield"))).collect();
    let questions = questions?;
    let mut random = Random::new(1);
    let socket = UdpSocket::bind(("127.0.0.1", 0))?;
    socket.connect(server.address())?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut answer = [0; 2_048];
    // The server's thread surely exists, and can be measured, once it has answered a question.
    socket.send(&questions[0])?;
    socket.recv(&mut answer)?;
    let mut answers = 0_u64;
    let mut lost = 0_u64;
    let mut in_flight = 0_usize;
    let began = Instant::now();
    let before = cpu_time()?;
    while began.elapsed() < length {
        while in_flight < WINDOW {
            socket.send(random.one_of(&questions[..]).as_slice())?;
            in_flight += 1;
        }
        match socket.recv(&mut answer) {
            Ok(length) => {
                let message = Message::from_octets(&answer[..length]).map_err(|_| "an answer is too short")?;
                if message.header_counts().ancount() != u16::try_from(REPLICAS)? {
                    return Err("the number of answer records differs from the number of replicas".into());
                }
                answers += 1;
                in_flight -= 1;
            }
            // After a second without an answer, all unanswered questions count as lost.
            Err(_) => lost += u64::try_from(std::mem::take(&mut in_flight))?,
        }
    }
    let by_clock = began.elapsed();
    let by_core = cpu_time()?.saturating_sub(before);
    let answers_per_second = answers as f64 / by_clock.as_secs_f64();
    let answers_per_core_second = answers as f64 / by_core.as_secs_f64();
    Ok(DnsLoad {
        services: SERVICES,
        replicas: REPLICAS,
        answers,
        answers_per_second,
        answers_per_core_second,
        lost,
        goal: GOAL,
        met: answers_per_second >= GOAL,
    })
}

/// Pins this thread to one core. A machine with fewer cores uses its last one.
fn pin(core: usize) -> Result<(), Failure> {
    let cores = std::thread::available_parallelism()?.get();
    let mut set = CpuSet::new();
    set.set(core.min(cores - 1));
    Ok(sched_setaffinity(None, &set)?)
}

/// Returns the CPU time that the server's thread has used.
fn cpu_time() -> Result<Duration, Failure> {
    for task in std::fs::read_dir("/proc/self/task")? {
        let task = task?.path();
        if std::fs::read_to_string(task.join("comm"))?.trim() == "dns" {
            let times = std::fs::read_to_string(task.join("schedstat"))?;
            let nanos = times.split_whitespace().next().ok_or("schedstat is empty")?.parse()?;
            return Ok(Duration::from_nanos(nanos));
        }
    }
    Err("the server has no thread".into())
}

fn question(name: &str) -> Result<Vec<u8>, Failure> {
    let mut question = MessageBuilder::new_vec().question();
    question.push((DomainName::<Vec<u8>>::from_chars(name.chars())?, Rtype::A))?;
    Ok(question.finish())
}

async fn change(common: &Common, runs: usize) -> Result<Change, Failure> {
    let cluster = DevCluster::start(common, "hello")?;
    let running = cluster.running();
    let dns = running["nodes"].as_array().and_then(|nodes| nodes.last()).and_then(|node| node["dns"].as_str());
    let dns: SocketAddr = dns.ok_or("the dev cluster reports no DNS address")?.parse()?;
    let mut times = Vec::new();
    for run in 0..runs {
        let status = cluster.until(all_healthy).await?;
        let service = &status.services[0];
        let replica = &service.replicas[run % service.replicas.len()];
        let cluster_name = status.cluster.as_ref().ok_or("nothing is applied")?;
        let question = question(&format!("{}.{}.{cluster_name}.icefield", replica.index, service.name))?;
        kill(replica.pid.ok_or("a healthy replica has a process")?)?;
        for there in [false, true] {
            let listed = async {
                loop {
                    let list = cluster.client.endpoints(&service.name).await?;
                    if list.endpoints.iter().any(|endpoint| endpoint.index == replica.index) == there {
                        return Ok::<_, Failure>(Instant::now());
                    }
                }
            };
            let both = async { tokio::try_join!(listed, answered(dns, &question, there)) };
            let (listed, answered) = tokio::time::timeout(WAIT_TIMEOUT, both).await??;
            times.push(answered.saturating_duration_since(listed));
        }
        // A replica that exits twice within two seconds is restarted with a backoff, which this benchmark does not measure.
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
    let measures =
        "propagation of an endpoint change from the leader to a node's DNS, when a replica is killed and restarts";
    Ok(Change { measures, times: TimeStatistics::new(Duration::from_millis(100), times) })
}

/// Polls a node's DNS until the replica appears in or disappears from the answer, and returns that time.
async fn answered(dns: SocketAddr, question: &[u8], there: bool) -> Result<Instant, Failure> {
    let socket = tokio::net::UdpSocket::bind(("127.0.0.1", 0)).await?;
    socket.connect(dns).await?;
    let mut answer = [0; 512];
    loop {
        socket.send(question).await?;
        if let Ok(length) = tokio::time::timeout(Duration::from_millis(100), socket.recv(&mut answer)).await {
            let message = Message::from_octets(&answer[..length?]).map_err(|_| "an answer is too short")?;
            if (message.header_counts().ancount() > 0) == there {
                return Ok(Instant::now());
            }
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
