//! The cluster network compared with a hand-configured one.
//!
//! Each of the two has two machines, and the network namespaces `client` and `near` on the first, and `far` on the second. The same
//! programs of the host run in these, so that only the network differs.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use icefield_acceptance::{Machine as TestMachine, Network, Shell, wait_for};
use icefield_lab::{Hosts, TestImage, require};
use serde::Serialize;
use serde_json::Value;

use super::node::{ReplicaFiles, median_ms};
use crate::dev_cluster::binary;
use crate::machine::Machine;
use crate::statistics::median;
use crate::{Common, Failure};

const GOAL_THROUGHPUT_RATIO: f64 = 0.9;
const GOAL_START_DELAY_MS: f64 = 100.0;
const ECHO_PORT: u16 = 7;
const ROUND_TRIPS: usize = 2_000;

/// The containers, each with the index of its machine.
const CONTAINERS: [(&str, usize); 3] = [("client", 0), ("near", 0), ("far", 1)];

#[derive(Debug, Args)]
pub(crate) struct NetworkArguments {
    /// Number of rounds; each measures all paths in turn, and the medians are given
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Length of each run of iperf3, in seconds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
}

#[derive(Debug, Args)]
pub(crate) struct StartArguments {
    /// The icefield binary to compare with
    #[arg(long, value_name = "PATH")]
    baseline: PathBuf,
    /// Number of starts with each binary
    #[arg(long, default_value_t = 21, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
}

#[derive(Debug, Serialize)]
pub(crate) struct NetworkReport {
    name: &'static str,
    /// The implementation of both tunnels.
    wireguard: String,
    #[serde(flatten)]
    paths: BTreeMap<String, PathReport>,
    goal_throughput_ratio: f64,
    met: bool,
    machine: Machine,
}

#[derive(Debug, Serialize)]
struct PathReport {
    /// The throughput of one TCP stream.
    mbit_per_s: f64,
    /// The throughput relative to the hand-configured network in the same round.
    throughput_ratio: f64,
    /// The time from a request of one byte to its response, on an open connection.
    round_trip_us: f64,
}

#[derive(Debug, Serialize)]
pub(crate) struct StartReport {
    name: &'static str,
    /// The median times from the agent's decision until the container runs.
    p50_ms: f64,
    baseline_p50_ms: f64,
    goal_delay_ms: f64,
    met: bool,
    machine: Machine,
}

/// Measures throughput and latency on one node and between two.
pub(crate) fn measure(common: &Common, arguments: &NetworkArguments) -> Result<NetworkReport, Failure> {
    require::program("iperf3");
    let network = Network::new();
    let installed = install(&network, &binary(common)?)?;
    let manual = configure_by_hand(&network)?;
    let node = installed[0].shell();
    let resolve = |name: &str| -> Result<Ipv4Addr, Failure> {
        let entry = wait_for(name, || node.try_run(&format!("icefield exec client -- getent ahostsv4 {name}")));
        Ok(entry.split(' ').next().unwrap_or_default().parse()?)
    };
    let mut paths = BTreeMap::new();
    for (distance, server) in [("one_node", 1), ("two_nodes", 2)] {
        let (name, machine) = CONTAINERS[server];
        serve(installed[machine].shell(), name)?;
        serve(manual[machine].shell(), name)?;
        let mut flows = [
            Flow::new(manual[0].shell(), manual_address(server)),
            Flow::new(node, resolve(&format!("{name}-0"))?),
            Flow::new(node, resolve(name)?),
        ];
        for round in 0..usize::from(arguments.rounds) {
            // Each flow takes a turn at being first.
            for turn in round..round + flows.len() {
                flows[turn % flows.len()].measure(arguments.seconds)?;
            }
        }
        for (kind, flow) in ["by_hand", "replica", "virtual"].into_iter().zip(&flows) {
            paths.insert(format!("{distance}_{kind}"), flow.report(&flows[0]));
        }
    }
    Ok(NetworkReport {
        name: "network",
        wireguard: node.try_run("ps -o comm= -C wireguard-go || echo kernel")?.trim().to_owned(),
        met: paths.values().all(|path| path.throughput_ratio >= GOAL_THROUGHPUT_RATIO),
        paths,
        goal_throughput_ratio: GOAL_THROUGHPUT_RATIO,
        machine: Machine::this(),
    })
}

/// Measures container starts with two binaries in turn.
pub(crate) fn measure_start(common: &Common, arguments: &StartArguments) -> Result<StartReport, Failure> {
    let network = Network::new();
    let clusters = [install(&network, &binary(common)?)?, install(&network, &arguments.baseline)?];
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..arguments.runs {
        for (machines, times) in clusters.iter().zip(&mut times) {
            let shell = machines[0].shell();
            let replica = replica(shell, "client");
            let kill = format!("kill -9 {}", replica.container()?);
            let (decided, ready) = replica.restart_by(|| Ok(shell.try_run(&kill).map(drop)?))?;
            times.push(ready - decided);
        }
    }
    let [p50_ms, baseline_p50_ms] = times.map(median_ms);
    Ok(StartReport {
        name: "network-start",
        p50_ms,
        baseline_p50_ms,
        goal_delay_ms: GOAL_START_DELAY_MS,
        met: p50_ms - baseline_p50_ms <= GOAL_START_DELAY_MS,
        machine: Machine::this(),
    })
}

