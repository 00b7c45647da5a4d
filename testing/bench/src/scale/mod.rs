//! Three servers with a large fleet of simulated agents.

mod agent;
mod agent_processes;
mod connection;
mod fleet;
pub(crate) mod kubernetes;
pub(crate) mod observe;
mod servers;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use icefield_api::operations::GetService;
use icefield_api::{ApplyRequest, EventKind, RolloutState};
use icefield_client::{Client, ClientError};
use icefield_spec::Spec;
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;

use self::agent_processes::{AgentCommand, AgentProcesses};
use self::fleet::FleetCounts;
use self::servers::SecureGroup;
use crate::machine::Machine;
use crate::server_group::resident_kib;
use crate::{Common, Failure};

/// The size of the fleet, and the length of the measurement.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct ScaleArguments {
    /// Number of agents
    #[arg(long, default_value_t = 50_000)]
    nodes: u32,
    /// Number of replicas; each service has 500 of them, or one for each node if those are fewer
    #[arg(long, default_value_t = 1_000_000)]
    replicas: u32,
    /// Time to measure the servers once nothing changes any more, in seconds
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Be one of the processes with the agents
    #[arg(long, hide = true)]
    as_agents: bool,
}

/// The results for three servers with a large fleet.
#[derive(Debug, Serialize)]
pub(crate) struct Scale {
    name: &'static str,
    measures: &'static str,
    agents: u32,
    replicas: u32,
    /// The phases, in their order.
    phases: Vec<Phase>,
    rest: SteadyLoad,
    /// The goals that were not reached.
    missed: Vec<String>,
    met: bool,
    machine: Machine,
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

/// The goal for each phase, in seconds.
const GOAL: f64 = 60.0;
/// The timeout for each phase.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1_200);
/// The pause between the last change and the measurement of the idle servers.
const SETTLE_TIME: Duration = Duration::from_secs(5);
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
pub(crate) async fn measure(common: &Common, arguments: ScaleArguments) -> Result<Option<Scale>, Failure> {
    let ScaleArguments { nodes, replicas, seconds, as_agents } = arguments;
    allow_connections()?;
    if as_agents {
        return agent_processes::serve().await.map(|()| None);
    }
    let mut run = ScaleRun::start(common, nodes).await?;
    let client = run.servers.client.clone().retry_for(WAIT_TIMEOUT);
    let apply = async |spec| apply(&client, spec).await;
    let all = nodes as usize;
    let placed = replicas as usize;
    let nothing = async || Ok(());
    let declared = spec(nodes, replicas)?;
    run.phase("place", AgentCommand::Count, apply(declared.clone()), |counts| counts.replicas == placed).await?;
    run.phase("roll out", AgentCommand::Count, until_healthy(&client, &declared), |_| true).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let mut pids = run.servers.pids();
    let (leader, _) = run.servers.leader().await?;
    pids.swap(0, leader);
    let rest = steady(&pids, Duration::from_secs(seconds)).await?;
    progress(&rest);
    run.phase("reconnect", AgentCommand::Cut, nothing(), |counts| counts.served == all).await?;
    let everywhere = apply(with_daemon(declared)?);
    run.phase("touch every node", AgentCommand::Count, everywhere, |counts| counts.replicas == placed + all).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let leader = run.servers.pids()[run.servers.leader().await?.0];
    let heard = run.agent_processes.order(AgentCommand::Count).await?.reports + all;
    let is_heard = |counts: &FleetCounts| counts.reports >= heard && counts.served == all;
    run.phase("new leader", AgentCommand::Count, stall(leader), is_heard).await?;
    let missed = missed(&run.phases, &rest);
    Ok(Some(Scale {
        name: "scale",
        measures: "simulated agents with the real protocol over TLS, and three servers, all on this machine",
        agents: nodes,
        replicas,
        phases: run.phases,
        rest,
        met: missed.is_empty(),
        missed,
        machine: Machine::this(),
    }))
}

async fn apply(client: &Client, spec: Spec) -> Result<(), Failure> {
    Ok(client.apply(&ApplyRequest::unconditional(spec)).await.map(drop)?)
}

impl ScaleRun {
    /// Starts the servers, and registers `nodes` agents as the first phase.
    async fn start(common: &Common, nodes: u32) -> Result<Self, Failure> {
        let servers = SecureGroup::start(common).await?;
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

fn missed(phases: &[Phase], rest: &SteadyLoad) -> Vec<String> {
    let mut goals = BTreeMap::from([
        ("the leader takes half a core".to_owned(), rest.cpu_percent[0] <= 50.0),
        ("the leader takes 2 GiB".to_owned(), rest.resident_mib[0] <= 2_048),
        ("followers take a quarter core".to_owned(), rest.cpu_percent[1..].iter().all(|percent| *percent <= 25.0)),
    ]);
    for Phase { name, seconds, elections, nodes_lost, .. } in phases {
        goals.insert(format!("{name}: in {GOAL} s"), *seconds <= GOAL || *name == "roll out");
        goals
            .insert(format!("{name}: nothing is lost"), *nodes_lost == 0 && (*elections == 0 || *name == "new leader"));
    }
    goals.into_iter().filter(|(_, is_met)| !is_met).map(|(goal, _)| goal).collect()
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

/// Waits until the rollouts of all services are over.
async fn until_healthy(client: &Client, spec: &Spec) -> Result<(), Failure> {
    /// The number of services that are polled concurrently.
    const CONCURRENCY: usize = 16;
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
