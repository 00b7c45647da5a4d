//! The benchmarks behind every number in Icefield's documentation, one per subcommand. Most run the real binary as a user would; the
//! placement benchmarks run the engine alone.

mod abuse;
mod activation;
mod agent_idle;
mod compile;
mod connection;
mod dev_cluster;
mod dev_loop;
mod dispatch;
mod dns;
mod drivers;
mod failover;
mod files;
mod floating_ip;
mod kubernetes_scheduler;
mod leader_kill;
mod logs;
mod machine;
mod machines;
mod nix_evals;
mod nixpkgs_evals;
mod node_kill;
mod placement;
mod processes;
mod push;
mod quantum;
mod raft_writes;
mod random;
mod replica_kill;
mod right_size;
mod roadef;
mod rollout;
mod scale;
mod secured;
mod server_group;
mod sim;
mod stall;
mod statistics;
mod stop;
mod switchover;
mod time;
mod traffic;
mod volumes;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use serde::Serialize;

/// Any error of a measurement. It is printed and ends the run.
type Failure = Box<dyn std::error::Error>;

/// Runs Icefield's benchmarks. BENCHMARKS.md has the results.
#[derive(Debug, Parser)]
#[command(name = "icefield-bench", version)]
struct Bench {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    benchmark: Benchmark,
}

