//! Calls from one host to the service on the other one, through two proxies with mTLS. In both pairs, the first proxy reads HTTP and
//! the second one passes on bytes.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use icefield_lab::Hosts;
use icefield_pki::{Bundle, CertificateAuthority, KeyPair};
use icefield_spec::{
    Gateway, LocalService, Mesh, MeshAddresses, MeshConfig, Name, ProxyConfig, ServiceName, Timestamp,
};
use serde::Serialize;

use super::client::{LoadClient, h2load};
use super::quantile;
use super::testbed::{CLIENT, SERVICE, SERVICE_PORT, Testbed, cpu_seconds, haproxy, memory_mib};
use crate::{Common, Failure};

/// The address that stands for the service.
const TARGET: (Ipv4Addr, u16) = (Ipv4Addr::new(127, 128, 0, 1), 12_000);
/// The length of one latency measurement on a data path. Machine noise comes in bursts of seconds, and could dominate the p99 of longer
/// ones.
const TURN: Duration = Duration::from_millis(250);
/// The length of the full load on 1,000 connections. A proxy takes up to half of it to open a tunnel for each.
const BUSY_SECONDS: u32 = 60;

#[derive(Debug, Serialize)]
pub(super) struct MeshComparison {
    ways: BTreeMap<&'static str, DataPath>,
    /// The goals that Icefield misses.
    missed: Vec<&'static str>,
}

/// The results for one data path to the service.
#[derive(Debug, Serialize)]
struct DataPath {
    /// The latency and the CPUs of both proxies at 1,000 requests a second.
    p50_ms: f64,
    p99_ms: f64,
    cores: f64,
    /// The requests a second at full load.
    most: f64,
    /// The memory of the caller's and of the service's proxy with 1,000 open connections that take turns.
    memory_mib: Vec<f64>,
    /// The peak memory while every connection has a request in flight.
    busy_memory_mib: Vec<f64>,
}

pub(super) fn measure(common: &Common, rounds: usize, each: Duration) -> Result<MeshComparison, Failure> {
    let mut testbed = Testbed::new(common)?;
    let [own, peer] = start(&mut testbed)?;
    let ways: [(_, SocketAddr, &[u32]); 3] = [
        ("direct", (Hosts::address(SERVICE), SERVICE_PORT).into(), &[]),
        ("icefield", TARGET.into(), &own),
        ("haproxy", (Ipv4Addr::LOCALHOST, 8_000).into(), &peer),
    ];
    let mut results: BTreeMap<&str, Vec<[f64; 4]>> = BTreeMap::new();
    for _ in 0..rounds {
        let before = ways.map(|(.., proxies)| cpu_seconds(proxies));
        let times = testbed.within(CLIENT, || latencies(ways.map(|(_, address, _)| address), each))?;
        let after = ways.map(|(.., proxies)| cpu_seconds(proxies));
        for (at, ((name, address, _), times)) in ways.into_iter().zip(times).enumerate() {
            let answered = h2load(&testbed, &format!("--h1 -c 64 -D {} http://{address}/", each.as_secs()))?;
            results.entry(name).or_default().push([
                quantile(times.clone(), 0.5),
                quantile(times, 0.99),
                (after[at] - before[at]) / each.as_secs_f64(),
                (answered / each.as_secs_f64()).round(),
            ]);
        }
    }
    let mut all = BTreeMap::new();
    for (name, address, proxies) in ways {
        let [p50_ms, p99_ms, cores, most] =
            std::array::from_fn(|at| quantile(results[name].iter().map(|one| one[at]), 0.5));
        let memory_mib = testbed.within(CLIENT, || {
            let mut load_clients = Vec::from_iter((0..1_000).map(|_| LoadClient::new(address)));
            // The buffers of a connection are all touched only after many requests.
            for _ in 0..10 {
                load_clients.iter_mut().try_for_each(LoadClient::get)?;
            }
            Ok(memory_of(proxies))
        })?;
        let busy_memory_mib = busy_memory_mib(&testbed, address, proxies)?;
        all.insert(name, DataPath { p50_ms, p99_ms, cores, most, memory_mib, busy_memory_mib });
    }
    let own = &all["icefield"];
    let peer = &all["haproxy"];
    let goals = [
        ("p50", own.p50_ms < peer.p50_ms),
        ("p99", own.p99_ms < peer.p99_ms),
        ("cpu", own.cores < peer.cores),
        ("throughput", own.most >= peer.most),
    ];
    Ok(MeshComparison {
        missed: goals.into_iter().filter_map(|(goal, is_met)| (!is_met).then_some(goal)).collect(),
        ways: all,
    })
}

