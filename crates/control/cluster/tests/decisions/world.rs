//! A model of a whole cluster as one value: the state, the leader's observations, and the nodes as they really are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{ReplicaState, RolloutAction, RolloutPhase, RolloutState, ServiceStatus, StateVersion, Status};
use icefield_cluster::observe::{Observations, is_removed, registration};
use icefield_cluster::reconcile::{Config, Reconciler, grant_singleton_lease, reconcile};
use icefield_cluster::state::{KeyRecord, RolloutStep, SecretStep};
use icefield_cluster::view::{Group, Overview, endpoints, status};
use icefield_cluster::{Applied, Command, State};
use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
use icefield_plan::GenerationNumber;
use icefield_secrets::{KeyId, Sealed};
use icefield_spec::{Millis, Name, ReplicaIndex, Revision, Service, ServiceName, Spec, Timestamp};

use crate::agent::{Agent, Said};
use crate::declare::name;
use crate::restic::Restic;

/// The length of one step of the model, in milliseconds.
const STEP: u64 = 50;
pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) seen: Observations,
    pub(crate) agents: BTreeMap<Name, Agent>,
    pub(crate) restic: Restic,
    pub(crate) now: u64,
    pub(crate) config: Config,
    /// The fewest replicas of "web" that were healthy at once since this was last reset.
    pub(crate) fewest: usize,
    /// The minimum number of discoverable replicas, and the maximum number of placed ones, since the last reset.
    pub(crate) fewest_known: usize,
    pub(crate) most_placed: usize,
    /// The replicas that have become active, in order.
    pub(crate) primaries: Vec<ReplicaId>,
    reconciler: Reconciler,
    overview: Overview,
    version: StateVersion,
}

impl World {
    /// Creates a cluster of nodes `n1`, `n2`, …, applies a spec, and waits until it is settled.
    pub(crate) fn settled(spec: &Spec) -> Self {
        let mut world = Self::new(spec.node_count() as u32);
        world.apply(spec);
        world.until(30_000, |world| world.is_settled());
        world
    }

    /// Creates a cluster of nodes without a spec.
    pub(crate) fn new(nodes: u32) -> Self {
        let now = 1_000_000;
        Self {
            state: State::default(),
            seen: Observations::new(Timestamp::from_millis(now)),
            agents: (1..=nodes).map(|number| (name(&format!("n{number}")), Agent::new())).collect(),
            restic: Restic::default(),
            now,
            config: Config {
                heartbeat: Millis::new(200),
                heartbeats_per_second: 5_000,
                lease: Millis::new(1_000),
                longest_lease: Millis::new(4_000),
                restart: Millis::new(10_000),
                stall: Millis::new(500),
                correlation_window: Millis::new(3_000),
                hold_for: Millis::new(8_000),
                failover_batch_interval: Millis::new(3_000),
                fence_margin: Millis::new(200),
            },
            fewest: usize::MAX,
            fewest_known: usize::MAX,
            most_placed: 0,
            primaries: Vec::new(),
            reconciler: Reconciler::new(),
            overview: Overview::default(),
            version: StateVersion::default(),
        }
    }

    /// Returns the current time as the cluster has it.
    pub(crate) fn time(&self) -> Timestamp {
        Timestamp::from_millis(self.now)
    }

    /// Lets another server become the leader.
    pub(crate) fn change_leader(&mut self) {
        self.seen = Observations::new(self.time());
        self.reconciler = Reconciler::new();
        self.overview = Overview::default();
    }

    /// Suspends the leader for `millis` milliseconds. It then decides before it receives the messages of that time.
    pub(crate) fn stall(&mut self, millis: u64) {
        self.now += millis;
        self.reconcile();
    }

    pub(crate) fn apply(&mut self, spec: &Spec) -> Applied {
        self.propose(Command::Apply { at: self.time(), spec: Box::new(spec.clone()), expect: None })
    }

