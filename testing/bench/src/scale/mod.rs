//! Three servers with a large fleet of simulated agents.

mod agent;
mod agent_processes;
mod budgets;
mod chart;
mod connection;
mod fleet;
pub(crate) mod kubernetes;
pub(crate) mod observe;
mod servers;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::stream::{StreamExt as _, TryStreamExt as _, iter};
use icefield_api::operations::{GetService, ListNodeReplicas};
use icefield_api::{ApplyRequest, EventKind, ReplicaState, RolloutState};
use icefield_client::{Client, ClientError};
use icefield_spec::{Name, Spec};
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;

use self::agent_processes::{AgentCommand, AgentProcesses};
use self::fleet::FleetCounts;
use self::servers::SecureGroup;
use crate::dev_cluster::binary;
use crate::machine::Machine;
use crate::server_group::resident_kib;
use crate::{Common, Failure};

/// The fleets, the builds, and the length of the measurement.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ScaleArguments {
    /// Numbers of agents; one run for each
    #[arg(long, value_delimiter = ',', default_value = "50000", value_parser = clap::value_parser!(u32).range(1..))]
    nodes: Vec<u32>,
    /// Replicas per node; each service has 500 replicas, or one for each node if those are fewer
    #[arg(long, default_value_t = 20)]
    per_node: u32,
    /// Time to measure the servers once nothing changes any more, in seconds
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Another icefield binary to compare with; it runs first at each size
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// The largest number of agents that the baseline runs with
    #[arg(long, default_value_t = 20_000, requires = "baseline")]
    baseline_max_nodes: u32,
    /// Plot cost against fleet size into this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Be one of the processes with the agents
    #[arg(long, hide = true)]
    as_agents: bool,
}

/// The results for three servers with large fleets.
#[derive(Debug, Serialize)]
pub(crate) struct Scale {
    name: &'static str,
    measures: &'static str,
    fleets: Vec<FleetResult>,
    baseline: Vec<FleetResult>,
    /// The budgets that were missed.
    missed: Vec<String>,
    met: bool,
    machine: Machine,
}

/// The results of one build with one fleet.
#[derive(Debug, Serialize)]
struct FleetResult {
    agents: u32,
    replicas: u32,
    /// The phases, in their order.
    phases: Vec<Phase>,
    rest: SteadyLoad,
}

impl FleetResult {
    /// Returns the duration of a phase, in seconds.
    fn seconds(&self, phase: &str) -> f64 {
        self.phases.iter().filter(|one| one.name == phase).map(|one| one.seconds).sum()
    }
}

/// One step of the run.
#[derive(Debug, Serialize)]
struct Phase {
    name: &'static str,
    seconds: f64,
    elections: u64,
    nodes_lost: usize,
    /// The number of agent requests that were rejected or got no response, and were retried.
    repeated: u64,
    /// The node configs and endpoints that agents received, in MiB.
    received_mib: usize,
    /// The CPU time of each server, and then of each process of agents.
    cpu_seconds: Vec<u64>,
}

/// The load of processes while nothing changes, the leader first.
#[derive(Debug, Serialize)]
struct SteadyLoad {
    seconds: f64,
    /// The CPU time of each, in percent of one core.
    cpu_percent: Vec<f64>,
    resident_mib: Vec<u64>,
}

const PLACE: &str = "place";
const ROLL_OUT: &str = "roll out";
const NEW_LEADER: &str = "new leader";
const CHANGE_AFTER_ELECTION: &str = "change after an election";

/// The timeout for each phase.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1_200);
/// The pause between the last change and the measurement of the idle servers.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The number of services or nodes that are polled concurrently.
const CONCURRENCY: usize = 16;
/// The length of a clock tick in milliseconds, the unit of CPU times in `/proc`. It is 10 on all usual
/// architectures of Linux.
const TICK_MS: u64 = 10;

/// A run in progress.
struct ScaleRun {
    servers: SecureGroup,
    agent_processes: AgentProcesses,
    phases: Vec<Phase>,
    /// The number of the last event that was read.
    last_event: Option<u64>,
}

