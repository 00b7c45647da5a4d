use std::collections::{BTreeMap, BTreeSet};

use icefield_placement::ReplicaId;
use icefield_plan::{Generation, GenerationNumber, PlannedReplica};
use icefield_spec::SecretVersion;
use tokio::time::Instant;

use crate::declare;
use crate::process::Process;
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
    pub(crate) processes: BTreeMap<ReplicaId, Process>,
    /// The volumes on its disk.
    pub(crate) disk: Disk,
    /// The expiry of the singleton lease.
    pub(crate) fence: Option<Instant>,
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
            processes: BTreeMap::new(),
            disk: Disk::default(),
            fence: None,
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
        self.processes.retain(|_, process| process.outlives_power(now));
        self.secrets.clear();
        self.disk.lose_power();
    }

    /// Starts the machine's processes again.
    pub(crate) fn start(&mut self, now: u64) {
        self.starts += 1;
        self.fence = None;
        if self.is_up() {
            self.apply_generation(now);
        }
    }

    /// Advances the machine's system to the current time.
    pub(crate) fn pass_system(&mut self, now: u64) {
        let healthy = self.processes.iter().filter(|(_, process)| process.is_healthy());
        let healthy: BTreeSet<ReplicaId> = healthy.map(|(replica, _)| replica.clone()).collect();
        match self.system.pass(self.generation.as_ref(), &healthy, self.contact.until, now) {
            Power::Stays => {}
            Power::GoesDown => {
                let running = self.processes.iter().filter(|(_, process)| process.is_there());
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

    /// Applies its generation: starts new replicas, stops removed ones, and replaces those with another revision. A
    /// replica whose secrets are missing has to wait.
    pub(crate) fn apply_generation(&mut self, now: u64) {
        let Some(Generation { config: plan, .. }) = &self.generation else { return };
        let is_sent = |replica: &ReplicaId| {
            plan.sends.values().any(|send| send.cutover && send.owner.replica().as_ref() == Some(replica))
        };
        self.processes.retain(|replica, process| {
            let is_of =
                |planned: &PlannedReplica| (planned.revision, planned.restart) == (process.revision, process.restart);
            plan.replicas.get(replica).is_some_and(is_of) && !is_sent(replica)
        });
        let may_fenced = self.fence.is_some_and(|fence| Instant::now() < fence);
        for (replica, PlannedReplica { restart, .. }) in &plan.replicas {
            let Some(planned) = plan.unit(replica) else { continue };
            if (planned.unit.once && !may_fenced) || is_sent(replica) {
                continue;
            }
            let own = planned.unit.secrets.values().map(|number| Some((*number, self.secrets.get(number)?.clone())));
            let Some(secrets) = own.collect::<Option<BTreeMap<_, _>>>() else { continue };
            let is_singleton = planned.unit.once || declare::is_singleton(&replica.service);
            let start = || Process::start(&planned.unit, secrets, is_singleton, *restart, now);
            self.processes.entry(replica.clone()).or_insert_with(start);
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