    /// Sets a secret, after creating the cluster key if there is none.
    pub(crate) fn set_secret(&mut self, id: &str) {
        let key = KeyId("0".into());
        let record = KeyRecord { id: key.clone(), granted: BTreeMap::new(), recovery: Default::default() };
        let (last, sealed, authorities) = Default::default();
        let create_key = SecretStep::Key { before: None, last, record, sealed, authorities };
        let sealed = Sealed { key, data_key: String::new(), value: String::new() };
        for step in [create_key, SecretStep::Set { id: id.parse().unwrap(), sealed, team: None, by: String::new() }] {
            self.propose(Command::Secret { at: self.time(), step });
        }
    }

    pub(crate) fn propose(&mut self, command: Command) -> Applied {
        self.version = self.version.next();
        let numbers = self.generations();
        // A command that cannot be read from the log would stop every server.
        let logged = serde_json::to_string(&icefield_cluster::state::Proposal::from(command)).unwrap();
        crate::recorder::record(self.version, &logged);
        let applied =
            self.state.apply(self.version, serde_json::from_str::<icefield_cluster::state::Proposal>(&logged).unwrap());
        for (replica, assignment) in self.state.placed.placement().iter() {
            let pin = self.state.pinned_to(&replica);
            assert!(pin.is_none_or(|pin| *pin == assignment.node), "{replica} is not where its data is");
        }
        for (node, number) in numbers {
            assert!(self.state.nodes[&node].generation >= number, "the generation of {node} fell");
        }
        applied
    }

    fn generations(&self) -> BTreeMap<Name, GenerationNumber> {
        self.state.nodes.iter().map(|(node, record)| (node.clone(), record.generation)).collect()
    }

    /// Runs the model for `millis` milliseconds.
    pub(crate) fn run(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(STEP) {
            self.step();
        }
    }

    /// Runs the model until `done`, for at most `millis` milliseconds. Returns the time that it took.
    pub(crate) fn until(&mut self, millis: u64, done: impl Fn(&Self) -> bool) -> u64 {
        let start = self.now;
        while !done(self) {
            assert!(self.now - start < millis, "not done after {millis} ms: {:#?}", self.summary());
            self.step();
        }
        self.now - start
    }

    fn step(&mut self) {
        self.now += STEP;
        let now = self.time();
        let mut commands = Vec::new();
        self.elect();
        for (node, agent) in self.agents.iter_mut().filter(|(_, agent)| agent.powered) {
            agent.pass(self.now);
            agent.run_tasks(&mut self.restic, self.now);
            let Some((sent, output)) = agent.send_heartbeat(self.config.heartbeat.get(), self.now) else { continue };
            if is_removed(&self.state, node, Timestamp::from_millis(agent.started)) {
                continue;
            }
            let known = match output {
                Said::Alive(alive) => self.seen.alive(node, &alive, now),
                Said::All(heartbeat) => {
                    commands.extend(registration(&self.state, node, &heartbeat, now));
                    self.seen.heartbeat(node, *heartbeat, now);
                    true
                }
            };
            let fence = grant_singleton_lease(&self.state, &mut self.seen, &self.config, node, now);
            agent.receive_response(sent, known, fence, self.state.offered_config(node), self.now);
        }
        commands.extend(self.restic.apply_retention(&self.state, now));
        for command in commands {
            self.propose(command);
        }
        self.reconcile();
        self.check_singletons();
        // Often enough to see most changes one by one, and some together.
        if self.now.is_multiple_of(7 * STEP) {
            self.check_overview();
        }
        self.fewest = self.fewest.min(self.healthy("web"));
        self.fewest_known = self.fewest_known.min(self.known());
        self.most_placed = self.most_placed.max(self.placed());
    }

    /// Does what the members of "db" do among themselves: if none is active, the healthy one with the highest index takes over.
    fn elect(&mut self) {
        let processes = self.agents.values_mut().flat_map(|agent| &mut agent.node.processes);
        let mut members: BTreeMap<_, _> = processes.filter(|(replica, _)| replica.service == *"db").collect();
        if members.values().any(|process| process.active == Some(true)) {
            members.values_mut().for_each(|process| process.is_joining = false);
        } else if let Some((replica, process)) =
            members.into_iter().rfind(|(_, process)| process.is_healthy() && process.active.is_some())
        {
            process.active = Some(true);
            self.primaries.push(replica.clone());
        }
    }

