//! Calls from one host to the service on the other one, through two proxies with mTLS. In both pairs, the first proxy reads HTTP and
//! the second one passes on bytes.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use icefield_lab::Hosts;
use icefield_pki::{Authority, Bundle, KeyPair};
use icefield_spec::{
    Gateway, LocalService, Mesh, MeshAddresses, MeshConfig, Name, ProxyConfig, ServiceName, Timestamp,
};
use serde::Serialize;

use super::client::{Visitor, h2load};
use super::quantile;
use super::stand::{CLIENT, SERVICE, SERVICE_PORT, Stand, cpu_seconds, haproxy, memory_mib};
use crate::{Common, Failure};

/// The address that stands for the service.
const TARGET: (Ipv4Addr, u16) = (Ipv4Addr::new(127, 128, 0, 1), 12_000);

#[derive(Debug, Serialize)]
pub(super) struct MeshComparison {
    ways: BTreeMap<&'static str, Way>,
    /// The goals that Icefield misses.
    missed: Vec<&'static str>,
}

/// The results for one way to the service.
#[derive(Debug, Serialize)]
struct Way {
    /// The latency and the processors of both proxies at 1,000 requests a second.
    p50_ms: f64,
    p99_ms: f64,
    cores: f64,
    /// The requests a second at full load.
    most: f64,
    /// The memory of the caller's and of the service's proxy with 1,000 open connections that take turns.
    memory_mib: Vec<f64>,
    /// The same while each of the connections has a request in flight all the time.
    busy_memory_mib: Vec<f64>,
}

pub(super) fn measure(common: &Common, rounds: usize, each: Duration) -> Result<MeshComparison, Failure> {
    let mut stand = Stand::new(common)?;
    let [own, peer] = start(&mut stand)?;
    let ways: [(_, SocketAddr, &[u32]); 3] = [
        ("direct", (Hosts::address(SERVICE), SERVICE_PORT).into(), &[]),
        ("icefield", TARGET.into(), &own),
        ("haproxy", (Ipv4Addr::LOCALHOST, 8_000).into(), &peer),
    ];
    let mut results: BTreeMap<&str, Vec<[f64; 4]>> = BTreeMap::new();
    for (name, address, proxies) in (0..rounds).flat_map(|_| ways) {
        let (mut visitor, before) = (Visitor::new(address), cpu_seconds(proxies));
        let times: Vec<f64> = stand.within(CLIENT, || {
            let start = Instant::now();
            visitor.repeat(Duration::from_millis(1), || start.elapsed() < each).into_iter().collect()
        })?;
        let cores = (cpu_seconds(proxies) - before) / each.as_secs_f64();
        let most = h2load(&stand, &format!("--h1 -c 64 -D {} http://{address}/", each.as_secs()))? / each.as_secs_f64();
        results.entry(name).or_default().push([
            quantile(times.clone(), 0.5),
            quantile(times, 0.99),
            cores,
            most.round(),
        ]);
    }
    let mut all = BTreeMap::new();
    for (name, address, proxies) in ways {
        let [p50_ms, p99_ms, cores, most] =
            std::array::from_fn(|at| quantile(results[name].iter().map(|one| one[at]), 0.5));
        let memory = || proxies.iter().map(|pid| memory_mib(*pid).round()).collect();
        let memory_mib = stand.within(CLIENT, || {
            let mut visitors = Vec::from_iter((0..1_000).map(|_| Visitor::new(address)));
            // The buffers of a connection are all touched only after many requests.
            for _ in 0..10 {
                visitors.iter_mut().try_for_each(Visitor::get)?;
            }
            Ok(memory())
        })?;
        let busy_memory_mib = std::thread::scope(|scope| {
            let measuring = scope.spawn(|| {
                std::thread::sleep(Duration::from_secs(3));
                memory()
            });
            h2load(&stand, &format!("--h1 -c 1000 -D 4 http://{address}/"))
                .map(|_| measuring.join().unwrap_or_default())
        })?;
        all.insert(name, Way { p50_ms, p99_ms, cores, most, memory_mib, busy_memory_mib });
    }
    let (own, peer) = (&all["icefield"], &all["haproxy"]);
    let goals = [
        ("p50", own.p50_ms < peer.p50_ms),
        ("p99", own.p99_ms < peer.p99_ms),
        ("processor", own.cores < peer.cores),
        ("throughput", own.most >= peer.most),
        ("memory while all connections are busy", own.busy_memory_mib.iter().all(|mib| *mib <= 30.0)),
        ("memory", own.memory_mib.iter().all(|mib| *mib <= 30.0)),
    ];
    Ok(MeshComparison {
        missed: goals.into_iter().filter_map(|(goal, is_met)| (!is_met).then_some(goal)).collect(),
        ways: all,
    })
}

/// Starts both pairs with the same certificates, and returns their processes.
fn start(stand: &mut Stand) -> Result<[[u32; 2]; 2], Failure> {
    let (cluster, now) = (Name::new("bench")?, Timestamp::from_millis(UNIX_EPOCH.elapsed()?.as_secs() * 1_000));
    let authority = Authority::create(&cluster, now)?;
    let trusted = stand.write("authority.pem", &Bundle::from(&authority).to_pem())?;
    let mut pairs = [[0; 2]; 2];
    for (at, (host, service)) in [(CLIENT, "web"), (SERVICE, "api")].into_iter().enumerate() {
        let (name, key, address) = (service.parse::<ServiceName>()?, KeyPair::generate()?, Hosts::address(SERVICE));
        let credential = authority.issue_for_service(&key.request()?, (&cluster, &name), now)? + &key.to_pem();
        let tls = format!(
            "ssl crt {} ca-file {trusted} verify required",
            stand.write(&format!("{service}.pem"), &credential)?
        );
        let (mut local, mut targets) = (LocalService { credential, ..LocalService::default() }, BTreeMap::new());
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
        pairs[0][at] = stand.start_proxy(host, &config, &[(Mesh::NAME, Mesh::PORT)])?;
        let config = stand.write(&format!("{service}.cfg"), &haproxy(&sections))?;
        pairs[1][at] = stand.start((host, 0), &["haproxy", "-f", &config], 8_000)?;
    }
    Ok(pairs)
}