/// Installs a cluster that runs the [`CONTAINERS`], and gives their network namespaces names.
fn install(network: &Rc<Network>, icefield: &Path) -> Result<[TestMachine; 2], Failure> {
    let machines = ["n0", "n1"].map(|name| TestMachine::workstation(network, name));
    machines[0].copy_program_from(icefield);
    let operator = machines[0].shell();
    TestImage::busybox().program("getent").write_archive(&operator.host_path("/root/image.tar"));
    let services = CONTAINERS.map(|(name, machine)| {
        format!(
            "service('{name}', run = container(archive('image.tar'), ['sleep', '100000']), require = {{'node': 'n{machine}'}},
                update = rolling(healthy_for = '1s'), restart = restart(max_backoff = '100ms'))\n"
        )
    });
    let file = format!("cluster('network', lease = '30s')\nnode('n0')\nnode('n1')\n{}", services.concat());
    fs::write(operator.host_path("/root/icefield.star"), file)?;
    operator.try_run(&format!(
        "icefield install --new-cluster --no-packages --yes; icefield install --on ssh://root@{} --no-packages --yes; icefield apply --yes",
        machines[1].address()
    ))?;
    for (name, machine) in CONTAINERS {
        let shell = machines[machine].shell();
        shell.try_run(&format!("ip netns attach {name} {}", replica(shell, name).container()?))?;
    }
    Ok(machines)
}

fn replica(shell: Shell, service: &str) -> ReplicaFiles {
    ReplicaFiles { directory: shell.host_path(&format!("/var/lib/icefield/agent/replicas/{service}-0")) }
}

/// Returns the address of one of the [`CONTAINERS`] in the hand-configured network.
fn manual_address(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 1, CONTAINERS[index].1 as u8, 2 + index as u8)
}

/// Gives two machines a bridge each and a tunnel between them, without any firewall or connection tracking.
fn configure_by_hand(network: &Rc<Network>) -> Result<[TestMachine; 2], Failure> {
    let machines = ["m0", "m1"].map(|name| TestMachine::workstation(network, name));
    for machine in &machines {
        machine.shell().try_run("wg genkey > key")?;
    }
    for (own, other) in [(0, 1), (1, 0)] {
        let key = machines[other].shell().try_run("wg pubkey < key")?;
        machines[own].shell().try_run(&format!(
            "sysctl net.ipv4.ip_forward=1
            ip link add br0 up type bridge
            ip address add 10.1.{own}.1/24 dev br0
            ip link add wg0 type wireguard || systemd-run --service-type forking wireguard-go wg0
            wg set wg0 private-key key listen-port 51820 peer {} endpoint {}:51820 allowed-ips 10.1.{other}.0/24
            ip link set wg0 up
            ip route add 10.1.{other}.0/24 dev wg0",
            key.trim(),
            machines[other].address()
        ))?;
    }
    for (index, (name, machine)) in CONTAINERS.into_iter().enumerate() {
        machines[machine].shell().try_run(&format!(
            "ip netns add {name}
            ip link add name {name} up master br0 type veth peer name eth0 netns {name}
            ip -n {name} link set eth0 up mtu 1420
            ip -n {name} address add {}/24 dev eth0
            ip -n {name} route add default via 10.1.{machine}.1",
            manual_address(index)
        ))?;
    }
    Ok(machines)
}

/// Starts iperf3 and an echo server in a network namespace.
fn serve(shell: Shell, namespace: &str) -> Result<(), Failure> {
    shell.try_run(&format!("nsenter --net=/run/netns/{namespace} iperf3 --server --daemon"))?;
    let listener = within(shell, namespace, || TcpListener::bind((Ipv4Addr::UNSPECIFIED, ECHO_PORT)))?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut byte = [0];
            while stream.read_exact(&mut byte).and_then(|()| stream.write_all(&byte)).is_ok() {}
        }
    });
    Ok(())
}

/// Opens a socket in a network namespace of a machine.
fn within<T: Send>(shell: Shell, namespace: &str, open: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let path = shell.host_path(&format!("/run/netns/{namespace}"));
    let joined = std::thread::scope(|scope| scope.spawn(|| Hosts::enter(&path).and_then(|()| open())).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Traffic from the namespace `client` of a machine to an address, with its result in each round.
struct Flow {
    shell: Shell,
    server: Ipv4Addr,
    mbit_per_s: Vec<f64>,
    round_trip_us: Vec<f64>,
}

impl Flow {
    fn new(shell: Shell, server: Ipv4Addr) -> Self {
        Self { shell, server, mbit_per_s: Vec::new(), round_trip_us: Vec::new() }
    }

    fn measure(&mut self, seconds: u16) -> Result<(), Failure> {
        let server = self.server;
        let mut stream = within(self.shell, "client", || TcpStream::connect((server, ECHO_PORT)))?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let mut times = Vec::new();
        for _ in 0..ROUND_TRIPS {
            let start = Instant::now();
            stream.write_all(&[0])?;
            stream.read_exact(&mut [0])?;
            times.push(start.elapsed());
        }
        self.round_trip_us.push(median_ms(times) * 1e3);

        let iperf = format!("nsenter --net=/run/netns/client iperf3 --json --client {server} --time {seconds}");
        let result: Value = serde_json::from_str(&self.shell.try_run(&iperf)?)?;
        let bits = result["end"]["sum_received"]["bits_per_second"].as_f64();
        self.mbit_per_s.push(bits.ok_or_else(|| format!("iperf3 failed: {}", result["error"]))? / 1e6);
        Ok(())
    }

    fn report(&self, baseline: &Self) -> PathReport {
        let ratios = self.mbit_per_s.iter().zip(&baseline.mbit_per_s).map(|(own, baseline)| own / baseline);
        PathReport {
            mbit_per_s: median(self.mbit_per_s.clone()).round(),
            throughput_ratio: median(ratios.collect()),
            round_trip_us: median(self.round_trip_us.clone()),
        }
    }
}