    /// Does what the leader's loop does.
    fn reconcile(&mut self) {
        let now = self.time();
        for _ in 0..100 {
            let commands = self.reconciler.reconcile(&self.state, &mut self.seen, &self.config, now);
            let mut anew = reconcile(&self.state, &self.seen, &self.config, now);
            anew.extend(commands.iter().filter(|command| matches!(command, Command::Note { .. })).cloned());
            assert_eq!(commands, anew, "what a reconciler remembers changes nothing");
            if commands.is_empty() {
                return;
            }
            for command in commands {
                self.check_advance(&command);
                self.check_drain(&command);
                let applied = self.propose(command.clone());
                assert!(matches!(applied, Applied::Done(_)), "{command:?} was in vain: {applied:?}");
            }
        }
        panic!("the loop finds no end: {:#?}", self.summary());
    }

    /// Asserts that a rollout's step takes down no serving replica if more than the allowed number would then be unavailable.
    fn check_advance(&self, command: &Command) {
        let Command::Rollout { service, step: RolloutStep::Advance { indexes }, .. } = command else { return };
        let declared = &self.state.spec.as_ref().unwrap().services[service];
        let max_unavailable = declared.update.max_unavailable;
        // Only the active replica of a store has an endpoint.
        if declared.unit.store.is_some() {
            return;
        }
        let serving: BTreeSet<ReplicaIndex> =
            endpoints(&self.state, &self.seen, service).endpoints.iter().map(|endpoint| endpoint.index).collect();
        let taken = indexes.iter().filter(|index| serving.contains(index)).count();
        let left = serving.len() - taken;
        let wanted = match declared.daemon {
            true => {
                let placed = self.state.placed.placement().service(service.as_str());
                placed.filter(|(_, assignment)| !self.state.nodes[&assignment.node].lost).count()
            }
            false => declared.replicas as usize,
        };
        assert!(taken == 0 || left + max_unavailable as usize >= wanted, "{command:?} leaves {left} of {wanted}");
    }

    /// Asserts that no serving replica leaves a draining node if more than the allowed number would then be unavailable.
    fn check_drain(&self, command: &Command) {
        let Command::Place { changes, .. } = command else { return };
        let mut leaving: BTreeMap<&ServiceName, usize> = BTreeMap::new();
        for Change { replica, kind, .. } in changes {
            let (ChangeKind::Move { from, .. } | ChangeKind::Remove { from }) = kind else { continue };
            let declared = self.state.spec.as_ref().and_then(|spec| spec.services.get(&replica.service));
            let bound = declared.is_none_or(|service| service.daemon);
            // A replica of a service that had none for a moment ends for that reason, not because of the drain.
            let is_needed =
                |service: &Service| self.state.services[&replica.service].has(replica.index, service.replicas);
            if !declared.is_some_and(is_needed) {
                continue;
            }
            let record = &self.state.nodes[from];
            let is_drained = record.draining && !record.forced && !record.lost && self.state.declares(from.as_str());
            if is_drained && !bound && self.serves(replica) {
                *leaving.entry(&replica.service).or_default() += 1;
            }
        }
        for (service, leaving) in leaving {
            let declared = &self.state.spec.as_ref().unwrap().services[service];
            let max_unavailable = declared.update.max_unavailable;
            let serving = match declared.unit.active {
                Some(_) => self.healthy(service.as_str()),
                None => endpoints(&self.state, &self.seen, service).endpoints.len(),
            };
            let wanted = declared.replicas as usize;
            assert!(
                serving > wanted || leaving == wanted || serving - leaving + max_unavailable as usize >= wanted,
                "{command:?} leaves {} of {wanted}",
                serving - leaving
            );
        }
    }

    fn serves(&self, replica: &ReplicaId) -> bool {
        let serving = endpoints(&self.state, &self.seen, &replica.service).endpoints;
        serving.iter().any(|endpoint| endpoint.index == replica.index)
    }

