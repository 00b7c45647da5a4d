//! One route to the service through each proxy. All add the same headers and write no access log.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use icefield_lab::Hosts;
use icefield_spec::{Backend, Gateway, GatewayTls, ProxyConfig, Route, RouteAction};
use serde::Serialize;

use super::client::h2load;
use super::quantile;
use super::testbed::{CLIENT, SERVICE, SERVICE_PORT, Testbed, cpu_seconds, haproxy, nginx};
use crate::{Common, Failure};

/// The results of all proxies for one kind of load.
#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    load: &'static str,
    /// The requests for each second of the proxy's CPU time, at full load.
    per_core: BTreeMap<&'static str, f64>,
    /// The rate at which the latency is measured: 80 % of what the slowest proxy has reached.
    rate: Option<f64>,
    p99_ms: BTreeMap<&'static str, f64>,
    to_envoy: f64,
    to_haproxy: f64,
    met: bool,
}

/// A proxy with its process, and its port for HTTP. The next one is for HTTPS.
type Peer = (&'static str, u32, u16);

pub(super) fn measure(common: &Common, rounds: usize, each: Duration) -> Result<Vec<Comparison>, Failure> {
    let mut testbed = Testbed::new(common)?;
    let peers = start(&mut testbed)?;
    let loads = [
        ("HTTP/1.1", "--h1", 64, false),
        ("HTTP/1.1 with TLS", "--h1", 64, true),
        ("HTTP/2 with TLS", "-m 8", 16, true),
    ];
    let mut all = Vec::new();
    for (load, protocol, clients, is_secure) in loads {
        let options = |port| format!("{protocol} -D {} {}", each.as_secs(), url(port, is_secure));
        let full = interleaved(&peers, rounds, |(_, pid, port)| {
            per_core(*pid, || h2load(&testbed, &format!("-c {clients} {}", options(*port))))
        })?;
        let slowest = full.values().map(|[requests, _]| *requests).fold(f64::INFINITY, f64::min);
        let rate = (0.8 * slowest / each.as_secs_f64()).round();
        let paced =
            interleaved(&peers, rounds, |(_, _, port)| Ok([p99_ms(&testbed, &options(*port), clients, rate)?]))?;
        let p99_ms: BTreeMap<_, _> = paced.into_iter().map(|(name, [p99])| (name, p99)).collect();
        let comparison = Comparison::new(load, full);
        let is_quick = meets_goal(["envoy", "haproxy"].map(|peer| p99_ms[peer] / p99_ms["icefield"]));
        all.push(Comparison { rate: Some(rate), p99_ms, met: comparison.met && is_quick, ..comparison });
    }
    let handshakes = |port| (0..10).map(|_| h2load(&testbed, &format!("--h1 -c 200 -n 200 {}", url(port, true)))).sum();
    all.push(Comparison::new(
        "TLS handshakes",
        interleaved(&peers, rounds, |(_, pid, port)| per_core(*pid, || handshakes(*port)))?,
    ));
    Ok(all)
}

/// Returns the p99 in milliseconds while `clients` send `rate` requests a second together, after a second of warming up.
///
/// The clients of one h2load send in bursts, whose size depends on how quickly the proxy has finished their handshakes. Those of separate
/// processes have phases of their own, so all proxies get the same kind of load.
fn p99_ms(testbed: &Testbed, options: &str, clients: u32, rate: f64) -> Result<f64, Failure> {
    const PROCESSES: u32 = 16;
    let pace = format!("-c {} --rps {} --warm-up-time 1", clients / PROCESSES, rate / f64::from(clients));
    let times = |process: u32| -> Result<String, Failure> {
        let log = testbed.write(&format!("times-{process}"), "")?;
        h2load(testbed, &format!("{pace} --log-file {log} {options}"))?;
        Ok(std::fs::read_to_string(log)?)
    };
    let logs: io::Result<String> = std::thread::scope(|scope| {
        let start = |process| scope.spawn(move || times(process).map_err(|error| io::Error::other(error.to_string())));
        let running = Vec::from_iter((0..PROCESSES).map(start));
        running.into_iter().map(|one| one.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    });
    Ok(quantile(logs?.lines().filter_map(|line| line.rsplit('\t').next()?.parse().ok()), 0.99) / 1e3)
}

impl Comparison {
    fn new(load: &'static str, full: BTreeMap<&'static str, [f64; 2]>) -> Self {
        let per_core: BTreeMap<_, _> = full.into_iter().map(|(name, [_, per_core])| (name, per_core.round())).collect();
        let [to_envoy, to_haproxy] =
            ["envoy", "haproxy"].map(|peer| (per_core["icefield"] / per_core[peer] * 100.0).round() / 100.0);
        Self {
            load,
            per_core,
            rate: None,
            p99_ms: BTreeMap::new(),
            to_envoy,
            to_haproxy,
            met: meets_goal([to_envoy, to_haproxy]),
        }
    }
}

/// True if Icefield is better enough than Envoy, and near enough to HAProxy, by these factors.
fn meets_goal([to_envoy, to_haproxy]: [f64; 2]) -> bool {
    to_envoy >= 1.2 && to_haproxy >= 0.8
}

fn url(port: u16, is_secure: bool) -> String {
    if is_secure { format!("https://127.0.0.1:{}/", port + 1) } else { format!("http://127.0.0.1:{port}/") }
}

/// Returns the number of requests that `load` has made, in all and for each second of a process's time.
fn per_core(process: u32, load: impl FnOnce() -> Result<f64, Failure>) -> Result<[f64; 2], Failure> {
    let before = cpu_seconds(&[process]);
    let requests = load()?;
    Ok([requests, requests / (cpu_seconds(&[process]) - before)])
}

/// Measures each peer once a round, and returns its medians.
fn interleaved<const N: usize>(
    peers: &[Peer],
    rounds: usize,
    measure: impl Fn(&Peer) -> Result<[f64; N], Failure>,
) -> Result<BTreeMap<&'static str, [f64; N]>, Failure> {
    let mut all: BTreeMap<&str, Vec<[f64; N]>> = BTreeMap::new();
    for peer in (0..rounds).flat_map(|_| peers) {
        all.entry(peer.0).or_default().push(measure(peer)?);
    }
    Ok(all
        .into_iter()
        .map(|(name, own)| (name, std::array::from_fn(|at| quantile(own.iter().map(|one| one[at]), 0.5))))
        .collect())
}

fn start(testbed: &mut Testbed) -> Result<[Peer; 4], Failure> {
    let request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
                   -addext subjectAltName=DNS:localhost -keyout - -out -";
    let pem = String::from_utf8(testbed.command((CLIENT, 1), &Vec::from_iter(request.split(' '))).output()?.stdout)?;
    let certificate = testbed.write("secrets/site", &pem)?;
    let service = format!("{}:{SERVICE_PORT}", Hosts::address(SERVICE));
    let gateway = Arc::new(Gateway {
        routes: vec![Route::new(
            "/*",
            RouteAction::Forward(vec![Backend { service: "api".parse()?, port: None, weight: 1 }]),
        )],
        tls: Some(GatewayTls::Secrets { secrets: vec!["site".parse()?] }),
        allow_http: true,
        access_log: false,
        ..Gateway::default()
    });
    let envoy = include_str!("envoy.yaml").replace("SERVICE_PORT", &SERVICE_PORT.to_string());
    let envoy = envoy.replace("SERVICE", &Hosts::address(SERVICE).to_string()).replace("CERTIFICATE", &certificate);
    let envoy = testbed.write("envoy.yaml", &envoy)?;
    let haproxy = haproxy(&format!(
        "listen site\nbind :8020\nbind :8021 ssl crt {certificate} alpn h2,http/1.1\noption forwardfor
        http-request set-header x-forwarded-proto %[ssl_fc,iif(https,http)]\nhttp-request set-header x-forwarded-host %[req.hdr(host)]
        server api {service}"
    ));
    let nginx = nginx(&format!(
        "upstream api {{ server {service}; keepalive 256; keepalive_requests 100000000; }}
        server {{
            listen 8030 backlog=4096; listen 8031 ssl http2 backlog=4096;
            ssl_certificate {certificate}; ssl_certificate_key {certificate}; ssl_protocols TLSv1.3;
            location / {{
                proxy_pass http://api; proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header X-Forwarded-For $remote_addr;
                proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Host $http_host;
            }}
        }}"
    ));
    let haproxy = testbed.write("haproxy.cfg", &haproxy)?;
    let nginx = testbed.write("nginx.conf", &nginx)?;
    let own = ProxyConfig { gateway, secrets: [("site".parse()?, pem)].into(), ..ProxyConfig::default() };
    let envoy = ["envoy", "--concurrency", "1", "--disable-hot-restart", "-l", "warn", "-c", &envoy];
    Ok([
        ("icefield", testbed.start_proxy(CLIENT, &own, &[("http", 8_000), ("https", 8_001)])?, 8_000),
        ("envoy", testbed.start((CLIENT, 0), &envoy, 8_010)?, 8_010),
        ("haproxy", testbed.start((CLIENT, 0), &["haproxy", "-f", &haproxy], 8_020)?, 8_020),
        ("nginx", testbed.start((CLIENT, 0), &["nginx", "-e", "stderr", "-p", ".", "-c", &nginx], 8_030)?, 8_030),
    ])
}