/// Sends 1,000 requests a second to each address for the time `each`, in short turns. Returns their times in milliseconds.
fn latencies<const N: usize>(addresses: [SocketAddr; N], each: Duration) -> io::Result<[Vec<f64>; N]> {
    let mut load_clients = addresses.map(LoadClient::new);
    let mut times = addresses.map(|_| Vec::new());
    for turn in 0..each.div_duration_f64(TURN) as usize {
        // The order is reversed each time, so that a drift of the machine's speed favours no way.
        for at in (0..N).map(|at| if turn % 2 == 0 { at } else { N - 1 - at }) {
            let start = Instant::now();
            for time in load_clients[at].repeat(Duration::from_millis(1), || start.elapsed() < TURN) {
                times[at].push(time?);
            }
        }
    }
    Ok(times)
}

/// Keeps 1,000 connections busy, and returns the most memory that each of the proxies has meanwhile.
fn busy_memory_mib(testbed: &Testbed, address: SocketAddr, proxies: &[u32]) -> Result<Vec<f64>, Failure> {
    if proxies.is_empty() {
        return Ok(Vec::new());
    }
    std::thread::scope(|scope| {
        let measuring = scope.spawn(|| {
            (0..BUSY_SECONDS).fold(memory_of(proxies), |most, _| {
                std::thread::sleep(Duration::from_secs(1));
                most.into_iter().zip(memory_of(proxies)).map(|(most, now)| most.max(now)).collect()
            })
        });
        h2load(testbed, &format!("--h1 -c 1000 -D {BUSY_SECONDS} http://{address}/"))?;
        measuring.join().map_err(|_| "the memory could not be measured".into())
    })
}

/// Returns the memory of each of the proxies, in MiB with one decimal place.
fn memory_of(proxies: &[u32]) -> Vec<f64> {
    proxies.iter().map(|pid| (memory_mib(*pid) * 10.0).round() / 10.0).collect()
}

/// Starts both pairs with the same certificates, and returns their processes.
fn start(testbed: &mut Testbed) -> Result<[[u32; 2]; 2], Failure> {
    let cluster = Name::new("bench")?;
    let now = Timestamp::from_millis(UNIX_EPOCH.elapsed()?.as_secs() * 1_000);
    let authority = CertificateAuthority::create(&cluster, now)?;
    let trusted = testbed.write("authority.pem", &Bundle::from(&authority).to_pem())?;
    let mut pairs = [[0; 2]; 2];
    for (at, (host, service)) in [(CLIENT, "web"), (SERVICE, "api")].into_iter().enumerate() {
        let name = service.parse::<ServiceName>()?;
        let key = KeyPair::generate()?;
        let address = Hosts::address(SERVICE);
        let credential = authority.issue_for_service(&key.request()?, (&cluster, &name), now)? + &key.to_pem();
        let tls = format!(
            "ssl crt {} ca-file {trusted} verify required",
            testbed.write(&format!("{service}.pem"), &credential)?
        );
        let mut local = LocalService { credential, ..LocalService::default() };
        let mut targets = BTreeMap::new();
        let sections = if host == CLIENT {
            local.users.insert(rustix::process::geteuid().as_raw());
            let ports = [(Name::new("http")?, TARGET.1)].into();
            let api = MeshAddresses { first: TARGET.0, replicas: 1, ports, is_balanced: true, prefers_own_node: false };
            targets.insert("api".parse()?, api);
            format!("listen out\nbind :8000\nserver api {address}:8000 {tls}")
        } else {
            local.ports.insert(SERVICE_PORT, Name::new("http")?);
            format!("listen in\nmode tcp\nbind :8000 {tls}\nserver api {address}:{SERVICE_PORT}")
        };
        let mesh = MeshConfig {
            address: Hosts::address(host).to_string(),
            is_redirected: false,
            report_only: false,
            authorities: Bundle::from(&authority).to_pem(),
            local: [(name, local)].into(),
            targets,
        };
        let gateway = Arc::new(Gateway { connections: 16_000, access_log: false, ..Gateway::default() });
        let config = ProxyConfig { gateway, mesh: Some(mesh), ..ProxyConfig::default() };
        pairs[0][at] = testbed.start_proxy(host, &config, &[(Mesh::NAME, Mesh::PORT)])?;
        let config = testbed.write(&format!("{service}.cfg"), &haproxy(&sections))?;
        pairs[1][at] = testbed.start((host, 0), &["haproxy", "-f", &config], 8_000)?;
    }
    Ok(pairs)
}