    /// Asserts that the overview, which is maintained incrementally, agrees with the status.
    fn check_overview(&mut self) {
        self.overview.begin(Arc::new(self.state.clone()));
        while !self.overview.advance(&self.seen) {}
        let status = self.status();
        assert_eq!(self.overview.nodes(), status.nodes);
        assert_eq!(self.overview.conditions(&self.seen), status.conditions);
        assert_eq!(self.overview.services().len(), status.services.len());
        let mut counts: BTreeMap<&Name, BTreeMap<ReplicaState, u32>> = BTreeMap::new();
        for (short, full) in self.overview.services().zip(&status.services) {
            assert_eq!(short.status, ServiceStatus { replicas: Vec::new(), size: None, ..full.clone() });
            assert_eq!(short.restarts, full.replicas.iter().map(|replica| replica.restarts).sum::<u32>());
            let mut unhealthy = full.replicas.iter().filter(|replica| replica.state != ReplicaState::Healthy);
            assert_eq!(short.problem, unhealthy.find_map(|replica| replica.message.clone()));
            for (node, replica) in full.replicas.iter().filter_map(|replica| Some((replica.node.as_ref()?, replica))) {
                *counts.entry(node).or_default().entry(replica.state).or_default() += 1;
            }
        }
        for node in &status.nodes {
            assert_eq!(self.overview.replica_counts(&node.name), counts.remove(&node.name).unwrap_or_default());
        }
    }

    /// Asserts that no singleton and no job runs twice at once.
    fn check_singletons(&self) {
        let mut running: BTreeMap<&ReplicaId, &Name> = BTreeMap::new();
        let mut jobs: BTreeMap<&ServiceName, &ReplicaId> = BTreeMap::new();
        for (node, agent) in &self.agents {
            for (replica, _) in agent.node.processes.iter().filter(|(_, process)| process.runs_once()) {
                if let Some(other) = jobs.insert(&replica.service, replica) {
                    panic!("{replica} and {other} run at once: {:#?}", self.summary());
                }
            }
            for (replica, _) in agent.node.processes.iter().filter(|(_, process)| process.holds_lease(self.now)) {
                if let Some(other) = running.insert(replica, node) {
                    panic!("{replica} runs on {other} and on {node}: {:#?}", self.summary());
                }
            }
        }
    }

    /// Returns how often the leader has computed the placement.
    pub(crate) fn decisions(&self) -> u64 {
        self.reconciler.decisions()
    }

    /// Returns how many replicas of a service are really healthy, wherever they run.
    pub(crate) fn healthy(&self, service: &str) -> usize {
        let processes = self.agents.values().flat_map(|agent| &agent.node.processes);
        processes.filter(|(replica, process)| replica.service == *service && process.is_healthy()).count()
    }

    /// Resets the counts of the fewest and the most replicas of "web".
    pub(crate) fn reset_counts(&mut self) {
        self.fewest = usize::MAX;
        self.fewest_known = usize::MAX;
        self.most_placed = 0;
    }

    /// Returns how many replicas of "web" discovery knows.
    pub(crate) fn known(&self) -> usize {
        endpoints(&self.state, &self.seen, &name("web")).endpoints.len()
    }

    /// Returns how many replicas of "web" are placed.
    pub(crate) fn placed(&self) -> usize {
        self.state.placed.placement().service("web").count()
    }

    /// Returns the revisions of the replicas of "web" that discovery knows.
    pub(crate) fn known_revisions(&self) -> BTreeSet<Revision> {
        let known = endpoints(&self.state, &self.seen, &name("web")).endpoints;
        let assignment = |index| self.state.placed.get(&ReplicaId::new(name("web"), index));
        known.iter().filter_map(|endpoint| Some(assignment(endpoint.index)?.revision)).collect()
    }

    /// Applies an operator's action to the rollout of "web".
    pub(crate) fn rollout_action(&mut self, action: RolloutAction) -> Applied {
        self.propose(Command::RolloutAction { at: self.time(), service: name("web"), action })
    }

