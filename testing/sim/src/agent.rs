use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{AgentUrl, Capacity, Heartbeat};
use icefield_node_model::Process;
use icefield_placement::ReplicaId;
use icefield_plan::{Generation, GenerationNumber};
use icefield_spec::{Bytes, Cpu, Host, Millis, Name, Revision, SecretVersion, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, sleep_until};

use crate::hub::Hub;
use crate::invariants::{generations, volumes};
use crate::known_servers::KnownServers;
use crate::machine::{AgentState, Contact, Machine};
use crate::network::Site;
use crate::requester::Requester;
use crate::rng::Rng;
use crate::run::Setup;
use crate::server::{Reply, Server};
use crate::system::SystemView;

/// A simulated agent with its machine. It executes its node's generations, reports the state of its replicas, and
/// stops its singletons if it cannot renew its lease.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) node: Name,
    pub(crate) site: Site,
    machine: Mutex<Machine>,
    /// The servers that the agent knows.
    servers: Mutex<KnownServers>,
    learns: bool,
}

impl Agent {
    /// The time from one heartbeat to the next.
    const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
    /// The timeout of a request.
    const REQUEST_TIMEOUT: Duration = Duration::from_millis(375);
    /// The delay before trying another server.
    const RETRY_INTERVAL: Duration = Duration::from_millis(20);

    /// Creates the agent of a machine that has no work yet.
    pub(crate) fn new(node: Name, site: Site, named: Vec<String>, setup: Setup) -> Self {
        let servers = Mutex::new(KnownServers::new(named));
        Self {
            node,
            site,
            machine: Mutex::new(Machine::new(setup.honest_agents)),
            servers,
            learns: setup.learning_agents,
        }
    }

    /// Sends heartbeats and keeps its list of servers up to date. Never returns.
    pub(crate) async fn run(self: Arc<Self>, hub: Arc<Hub>, mut rng: Rng) {
        let learning = Rng::new(rng.seed(), "learning");
        tokio::join!(self.report(&hub, rng), self.learn(&hub, learning));
    }

    async fn report(&self, hub: &Arc<Hub>, mut rng: Rng) {
        let any = |rng: &mut Rng| {
            let known = self.servers().urls();
            known[rng.below(known.len())].clone()
        };
        let mut current = any(&mut rng);
        // The leader, as the current server has named it.
        let mut leader = None;
        sleep(Duration::from_millis(rng.within(0..250))).await;
        loop {
            let sent = Instant::now();
            let sent_at = hub.trace.elapsed();
            let heartbeat = self.heartbeat(hub);
            if let Some(heartbeat) = heartbeat {
                let node = self.node.clone();
                let handle = async move |server: Arc<Server>| server.heartbeat(&node, heartbeat).await;
                let asked = leader.take().unwrap_or_else(|| current.clone());
                match hub.request(self.site, &asked, Self::REQUEST_TIMEOUT, handle).await {
                    Ok(Ok(reply)) => self.handle_reply(hub, &asked, sent_at, reply).await,
                    Ok(Err(refusal)) => {
                        match refusal.leader {
                            Some(other) if self.servers().urls().contains(&other) => current = other,
                            Some(other) => leader = Some(other),
                            None => current = any(&mut rng),
                        }
                        sleep_until(sent + Self::RETRY_INTERVAL).await;
                        continue;
                    }
                    Err(_) => {
                        let known = self.servers().urls();
                        let next = known.iter().position(|url| *url == current).map_or(0, |at| at + 1);
                        current = known[next % known.len()].clone();
                        sleep_until(sent + Self::RETRY_INTERVAL).await;
                        continue;
                    }
                }
            }
            sleep_until(sent + Self::HEARTBEAT_INTERVAL).await;
        }
    }