/// Measures; `None` in a process of agents.
pub(crate) async fn measure(common: &Common, arguments: &ScaleArguments) -> Result<Option<Scale>, Failure> {
    allow_connections()?;
    if arguments.as_agents {
        return agent_processes::serve().await.map(|()| None);
    }
    let binary = binary(common)?;
    let mut fleets = Vec::new();
    let mut baseline = Vec::new();
    for &nodes in &arguments.nodes {
        if let Some(other) = &arguments.baseline
            && nodes <= arguments.baseline_max_nodes
        {
            baseline.push(measure_fleet(other, nodes, arguments).await?);
        }
        fleets.push(measure_fleet(&binary, nodes, arguments).await?);
    }
    if let Some(path) = &arguments.svg {
        std::fs::write(path, chart::draw(&fleets, &baseline)?)?;
    }
    let missed = budgets::missed(&fleets, &baseline);
    Ok(Some(Scale {
        name: "scale",
        measures: "simulated agents with the real protocol over TLS, and three servers, all on this machine",
        fleets,
        baseline,
        met: missed.is_empty(),
        missed,
        machine: Machine::this(),
    }))
}

async fn measure_fleet(binary: &Path, nodes: u32, arguments: &ScaleArguments) -> Result<FleetResult, Failure> {
    let replicas = nodes.checked_mul(arguments.per_node).ok_or("too many replicas")?;
    let mut run = ScaleRun::start(binary, nodes).await?;
    let client = run.servers.client.clone().retry_for(WAIT_TIMEOUT);
    let apply = async |spec| apply(&client, spec).await;
    let all = nodes as usize;
    let placed = replicas as usize;
    let declared = spec(nodes, replicas)?;
    run.phase(PLACE, AgentCommand::Count, apply(declared.clone()), |counts| counts.replicas == placed).await?;
    run.phase(ROLL_OUT, AgentCommand::Count, until_healthy(&client, &declared), |_| true).await?;

    let leader = run.settled_leader().await?;
    let mut pids = run.servers.pids();
    pids.sort_by_key(|pid| *pid != leader);
    let rest = steady(&pids, Duration::from_secs(arguments.seconds)).await?;
    progress(&rest);

    run.phase("reconnect", AgentCommand::Cut, async { Ok(()) }, |counts| counts.served == all).await?;
    let declared = with_daemon(declared)?;
    let everywhere = apply(declared.clone());
    run.phase("touch every node", AgentCommand::Count, everywhere, |counts| counts.replicas == placed + all).await?;

    let leader = run.settled_leader().await?;
    let recover = async {
        stall(leader).await?;
        until_known(&client, nodes).await
    };
    run.phase(NEW_LEADER, AgentCommand::Count, recover, |counts| counts.served == all).await?;

    let leader = run.settled_leader().await?;
    let change = async {
        stall(leader).await?;
        apply(with_one_more(declared)?).await
    };
    run.phase(CHANGE_AFTER_ELECTION, AgentCommand::Count, change, |counts| counts.replicas > placed + all).await?;
    let recovered = until_known(&client, nodes);
    run.phase("recover", AgentCommand::Count, recovered, |counts| counts.served == all).await?;
    Ok(FleetResult { agents: nodes, replicas, phases: run.phases, rest })
}

async fn apply(client: &Client, spec: Spec) -> Result<(), Failure> {
    Ok(client.apply(&ApplyRequest::unconditional(spec)).await.map(drop)?)
}

impl ScaleRun {
    /// Starts the servers, and registers `nodes` agents as the first phase.
    async fn start(binary: &Path, nodes: u32) -> Result<Self, Failure> {
        let servers = SecureGroup::start(binary)?;
        apply(&servers.client.clone().retry_for(WAIT_TIMEOUT), spec(nodes, 0)?).await?;
        let agent_processes = AgentProcesses::join(&servers, nodes).await?;
        let mut run = Self { servers, agent_processes, phases: Vec::new(), last_event: None };
        run.phase("register", AgentCommand::Start, async { Ok(()) }, |counts| counts.served == nodes as usize).await?;
        Ok(run)
    }

