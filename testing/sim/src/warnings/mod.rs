//! Machines that fail, some after errors of their hardware: how many replicas does that interrupt?
//!
//! The leader's real scores judge the errors, and its real loop places and moves the replicas. Errors come over hours and failures over
//! months, which would be too many heartbeats. So the scores have a clock of their own, which advances by ten minutes whenever the
//! cluster has converged.

mod script;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Hardware, NodeStatus, RiskLevel};
use icefield_cluster::{Applied, Command, State, view};
use icefield_placement::ReplicaId;
use icefield_raft::{InitialMembers, Member, Start, seed_elections};
use icefield_server::{HardwareReports, RiskTracker};
use icefield_spec::{Bytes, Cpu, Machine, Node, RiskPolicy, Spec, Timestamp};
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

use self::script::Incident;
use crate::agent::Agent;
use crate::declare::{name, node_name, service, unit};
use crate::rng::Rng;
use crate::run::Setup;
use crate::server::{Server, server_name};
use crate::world::World;

/// The machines of the fleet, and those of a rack.
const NODES: usize = 40;
const RACK: usize = 10;
/// The services, and the replicas of each. They fill half of the fleet.
const SERVICES: usize = 20;
const REPLICAS: u32 = 10;
/// The seconds of a step by the clock of the scores.
const STEP: u64 = 600;
/// The time between two checks of the cluster.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait for replicas to leave a node with a high risk.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest wait for all replicas and machines. By the leader's clock the failures come within minutes, so it takes a machine with
/// many for one that flaps, and delays its return.
const GIVE_UP: Duration = Duration::from_secs(900);

/// The failures of a run and their warnings.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Scenario {
    /// The seed of all random choices.
    pub seed: u64,
    /// The number of failures; not 0.
    pub failures: u32,
    /// The share of the failures that follow errors.
    pub announced: f64,
    /// The share of the runs of errors that no failure follows; less than 1.
    pub false_alarms: f64,
}

/// The cluster's treatment of warnings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reaction {
    /// It replaces replicas only after their machine has failed.
    Ignore,
    /// It avoids risks, but each run of errors is blamed on a random machine. So it moves at least as much, and knows nothing.
    Blind,
    /// It avoids risks.
    Avoid,
}

/// The result of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Impact {
    /// The replicas that were on a machine when it failed.
    pub interrupted: usize,
    /// The starts of replicas on other machines, those after failures included.
    pub moves: usize,
}

/// The reason why a run has no result.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The async runtime cannot be created.
    #[error(transparent)]
    Runtime(#[from] std::io::Error),
    /// The only server is not the leader, or has rejected a command.
    #[error("the simulated server rejected a request")]
    Refused,
    /// Replicas stay missing, or the leader stays wrong about a machine.
    #[error("the simulated cluster did not converge")]
    Incomplete,
}

/// Runs a scenario, on this thread alone.
///
/// # Errors
/// The simulated cluster does not work as it must.
pub fn run(scenario: &Scenario, reaction: Reaction) -> Result<Impact, RunError> {
    seed_elections(scenario.seed);
    Builder::new_current_thread().enable_time().start_paused(true).build()?.block_on(async {
        let script = script::draw(scenario, reaction);
        let mut fleet = FailingFleet::start(scenario.seed, reaction).await?;
        for step in 0..script.keys().next_back().map_or(0, |last| last + 1) {
            script
                .get(&step)
                .into_iter()
                .flatten()
                .for_each(|(node, incident)| fleet.inject_incident(*node, *incident));
            fleet.judge((step * STEP) as u32).await?;
        }
        Ok(fleet.impact)
    })
}

/// One server with its machines.
struct FailingFleet {
    world: World,
    server: Arc<Server>,
    watch: RiskTracker,
    hardware: Vec<Hardware>,
    /// The number of each machine's failures that are not repaired yet.
    failures: Vec<u32>,
    /// The leader's view of the nodes at the last convergence; `None` if a machine has failed or returned since.
    nodes: Option<Vec<NodeStatus>>,
    /// The replicas at the last check, with their machines.
    running: BTreeSet<(usize, ReplicaId)>,
    impact: Impact,
}

impl FailingFleet {
    async fn start(seed: u64, reaction: Reaction) -> Result<Self, RunError> {
        let world = World::new(seed, Setup::default(), [1, NODES, 0]);
        let founders = InitialMembers::new(vec![Member::new(server_name(0), world.hub.address(0))]);
        world.start(0, world.disk(), 0, Start::Form(founders), Vec::new()).await;
        let server = world.hub.server(0).ok_or(RunError::Refused)?;
        for (number, agent) in world.agents.iter().enumerate() {
            tokio::spawn(Arc::clone(agent).run(Arc::clone(&world.hub), Rng::new(seed, &format!("agent {number}"))));
        }
        // All nodes are to be there for the first placement.
        sleep(Duration::from_secs(5)).await;
        let hardware = vec![Hardware { memory_errors: 0, disk_errors: 0, clock: Timestamp::EPOCH }; NODES];
        let (watch, nodes, running, impact) = Default::default();
        let mut fleet = Self { world, server, watch, hardware, failures: vec![0; NODES], nodes, running, impact };
        fleet
            .propose(Command::Apply { at: fleet.server.clock.now(), spec: Box::new(spec(reaction)), expect: None })
            .await?;
        fleet.nodes = Some(fleet.rest().await?);
        fleet.impact = Impact::default();
        Ok(fleet)
    }