/// The options of every subcommand.
#[derive(Debug, Clone, Args)]
struct Common {
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// The icefield binary to measure; by default the one beside this program
    #[arg(long, global = true, value_name = "PATH")]
    icefield: Option<PathBuf>,
    /// The directory with the examples
    #[arg(long, global = true, value_name = "DIR", default_value = "examples", value_parser = |path: &str| std::path::absolute(path))]
    examples: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    /// Time from `icefield dev examples/hello` until all its replicas are healthy: goal 2 s
    DevStart {
        /// Number of starts
        #[arg(long, default_value_t = 10)]
        runs: usize,
    },
    /// Time from saving a file under `icefield dev` until every replica serves it: goal 2 s
    DevSave {
        /// Number of changes
        #[arg(long, default_value_t = 10)]
        runs: usize,
    },
    /// Time from `kill -9` of a replica until it is healthy again: goal p99 500 ms
    ReplicaKill {
        /// Number of kills
        #[arg(long, default_value_t = 50)]
        runs: usize,
    },
    /// Time from a node's death until all its replicas are healthy on other nodes: goal p99 3 s
    NodeKill {
        /// Number of kills
        #[arg(long, default_value_t = 20)]
        runs: usize,
    },
    /// Time from a gateway's power cut until its floating IP responds again: goal 3 s. Needs root, systemd-nspawn and keepalived
    FloatingIp {
        /// Number of power cuts
        #[arg(long, default_value_t = 10)]
        runs: usize,
    },
    /// Failover under link failures and agent stalls, with nodes in network namespaces: goal p99 1 s, and no false alarm
    Failover(failover::FailoverArguments),
    #[command(hide = true)]
    FailoverProgram,
    /// Agents and servers that are paused for up to a second: goal no node is declared lost for it
    Stall {
        /// Number of pauses
        #[arg(long, default_value_t = 100)]
        runs: usize,
        /// Random seed
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Memory and CPU of agents with nothing to do: goal 0.1 % of a core
    AgentIdle {
        /// Length of the measurement, in seconds
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        /// Measure three agents of serf as well, at the same time
        #[arg(long)]
        serf: bool,
    },
    /// Memory and CPU of sixty idle agents and their servers, compared with another build
    IdleFleet(agent_idle::fleet::IdleFleetArguments),
    /// Log throughput of ten replicas on one node: goal 100 MB/s ingested, and no line lost
    Logs {
        /// Number of replicas
        #[arg(long, default_value_t = 10)]
        replicas: u32,
        /// Millions of bytes per second that all of them write together
        #[arg(long, default_value_t = 100)]
        rate: u64,
        /// Length of the measurement, in seconds
        #[arg(long, default_value_t = 20)]
        seconds: u64,
        /// Directory in which the cluster's directory is created; a tmpfs, so that the disk does not limit the speed
        #[arg(long, value_name = "DIR", default_value = "/dev/shm")]
        directory: PathBuf,
    },
    #[command(hide = true)]
    LogWriter(logs::WriterArguments),
    /// Time from the leader's death to the next committed write, with no acknowledged write lost: goal p99 1 s
    LeaderKill {
        /// Number of kills
        #[arg(long, default_value_t = 20)]
        runs: usize,
    },
    /// A rolling update of 1,000 replicas on 100 simulated agents: goal at most 5 % longer than the configured waits
    /// add up to
    Rollout {
        /// Number of replicas
        #[arg(long, default_value_t = 1_000)]
        replicas: u32,
        /// Number of nodes
        #[arg(long, default_value_t = 100)]
        nodes: u32,
    },
    /// Time from the end of a bad revision's deadline until all replicas are healthy at the previous revision: goal p99
    /// 2 s
    Rollback {
        /// Number of rollbacks
        #[arg(long, default_value_t = 10)]
        runs: usize,
    },
    /// Requests that get no response while a rollout replaces 50 replicas behind shells: goal none; exit code 1 otherwise
    Stop {
        /// Number of replicas
        #[arg(long, default_value_t = 50)]
        replicas: u32,
    },
    #[command(hide = true)]
    StopServer(stop::ServerArguments),
    /// Time without writes during a rollout of postgres(replicas = 3), compared with `patronictl switchover`: goal one interruption,
    /// below 5 s. Needs root and Podman
    Switchover {
        /// An image archive with PostgreSQL, Patroni and etcd; see docs/library.md
        #[arg(long)]
        image: std::path::PathBuf,
        /// Number of rollouts
        #[arg(long, default_value_t = 5)]
        runs: usize,
    },
    /// Committed writes per second with three members, compared with etcd in the same run: goal 1.5 times as many as
    /// etcd with 1,000 clients, as many with one. Needs `etcd`
    RaftWrites {
        /// Number of clients that write at the same time
        #[arg(long, default_value_t = 1_000)]
        clients: usize,
        /// Number of rounds; each measures Icefield and etcd in turn
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// Length of each measurement, in seconds
        #[arg(long, default_value_t = 5)]
        seconds: u64,
    },
    /// 50,000 simulated agents and 1,000,000 replicas on three servers: goal 60 s for each storm, without loss of the leader
    Scale(scale::ScaleArguments),
    /// Time to schedule the same pending replicas on Icefield and on Kubernetes. Needs etcd, kube-apiserver and kube-scheduler
    Kubernetes(scale::kubernetes::KubernetesArguments),
    /// Metrics history and dashboard with 5,000 agents: goals 300 MiB, 2 GiB of disk, 10 % of a core, and 1 s to render and to update; 300
    /// kB and 500 ms for the first page; 0.05 % of a core for an agent's metrics
    Observe(scale::observe::ObserveArguments),
    /// Time to evaluate and place examples/fleet and write it as Nix files: goal 2 s
    Compile {
        /// Number of runs
        #[arg(long, default_value_t = 5)]
        runs: usize,
    },
    /// Nix evaluations to deploy 1,000 nodes of 3 pools with 20 services: goal 23, and none to move replicas. Needs
    /// `nix`
    NixEvals {
        /// Number of nodes
        #[arg(long, default_value_t = 1_000)]
        nodes: u32,
        /// Number of nodes that are also evaluated one by one, for comparison
        #[arg(long, default_value_t = 20)]
        sample: u32,
    },
    /// Evaluation of 1,000 nodes in three pools with the real nixpkgs: goal at most twice the time for 3 nodes
    NixpkgsEvals {
        /// A checkout of nixpkgs, or a flake reference
        nixpkgs: String,
    },
    /// Service names resolved over UDP on one core: goal 50,000 answers per second; and the time from a change of
    /// endpoints until a node's DNS answers with it: goal p99 100 ms
    Dns {
        /// Length of the load test, in seconds
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// Number of replicas to kill
        #[arg(long, default_value_t = 50)]
        runs: usize,
    },
    /// SIGKILL of the agent, and power cuts, at every step of an activation: the node must always have the complete old
    /// or new system; exit code 1 otherwise. Needs Nix
    ActivationKill {
        /// Number of kills
        #[arg(long, default_value_t = 200)]
        kills: usize,
        /// Random seed
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    #[command(hide = true)]
    ActivationWorker(activation::Worker),
    /// Distribution of a package to all nodes: goal the servers send at most twice its size
    Files {
        /// Number of nodes
        #[arg(long, default_value_t = 100)]
        nodes: usize,
        /// Size of the files, in MiB
        #[arg(long, default_value_t = 50)]
        mib: usize,
        /// Directory in which the nodes' directories are created
        #[arg(long, value_name = "DIR", default_value = "/tmp")]
        directory: PathBuf,
    },
    /// Downtime of a service while its mostly idle volume of 2 GiB moves: goal a fifth of the baseline's
    VolumeMove(volumes::moves::MoveArguments),
    /// Age of the standby of 2 GiB, of which 1 % changes each minute: goal within max_loss, with pauses under 1 % of the time.
    /// TMPDIR chooses the file system
    Standby(volumes::standby::StandbyArguments),
    /// Backup and restore of a volume of 2 GiB: goal 1.2 times restic alone. Needs restic
    Backup(volumes::VolumeArguments),
    #[command(flatten)]
    Drivers(drivers::DriverBenchmark),
    /// One pool of many machines: goals one evaluation for its image, 1,000 seeds written and 1,000 boots answered each
    /// second on one core, and 2 s from an agent's first start to a ready node
    Machines(machines::MachinesArguments),
    /// Icefield's Kubernetes scheduler compared with kube-scheduler alone: goals no slower, and 20 % lower cost. Manifests of 1,000
    /// services: goal 1 s. Needs etcd, kube-apiserver and kube-scheduler
    KubernetesScheduler(kubernetes_scheduler::SchedulerArguments),
    /// Deploys by `git push`: goals 500 ms beyond a push to a bare repository and the health wait, no failure among 20 users at
    /// once, 64 MiB of memory for 200 MB, and 100 ms to refuse 10^10 files. Needs root, sshd and bubblewrap
    Push(push::PushArguments),
    /// A push that changes one line of an application with an image: goal 3 s beyond `podman build` and the health wait. Needs root,
    /// npm and `testing/install platforms`
    PushImage {
        /// Number of changes
        #[arg(long, default_value_t = 10)]
        runs: usize,
    },
    /// The gateway compared with Envoy, HAProxy and nginx, the mesh compared with two HAProxies, and failed requests during changes. Needs
    /// root, two CPUs, those three proxies and h2load
    Traffic(traffic::TrafficArguments),
    /// Horizontal autoscaling on public traces (goal less unused capacity than HPA, and no more lost demand on any), decision time for
    /// 10,000 services (goal 1 s), and examples/rush. Vertical autoscaling on PlanetLab (goal 10 % fewer nodes than VPA), and failure
    /// prediction (goal 20 % fewer interruptions)
    RightSize(right_size::RightSizeArguments),
    /// Error bounds of clocks (goal all of 10,000 hold), gates in a guest (goal no frame of 4,000 outside its window), and gate
    /// schedules (goals 1 s for 1,000 flows, and as many as tsnkit finds in a tenth of its time). Needs chrony, QEMU and tsnkit
    Time(time::TimeArguments),
    /// Quantum circuits compared with qulacs and Qiskit Aer (goal: as fast, and the same results), split over processes, and the Ising
    /// solvers on cuts (goal: the best known) and on placement
    Quantum(quantum::QuantumArguments),
    /// Malformed, oversized, half-open and slow requests against three servers: no crash, no 5xx, no growing memory,
    /// and legitimate clients are served meanwhile; exit code 1 otherwise
    Abuse {
        /// Number of requests
        #[arg(long, default_value_t = 10_000)]
        requests: usize,
        /// Random seed
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// The placement engine alone, with the workloads of Kubernetes' scheduler_perf; without --shape, 10,000 nodes and
    /// 1,000,000 replicas, followed by small changes
    Placement(placement::PlacementArguments),
    /// Cross-node traffic of groups of communicating services: goal 60 % less with `talks_to` than without
    Locality(placement::LocalityArguments),
    /// Better assignments for an instance of ROADEF/EURO 2012, Google's machine reassignment problem
    Roadef(roadef::Roadef),
    /// The whole control plane under simulated faults, one run for each seed: goal no invariant broken in 100,000 runs
    Sim(sim::Sim),
}

fn main() -> ExitCode {
    let bench = Bench::parse();
    match dispatch::run(&bench) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            let _ = writeln!(std::io::stderr(), "error: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Prints a result as JSON, or else one line for each of its fields.
fn print(common: &Common, result: &impl Serialize) -> Result<(), Failure> {
    let value = serde_json::to_value(result)?;
    let mut out = std::io::stdout().lock();
    match value.as_object() {
        Some(fields) if !common.json => {
            for (name, value) in fields {
                writeln!(out, "{name:<24} {value}")?;
            }
        }
        _ => writeln!(out, "{}", serde_json::to_string_pretty(&value)?)?,
    }
    Ok(())
}
