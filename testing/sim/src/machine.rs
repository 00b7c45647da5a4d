use std::collections::{BTreeMap, BTreeSet};

use icefield_node_model::{Blocker, Durations, Node};
use icefield_placement::ReplicaId;
use icefield_plan::{Generation, GenerationNumber, PlannedReplica};
use icefield_spec::{SecretVersion, Unit};

use crate::system::{Power, System};
use crate::volumes::Disk;

/// A simulated machine: its processes, its system, and the things on its disk and in its memory.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) is_off: bool,
    pub(crate) agent: AgentState,
    /// The number of times that its agent was started.
    pub(crate) starts: u64,
    /// The newest generation that it has applied. It survives on the machine's disk.
    pub(crate) generation: Option<Generation>,
    pub(crate) node: Node,
    /// The volumes on its disk.
    pub(crate) disk: Disk,
    pub(crate) system: System,
    pub(crate) contact: Contact,
    /// The values of the secrets that it was given, by version number. They are only in memory.
    pub(crate) secrets: BTreeMap<SecretVersion, String>,
    /// The replicas that were running when the machine last restarted for its system.
    pub(crate) restarted: Option<Vec<ReplicaId>>,
}

/// The state of an agent, which may exit while its machine keeps running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AgentState {
    Running,
    /// It exits after announcing this in its next heartbeat.
    Ending,
    Ended,
}

/// The span in which one server has acknowledged all heartbeats, in milliseconds since the start of the run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Contact {
    pub(crate) server: usize,
    pub(crate) since: u64,
    pub(crate) until: u64,
}

impl Machine {
    /// Creates a machine without work. If it is not honest, its agent reports success before the system has changed.
    pub(crate) fn new(honest: bool) -> Self {
        Self {
            is_off: false,
            agent: AgentState::Running,
            starts: 0,
            generation: None,
            node: Node::new(Durations { warm_up: 200, job: 600 }),
            disk: Disk::default(),
            system: System::new(honest),
            contact: Contact::default(),
            secrets: BTreeMap::new(),
            restarted: None,
        }
    }

    /// Returns the number of the newest generation that it has applied.
    pub(crate) fn number(&self) -> GenerationNumber {
        self.generation.as_ref().map_or(GenerationNumber::NONE, |generation| generation.number)
    }

    pub(crate) fn is_up(&self) -> bool {
        !self.is_off && !self.system.is_restarting()
    }

    /// Stops all processes that do not survive a power cut, and forgets everything that is only in memory.
    pub(crate) fn stop(&mut self, now: u64) {
        self.node.lose_power(now);
        self.secrets.clear();
        self.disk.lose_power();
    }

    /// Starts the machine's processes again.
    pub(crate) fn start(&mut self, now: u64) {
        self.starts += 1;
        self.node.restart_agent(now);
        if self.is_up() {
            self.reconcile(now);
        }
    }

    /// Advances the machine's system to the current time.
    pub(crate) fn pass_system(&mut self, now: u64) {
        let healthy = self.node.processes.iter().filter(|(_, process)| process.is_healthy());
        let healthy: BTreeSet<ReplicaId> = healthy.map(|(replica, _)| replica.clone()).collect();
        match self.system.pass(self.generation.as_ref(), &healthy, self.contact.until, now) {
            Power::Stays => {}
            Power::GoesDown => {
                let running = self.node.processes.iter().filter(|(_, process)| process.is_running());
                self.restarted = Some(running.map(|(replica, _)| replica.clone()).collect());
                self.stop(now);
            }
            Power::ComesBack => self.start(now),
        }
    }

    /// True if its generation names secrets that it does not have.
    pub(crate) fn lacks_secrets(&self) -> bool {
        let units = self.generation.iter().flat_map(|generation| generation.config.units.values());
        let mut named = units.flat_map(|planned| planned.unit.secrets.values());
        named.any(|number| !self.secrets.contains_key(number))
    }

    /// Lets the agent's core decide about the processes. A replica whose secrets are missing has to wait.
    pub(crate) fn reconcile(&mut self, now: u64) {
        let Some(Generation { config: plan, .. }) = &self.generation else { return };
        let secrets = |unit: &Unit| -> Option<BTreeMap<_, _>> {
            unit.secrets.values().map(|number| Some((*number, self.secrets.get(number)?.clone()))).collect()
        };
        let blocker = |replica: &ReplicaId, _: &PlannedReplica, unit: &Unit| {
            if plan.sends.values().any(|send| send.cutover && send.owner.replica().as_ref() == Some(replica)) {
                return Some(Blocker::Held("its volumes move"));
            }
            secrets(unit).is_none().then_some(Blocker::Waiting("its secrets"))
        };
        for replica in self.node.reconcile(blocker, now) {
            if let (Some(process), Some(planned)) = (self.node.processes.get_mut(&replica), plan.unit(&replica)) {
                process.secrets = secrets(&planned.unit).unwrap_or_default();
            }
        }
    }
}

impl Contact {
    /// The longest time between two responses that still counts as uninterrupted, in milliseconds.
    const GAP: u64 = 700;

    /// Records that `server` has responded at `now`.
    pub(crate) fn extend(&mut self, server: usize, now: u64) {
        if self.server != server || now.saturating_sub(self.until) > Self::GAP {
            self.since = now;
        }
        self.server = server;
        self.until = now;
    }
}