    /// Asks all servers for the list of servers soon after the leader has reported a new one.
    async fn learn(&self, hub: &Arc<Hub>, mut rng: Rng) {
        if !self.learns {
            return;
        }
        let requester = Requester { hub: Arc::clone(hub), site: self.site };
        loop {
            sleep(Duration::from_millis(rng.within(50..250))).await;
            let known = self.servers().clone();
            if known.are_outdated() && self.machine().is_up() {
                let servers = known.ask(&requester).await;
                let names: Vec<&str> = servers.iter().map(|server| server.name.as_str()).collect();
                hub.trace.note(format!("{} knows {}", self.node, names.join(" ")));
                self.servers().remember(servers);
            }
        }
    }

    /// Returns the next heartbeat, or `None` while the machine or the agent is down.
    fn heartbeat(&self, hub: &Hub) -> Option<Heartbeat> {
        let now = hub.trace.elapsed();
        let machine = &mut *self.machine();
        let returning = machine.agent == AgentState::Ending;
        if machine.is_off || machine.agent == AgentState::Ended {
            return None;
        }
        if returning {
            machine.agent = AgentState::Ended;
        }
        machine.pass_system(now);
        if machine.system.is_restarting() {
            return None;
        }
        machine.reconcile(now);
        let Machine { disk, generation, node, .. } = machine;
        if let Some(Generation { config: plan, .. }) = generation {
            let running =
                node.processes.iter().filter(|(_, process)| process.is_running()).map(|(replica, _)| replica.clone());
            hub.check(volumes::NAME, disk.write(plan, running, &mut hub.volumes(), now));
            if std::mem::take(&mut hub.volumes().writes.has_lost) {
                hub.fault("writes lost in a failover", format!("{} continues from its standby", self.node));
            }
            disk.sync(plan, &mut hub.volumes(), now);
        }
        let inventory = disk.inventory(generation.as_ref().map(|generation| &generation.config));
        let copies = generation.as_ref().map(|generation| disk.copies(&generation.config)).unwrap_or_default();
        let standbys = disk.standby_reports().map(|report| report.at(Timestamp::from_millis(now))).collect();
        let address: Host = format!("{}.example", self.node).parse().expect("a host name");
        let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(8 << 30), ports: None };
        Some(Heartbeat {
            api: Some(AgentUrl::new(false, address.clone(), 1)),
            drivers: vec!["exec".parse().expect("a name")],
            generation: machine.number(),
            replicas: machine.node.reports(now),
            system: Some(machine.system.report()),
            copies,
            standbys,
            inventory: Some(inventory),
            returning,
            number: 0,
            ..Heartbeat::new(Timestamp::from_millis(machine.starts), address, capacity)
        })
    }

    /// Handles the response to the heartbeat that was sent at `sent`, and fetches the new generation if there is one.
    async fn handle_reply(&self, hub: &Arc<Hub>, server: &str, sent: u64, reply: Reply) {
        // The shims of an agent that has exited still get the lease of its last heartbeat.
        if let Some(fence) = reply.fence
            && self.machine().is_up()
        {
            self.machine().node.extend_lease(sent + Millis::from(fence).get(), hub.trace.elapsed());
        }
        if self.machine().agent == AgentState::Ended {
            return;
        }
        self.servers().set_leader_revision(reply.servers);
        if reply.generation > self.generation() {
            let node = self.node.clone();
            let handle = async move |server: Arc<Server>| server.plan(&node).await;
            if let Ok(Ok(Some(generation))) = hub.request(self.site, server, Self::REQUEST_TIMEOUT, handle).await {
                hub.check(generations::NAME, generations::offered(&self.node, self.generation(), generation.number));
                self.apply(hub, generation);
            }
        }
        if self.machine().lacks_secrets() {
            let node = self.node.clone();
            let handle = async move |server: Arc<Server>| server.secrets(&node).await;
            if let Ok(Ok(secrets)) = hub.request(self.site, server, Self::REQUEST_TIMEOUT, handle).await {
                self.machine().secrets = secrets;
            }
        }
        let now = hub.trace.elapsed();
        let mut machine = self.machine();
        machine.contact.extend(reply.server, now);
        if machine.is_up() {
            machine.reconcile(now);
        }
    }

    fn apply(&self, hub: &Hub, generation: Generation) {
        let mut machine = self.machine();
        if machine.is_up() && generation.number > machine.number() {
            hub.trace.note(format!("{} applies generation {}", self.node, generation.number));
            machine.node.set_config(generation.config.clone());
            machine.generation = Some(generation);
            machine.reconcile(hub.trace.elapsed());
        }
    }

    fn generation(&self) -> GenerationNumber {
        self.machine().number()
    }

    /// Cuts the machine's power, or switches it on again. The data on its disk survives.
    pub(crate) fn set_off(&self, off: bool, now: u64) {
        let mut machine = self.machine();
        machine.is_off = off;
        machine.stop(now);
        if !off {
            machine.system.wake(now);
            machine.start(now);
        }
    }

    /// Lets the agent exit after its next heartbeat, or starts another agent that takes over.
    pub(crate) fn set_ending(&self, ending: bool, now: u64) {
        let mut machine = self.machine();
        machine.agent = if ending { AgentState::Ending } else { AgentState::Running };
        if !ending {
            machine.starts += 1;
            machine.secrets.clear();
            machine.node.restart_agent(now);
        }
    }

    /// Makes the current step of the system's activation fail.
    pub(crate) fn break_down(&self, now: u64) {
        self.machine().system.break_down(now);
    }

    /// Returns the state of the machine's system.
    pub(crate) fn system(&self) -> SystemView {
        self.machine().system.view()
    }

    /// Returns its last uninterrupted contact with a server.
    pub(crate) fn contact(&self) -> Contact {
        self.machine().contact
    }

    /// Returns the replicas that were running when the machine restarted for its system, if it did since the last call.
    pub(crate) fn restarted(&self) -> Option<Vec<ReplicaId>> {
        self.machine().restarted.take()
    }

    /// Returns its processes, and the values of the secrets that each was started with, by version number.
    pub(crate) fn values(&self) -> Vec<(ReplicaId, BTreeMap<SecretVersion, String>)> {
        let machine = self.machine();
        machine.node.processes.iter().map(|(replica, process)| (replica.clone(), process.secrets.clone())).collect()
    }

    /// Crashes a random process.
    pub(crate) fn crash_one(&self, rng: &mut Rng, now: u64) {
        let mut machine = self.machine();
        let count = machine.node.processes.len();
        if count > 0
            && let Some(process) = machine.node.processes.values_mut().nth(rng.below(count))
        {
            process.crash(now);
        }
    }

    /// Returns the singletons and the attempts of jobs that run on this machine.
    pub(crate) fn singletons(&self, now: u64) -> Vec<ReplicaId> {
        let machine = self.machine();
        let runs = machine.node.processes.iter().filter(|(_, process)| process.holds_lease(now));
        runs.map(|(replica, _)| replica.clone()).collect()
    }

    /// Returns the attempts of jobs that run on this machine.
    pub(crate) fn attempts(&self, now: u64) -> Vec<ReplicaId> {
        let machine = self.machine();
        let runs = machine.node.processes.iter().filter(|(_, process)| process.runs_once() && process.holds_lease(now));
        runs.map(|(replica, _)| replica.clone()).collect()
    }

    /// Returns its processes: the replica, its revision, and whether it is healthy.
    pub(crate) fn processes(&self) -> Vec<(ReplicaId, Revision, bool)> {
        let machine = self.machine();
        let process = |(replica, process): (&ReplicaId, &Process)| {
            (replica.clone(), process.incarnation.revision, process.is_healthy())
        };
        machine.node.processes.iter().map(process).collect()
    }

    fn servers(&self) -> MutexGuard<'_, KnownServers> {
        self.servers.lock()
    }

    fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock()
    }
}