    pub(crate) fn phase(&self) -> RolloutPhase {
        self.state.services["web"].rollout.phase
    }

    pub(crate) fn rollout(&self) -> RolloutState {
        self.state.services["web"].rollout.state
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.rollout() == RolloutState::RolledBack
    }

    /// Returns the revisions of the placed replicas of "web".
    pub(crate) fn revisions(&self) -> BTreeSet<Revision> {
        self.state.placed.placement().service("web").map(|(_, assignment)| assignment.revision).collect()
    }

    pub(crate) fn node_of(&self, replica: &str) -> Option<Name> {
        let replica: ReplicaId = replica.parse().unwrap();
        self.state.placed.get(&replica).map(|assignment| assignment.node.clone())
    }

    /// Returns the indexes that a service should have. For a daemon, these are its replicas on nodes that are not lost;
    /// `None` unless every ready node has one and every draining node has none.
    fn wanted(&self, service: &ServiceName) -> Option<Vec<ReplicaIndex>> {
        let spec = self.state.spec.as_ref()?;
        let declared = &spec.services[service];
        if !declared.daemon {
            return Some(self.state.services[service].own(declared.replicas));
        }
        let placed = || self.state.placed.placement().service(service.as_str());
        let as_it_should = self.state.nodes.iter().all(|(node, record)| {
            let here = placed().filter(|(_, assignment)| assignment.node == *node).count();
            match spec.fleet_node(node.as_str()) {
                Some(_) if record.removed || record.draining => here == 0,
                Some(_) if record.lost || record.cordoned => here <= 1,
                Some(_) => here == 1,
                None => here == 0,
            }
        });
        let there = |(index, assignment): (ReplicaIndex, &Assignment)| {
            (!self.state.nodes[&assignment.node].lost).then_some(index)
        };
        as_it_should.then(|| placed().filter_map(there).collect())
    }

    /// Returns true if every declared replica is healthy where it is placed and has its service's target revision,
    /// nothing else runs, and no rollout is in progress.
    pub(crate) fn is_settled(&self) -> bool {
        let Some(spec) = &self.state.spec else { return false };
        let done = self.state.services.values().all(|record| !record.rollout.is_in_progress());
        let mut wanted: BTreeMap<ReplicaId, Revision> = BTreeMap::new();
        for service in spec.services.keys() {
            let target = self.state.services[service].target;
            let Some(indexes) = self.wanted(service) else { return false };
            wanted.extend(
                indexes
                    .into_iter()
                    .map(|index| (ReplicaId::new(service.clone(), ReplicaIndex::new(index.get())), target)),
            );
        }
        let mut running = 0;
        let as_wanted = self.agents.iter().all(|(node, agent)| {
            running += agent.node.processes.len();
            agent.node.processes.iter().all(|(replica, process)| {
                let placed = self.state.placed.get(replica).is_some_and(|assignment| assignment.node == *node);
                let declared = spec.fleet_node(node.as_str()).is_some();
                placed && declared && process.is_healthy() && wanted.get(replica) == Some(&process.incarnation.revision)
            })
        });
        done && as_wanted && running == wanted.len()
    }

    pub(crate) fn status(&self) -> Status {
        status(&self.state, &self.seen, Group { api: String::new(), leader: None, servers: Vec::new() })
    }

    /// Returns the text to show when a test fails.
    pub(crate) fn summary(&self) -> Vec<String> {
        let status = self.status();
        let services = status.services.iter().map(|service| {
            let rollout = service.rollout.as_ref().unwrap();
            format!("{} {:?} {} {:?}", service.name, rollout.state, rollout.message, service.replicas)
        });
        let events = self.state.events.iter().rev().take(20);
        let events = events.map(|event| format!("{} {}: {}", event.at.millis(), event.subject(), event.message()));
        services.chain(events).collect()
    }

    pub(crate) fn messages(&self) -> Vec<String> {
        self.state.events.iter().map(|event| format!("{}: {}", event.subject(), event.message())).collect()
    }
}