    fn inject_incident(&mut self, node: usize, incident: Incident) {
        let agent = &self.world.agents[node];
        let was_off = self.failures[node] > 0;
        match incident {
            Incident::MemoryError => self.hardware[node].memory_errors += 1,
            Incident::DiskError => self.hardware[node].disk_errors += 1,
            Incident::Failure => {
                self.impact.interrupted += agent.processes().len();
                self.failures[node] += 1;
            }
            Incident::Return => self.failures[node] -= 1,
        }
        if was_off != (self.failures[node] > 0) {
            agent.set_off(!was_off, self.world.hub.trace.elapsed());
            self.nodes = None;
        }
    }

    /// Ends a step as the leader does, at the second `now` of the scores' clock, and lets the cluster act on it.
    async fn judge(&mut self, now: u32) -> Result<(), RunError> {
        let mut nodes = match self.nodes.take() {
            Some(nodes) => nodes,
            None => self.rest().await?,
        };
        let mut reports = HardwareReports::default();
        for node in (0..NODES).filter(|node| self.failures[*node] == 0) {
            reports.add(&self.world.agents[node].node, self.hardware[node], Timestamp::EPOCH);
        }
        let changes = self.watch.step(&*self.server.group.state().await, &nodes, &reports, &[], now);
        if !changes.is_empty() {
            self.propose(Command::Risks { at: self.server.clock.now(), changes }).await?;
            nodes = self.rest().await?;
        }
        self.nodes = Some(nodes);
        Ok(())
    }

    /// Lets time pass until the leader knows which machines are off, all replicas run, and none is on a node with a high risk.
    /// Returns the nodes as the leader sees them then.
    async fn rest(&mut self) -> Result<Vec<NodeStatus>, RunError> {
        let began = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let state = self.server.group.state().await;
            let is_complete = self.count_moves(&state);
            let is_known = |(agent, failures): (&Arc<Agent>, &u32)| {
                state.nodes.get(&agent.node).is_some_and(|record| record.lost == (*failures > 0))
            };
            let is_at_risk = |(node, _): &(usize, ReplicaId)| {
                state.risks.get(&self.world.agents[*node].node).is_some_and(|risk| risk.level == RiskLevel::High)
            };
            let is_whole = is_complete && self.world.agents.iter().zip(&self.failures).all(is_known);
            // Replicas may rightly stay at risk, if the others have no capacity for them.
            let is_late = began.elapsed() > WAIT_TIMEOUT;
            if is_whole && (is_late || !self.running.iter().any(is_at_risk)) {
                let group = view::Group { api: String::new(), leader: None, servers: Vec::new() };
                let nodes = self.server.leading.inspect(|seen| view::status(&state, seen, group).nodes).await;
                return nodes.map_err(|_| RunError::Refused);
            } else if began.elapsed() > GIVE_UP {
                return Err(RunError::Incomplete);
            }
        }
    }

    /// Counts the replicas that have started since the last check. Returns true if there are as many as declared, and all are healthy.
    fn count_moves(&mut self, state: &State) -> bool {
        let mut running = BTreeSet::new();
        let mut are_healthy = true;
        for (node, agent) in self.world.agents.iter().enumerate() {
            for (replica, _, is_healthy) in agent.processes() {
                running.insert((node, replica));
                are_healthy &= is_healthy;
            }
        }
        // A machine that returns starts its old replicas, until it hears that they are elsewhere. That is no move.
        let placed = |(node, replica): &&(usize, ReplicaId)| {
            state.placed.on_node(self.world.agents[*node].node.as_str()).any(|(placed, _)| placed == replica)
        };
        self.impact.moves += running.difference(&self.running).filter(placed).count();
        self.running = running;
        are_healthy && self.running.len() == SERVICES * REPLICAS as usize
    }

    async fn propose(&self, command: Command) -> Result<(), RunError> {
        match self.server.propose(&command).await {
            Ok(Applied::Done(_)) => Ok(()),
            _ => Err(RunError::Refused),
        }
    }
}

fn spec(reaction: Reaction) -> Spec {
    let node = |at: usize| {
        let mut machine = Machine::new(Cpu::from_millis(4_000), Bytes::new(8 << 30));
        machine.labels.insert("rack".into(), (at / RACK).to_string());
        (node_name(at), Node { address: None, machine })
    };
    let mut spec = Spec {
        nodes: (0..NODES).map(node).collect(),
        services: (0..SERVICES).map(|at| (name(&format!("s{at}")), service(REPLICAS, unit("v0", 400)))).collect(),
        ..Spec::empty(name("simulated"))
    };
    spec.policy.risks = (reaction != Reaction::Ignore).then_some(RiskPolicy::Avoid);
    spec
}