    /// Gives the agents `order`, awaits `work`, and waits until the agents' counters are as `is_done` wants them.
    async fn phase(
        &mut self,
        name: &'static str,
        order: AgentCommand,
        work: impl Future<Output = Result<(), Failure>>,
        is_done: impl Fn(&FleetCounts) -> bool,
    ) -> Result<(), Failure> {
        let pids = [self.servers.pids(), self.agent_processes.pids()].concat();
        let cpu = || pids.iter().map(|pid| cpu_time(*pid)).collect::<Result<Vec<_>, _>>();
        let term = self.servers.leader().await?.1;
        let cpu_before = cpu()?;
        let began = Instant::now();
        let before = self.agent_processes.order(order).await?;
        work.await?;
        let mut nodes_lost = 0;
        let mut shown = Instant::now();
        let after = loop {
            tokio::time::sleep(Duration::from_millis(250)).await;
            let counts = self.agent_processes.order(AgentCommand::Count).await?;
            if is_done(&counts) {
                break counts;
            } else if began.elapsed() > WAIT_TIMEOUT {
                return Err(format!("{name} timed out: {counts:?}").into());
            } else if shown.elapsed() > SETTLE_TIME * 2 {
                shown = Instant::now();
                progress(&(name, counts));
            }
            nodes_lost += self.newly_lost(Duration::ZERO).await.unwrap_or(0);
        };
        let seconds = began.elapsed().as_secs_f64();
        let phase = Phase {
            name,
            seconds,
            cpu_seconds: cpu()?.into_iter().zip(cpu_before).map(|(after, before)| (after - before).as_secs()).collect(),
            elections: self.servers.leader().await?.1 - term,
            nodes_lost: nodes_lost + self.newly_lost(WAIT_TIMEOUT).await?,
            repeated: after.failures - before.failures,
            received_mib: (after.bytes - before.bytes) >> 20,
        };
        progress(&(&phase, after.failure));
        self.phases.push(phase);
        Ok(())
    }

    /// Waits for the servers to settle, and returns the PID of the leader.
    async fn settled_leader(&self) -> Result<u32, Failure> {
        tokio::time::sleep(SETTLE_TIME).await;
        Ok(self.servers.pids()[self.servers.leader().await?.0])
    }

    /// Counts the nodes that were lost since the last call, as far as the last thousand events tell.
    async fn newly_lost(&mut self, retry_for: Duration) -> Result<usize, Failure> {
        let client = self.servers.client.clone().retry_for(retry_for);
        let events = client.events(self.last_event, Duration::ZERO).await?.events;
        self.last_event = events.last().map(|event| event.number).or(self.last_event);
        Ok(events.iter().filter(|event| event.kind == EventKind::Node && event.message.starts_with("lost")).count())
    }
}

/// Shows a result at once, because the whole run takes minutes.
fn progress(result: &impl Serialize) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stderr(), "{}", json!(result));
}

/// Pauses the leader until another is elected. It is not killed, because two servers cannot open enough files for all agents.
async fn stall(leader: u32) -> Result<(), Failure> {
    let leader = Pid::from_raw(i32::try_from(leader)?).ok_or("the leader has no process")?;
    kill_process(leader, Signal::STOP)?;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    Ok(kill_process(leader, Signal::CONT)?)
}

/// Raises the limit of open files.
fn allow_connections() -> Result<(), Failure> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    Ok(setrlimit(Resource::Nofile, files)?)
}

async fn steady(pids: &[u32], length: Duration) -> Result<SteadyLoad, Failure> {
    let before: Vec<Duration> = pids.iter().map(|pid| cpu_time(*pid)).collect::<Result<_, _>>()?;
    let began = Instant::now();
    tokio::time::sleep(length).await;
    let seconds = began.elapsed().as_secs_f64();
    let percent = |(pid, before): (&u32, Duration)| Ok((cpu_time(*pid)? - before).as_secs_f64() / seconds * 100.0);
    Ok(SteadyLoad {
        seconds,
        cpu_percent: pids.iter().zip(before).map(percent).collect::<Result<_, Failure>>()?,
        resident_mib: pids.iter().map(|pid| Ok(resident_kib(*pid)? >> 10)).collect::<Result<_, Failure>>()?,
    })
}

/// Returns a spec with one pool, and with services that have the usual kinds of rules.
fn spec(nodes: u32, replicas: u32) -> Result<Spec, Failure> {
    let size = nodes.clamp(1, 500);
    let service = |number: u32| {
        let service = json!({
            "replicas": size.min(replicas - number * size),
            "unit": {
                "run": { "kind": "exec", "command": ["sleep", "1000"] },
                "cpu": "100m",
                "memory": "128MiB",
                "ports": { "http": "dynamic" },
            },
            "rules": { "spread": [{ "label": "node", "max": 1 }] },
        });
        (format!("s-{number}"), service)
    };
    let services: serde_json::Map<_, _> = (0..replicas.div_ceil(size)).map(service).collect();
    Ok(serde_json::from_value(json!({
        "schema": 1,
        "cluster": "scale",
        "pools": { "n": { "count": nodes, "machine": { "cpu": "16", "memory": "64GiB" } } },
        "services": services,
    }))?)
}

fn with_daemon(mut spec: Spec) -> Result<Spec, Failure> {
    let unit = json!({ "run": { "kind": "exec", "command": ["sleep", "2000"] }, "cpu": "100m", "memory": "128MiB" });
    spec.services
        .insert("everywhere".parse()?, serde_json::from_value(json!({ "daemon": true, "replicas": 0, "unit": unit }))?);
    Ok(spec)
}

/// Adds a service with a single replica.
fn with_one_more(mut spec: Spec) -> Result<Spec, Failure> {
    let unit = json!({ "run": { "kind": "exec", "command": ["sleep", "3000"] }, "cpu": "100m", "memory": "128MiB" });
    spec.services.insert("one-more".parse()?, serde_json::from_value(json!({ "replicas": 1, "unit": unit }))?);
    Ok(spec)
}

/// Waits until the leader shows all replicas of 500 evenly spaced nodes as healthy. Asking for all would be a load of its own.
async fn until_known(client: &Client, nodes: u32) -> Result<(), Failure> {
    let began = Instant::now();
    let is_known = async |number: u32| {
        let node = Name::new(&format!("n-{number}"))?;
        while began.elapsed() < WAIT_TIMEOUT {
            let replicas = client.call(ListNodeReplicas, [&node], &()).await?.replicas;
            if replicas.iter().all(|(_, replica)| replica.state == ReplicaState::Healthy) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        Err::<(), Failure>(format!("the leader did not learn the status of {node} in time").into())
    };
    let sample = (1..=nodes).step_by(nodes.div_ceil(500) as usize);
    iter(sample).map(is_known).buffer_unordered(CONCURRENCY).try_collect().await
}

/// Waits until the rollouts of all services are over.
async fn until_healthy(client: &Client, spec: &Spec) -> Result<(), Failure> {
    let began = Instant::now();
    let mut services = spec.services.keys().cloned();
    let mut waits = JoinSet::new();
    loop {
        for service in services.by_ref().take(CONCURRENCY - waits.len()) {
            let client = client.clone();
            waits.spawn(async move {
                while began.elapsed() < WAIT_TIMEOUT {
                    let status = client.call(GetService, [&service], &()).await?.status;
                    let is_over = status.rollout.is_none_or(|rollout| rollout.state != RolloutState::Progressing);
                    if status.healthy == status.desired && is_over {
                        return Ok(true);
                    }
                    tokio::time::sleep(Duration::from_secs(2)).await;
                }
                Ok::<_, ClientError>(false)
            });
        }
        let Some(is_healthy) = waits.join_next().await else { return Ok(()) };
        if !is_healthy?? {
            return Err("the replicas were not all reported as healthy in time".into());
        }
    }
}

/// Returns the CPU time that a process has used.
fn cpu_time(pid: u32) -> Result<Duration, Failure> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit_once(')').map(|(_, fields)| fields.split_whitespace()).ok_or("a line without a name")?;
    let ticks: Vec<u64> = fields.skip(11).take(2).map(str::parse).collect::<Result<_, _>>()?;
    Ok(Duration::from_millis(ticks.iter().sum::<u64>() * TICK_MS))
}
