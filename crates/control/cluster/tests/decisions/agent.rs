//! A model of an agent, which applies its node's generation and reports on it.

use std::collections::BTreeMap;

use icefield_api::{
    Alive, BackupReport, BackupTaskState, Capacity, Heartbeat, StoredVolume, VolumeFault, VolumeInventory,
    VolumeMetadata, VolumeOwner,
};
use icefield_node_model::{Blocker, Durations, Node};
use icefield_placement::ReplicaId;
use icefield_plan::{BackupTaskId, Generation, GenerationNumber, PlannedReplica, VolumeId};
use icefield_spec::{Bytes, Cpu, Millis, Timestamp};

use crate::restic::Restic;
use crate::system::System;

#[derive(Debug)]
pub(crate) struct Agent {
    /// False for a node without power, which has no processes and sends nothing.
    pub(crate) powered: bool,
    /// False for a partitioned node: it keeps running, but cannot send or receive.
    pub(crate) connected: bool,
    /// The time until which the agent is suspended, while its node runs on.
    pub(crate) paused: u64,
    /// The delay of its messages, in milliseconds.
    pub(crate) delay: u64,
    /// The number of the generation that it has applied.
    pub(crate) number: GenerationNumber,
    /// The newest generation that it has received.
    newest: Option<Generation>,
    pub(crate) node: Node,
    /// The volumes that it copies from other nodes.
    pub(crate) copies: Vec<icefield_api::VolumeCopy>,
    /// The state of its WAL archivers.
    pub(crate) archives: Vec<icefield_api::WalReport>,
    /// The standbys that it keeps.
    pub(crate) standbys: Vec<icefield_api::StandbyReport>,
    /// True while its machine is about to shut down.
    pub(crate) departing: bool,
    /// The volumes on its disk.
    pub(crate) disk: BTreeMap<VolumeId, StoredVolume>,
    tasks: BTreeMap<BackupTaskId, BackupTaskState>,
    /// The node's system, if its agent activates any.
    pub(crate) system: Option<System>,
    /// The replicas that it reports as OOM-killed.
    pub(crate) killed: Vec<(ReplicaId, Bytes)>,
    /// The measurement of its clock.
    pub(crate) clock: Option<icefield_api::ClockReport>,
    /// The replicas that it does not start yet, because it unpacks their images.
    pub(crate) preparing: Vec<ReplicaId>,
    pub(crate) drivers: Vec<&'static str>,
    /// The results of its driver checks.
    pub(crate) info: icefield_api::NodeInfo,
    /// The number of its starts.
    pub(crate) started: u64,
    /// The reason why it cannot read new generations, if it is too old for them.
    pub(crate) unreadable_config: Option<icefield_api::Line>,
    /// The time of its last message.
    spoke: u64,
    /// The message in flight, and the time when it was sent.
    message: Option<(u64, Said)>,
    /// The last full report; `known` is true if the leader has it.
    reported: Option<Heartbeat>,
    known: bool,
    reports: u64,
    /// The time of the last pass.
    now: u64,
}

/// A message of an agent.
#[derive(Debug, Clone)]
pub(crate) enum Said {
    All(Box<Heartbeat>),
    Alive(Alive),
}

impl Agent {
    pub(crate) fn new() -> Self {
        Self {
            powered: true,
            connected: true,
            paused: 0,
            delay: 0,
            number: GenerationNumber::NONE,
            newest: None,
            node: Node::new(Durations { warm_up: 300, job: 1_000 }),
            copies: Vec::new(),
            archives: Vec::new(),
            standbys: Vec::new(),
            departing: false,
            disk: BTreeMap::new(),
            tasks: BTreeMap::new(),
            system: None,
            killed: Vec::new(),
            clock: None,
            preparing: Vec::new(),
            drivers: vec!["exec", "container"],
            info: Default::default(),
            started: 0,
            unreadable_config: None,
            spoke: 0,
            message: None,
            reported: None,
            known: false,
            reports: 0,
            now: 0,
        }
    }

    /// Cuts the node's power: all processes end.
    pub(crate) fn lose_power(&mut self) {
        self.powered = false;
        self.node.lose_power(self.now);
        self.restart();
    }

    /// Restarts the agent. Its processes run on.
    pub(crate) fn restart(&mut self) {
        self.started += 1;
        self.message = None;
        self.reported = None;
        self.known = false;
        self.node.restart_agent(self.now);
    }

    /// Advances the node to `now`: processes continue, and their supervisors kill singletons whose time is over.
    pub(crate) fn pass(&mut self, now: u64) {
        let running = self.system.as_ref().and_then(|system| system.report.running.as_ref());
        let is_broken = running.is_some_and(|system| system.as_str().contains("broken"));
        self.now = now;
        self.node.pass(now);
        for process in self.node.processes.values_mut() {
            if is_broken && process.is_healthy() {
                process.crash(now);
            }
        }
        if now >= self.paused {
            self.reconcile(now);
            if let (Some(system), Some(newest)) = (&mut self.system, &self.newest) {
                system.pass(newest.config.nixos.as_ref(), newest.number, now);
            }
        }
    }

    /// Runs the backup tasks of its newest generation, each once.
    pub(crate) fn run_tasks(&mut self, restic: &mut Restic, now: u64) {
        let Some(planned) = self.newest.as_ref().map(|newest| &newest.config.backups.tasks) else { return };
        self.tasks.retain(|id, state| planned.contains_key(id) && !matches!(state, BackupTaskState::Running(_)));
        for (id, task) in planned {
            self.tasks.entry(*id).or_insert_with(|| restic.run(task, &mut self.disk, now));
        }
    }

    /// Sends a message every `every` milliseconds. Returns the message that arrives now, with the time when it was sent.
    pub(crate) fn send_heartbeat(&mut self, every: u64, now: u64) -> Option<(u64, Said)> {
        if !self.connected {
            self.message = None;
            return None;
        }
        if now >= self.paused && self.message.is_none() && now - self.spoke >= every {
            self.spoke = now;
            self.message = Some((now, self.say(now)));
        }
        self.message.take_if(|(sent, _)| now >= *sent + self.delay)
    }

    fn say(&mut self, now: u64) -> Said {
        let heartbeat = self.heartbeat(now);
        let same = self.reported.as_ref().is_some_and(|reported| is_same(reported, &heartbeat));
        if same && self.known {
            return Said::Alive(Alive::new(Timestamp::from_millis(self.started), self.reports));
        }
        self.reports += u64::from(!same);
        let heartbeat = Heartbeat { number: self.reports, ..heartbeat };
        self.reported = Some(heartbeat.clone());
        Said::All(Box::new(heartbeat))
    }

    /// Receives the response to the message that was sent at `sent`.
    pub(crate) fn receive_response(
        &mut self,
        sent: u64,
        known: bool,
        fence: Option<Millis>,
        mut newest: Option<Generation>,
        now: u64,
    ) {
        self.known = known;
        if let Some(fence) = fence {
            self.node.extend_lease(sent + fence.get(), now);
        }
        if let Some(offered) = newest.as_mut().filter(|offered| offered.config.recovering) {
            offered.config.keep_stateful_replicas(self.newest.as_ref().map(|own| &own.config));
        }
        self.newest = newest;
        if now >= self.paused {
            self.reconcile(now);
        }
    }

    /// Applies its newest generation: prepares volumes, and lets the agent's core decide about processes.
    fn reconcile(&mut self, now: u64) {
        if let Some(Generation { number, config, .. }) = &self.newest {
            assert!(*number >= self.number, "an agent refuses an older generation");
            if std::mem::replace(&mut self.number, *number) != *number {
                self.node.set_config(config.clone());
            }
            self.disk.retain(|id, stored| config.removals.get(id).is_none_or(|epoch| stored.epoch() > Some(*epoch)));
            for (replica, PlannedReplica { revision, volumes, .. }) in &config.replicas {
                let unit = &config.units[revision].unit;
                for (key, planned) in volumes {
                    let (owner, key) = VolumeOwner::of(replica, unit.once).resolve(unit, key);
                    if let Some(metadata) = VolumeMetadata::update(planned, &owner, &key, self.disk.get(&planned.id)) {
                        self.disk.insert(planned.id, StoredVolume { metadata: Some(metadata), mounted: false });
                    }
                }
            }
        }
        let blocker =
            |replica: &ReplicaId, PlannedReplica { volumes, .. }: &PlannedReplica, unit: &icefield_spec::Unit| {
                let is_ready = |key| {
                    let planned = volumes.get(key).filter(|planned| planned.preparation.is_none());
                    planned.is_some_and(|planned| VolumeFault::of(planned, self.disk.get(&planned.id)).is_none())
                };
                if self.preparing.contains(replica) {
                    return Some(Blocker::Waiting("its image"));
                }
                (!unit.local_volumes().all(is_ready)).then_some(Blocker::Waiting("its volumes"))
            };
        self.node.reconcile(blocker, now);
    }

    fn heartbeat(&mut self, now: u64) -> Heartbeat {
        let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(8 << 30), ports: None };
        Heartbeat {
            number: 0,
            api: "https://10.0.0.1:1".parse().ok(),
            drivers: self.drivers.iter().map(|driver| driver.parse().expect("a name")).collect(),
            info: self.info.clone(),
            unreadable_config: self.unreadable_config.clone(),
            preparing: self.preparing.clone(),
            killed: self.killed.clone(),
            copies: self.copies.clone(),
            archives: self.archives.clone(),
            standbys: self.standbys.iter().map(|report| report.clone().at(Timestamp::from_millis(now))).collect(),
            departing: self.departing,
            inventory: Some(VolumeInventory::new(self.disk.clone(), self.newest.as_ref().map(|newest| &newest.config))),
            backups: self
                .tasks
                .iter()
                .map(|(task, state)| BackupReport { task: *task, state: state.clone() })
                .collect(),
            clock: self.clock.clone(),
            generation: self.number,
            replicas: self.node.reports(now),
            system: self.system.as_ref().map(|system| system.report.clone()),
            ..Heartbeat::new(Timestamp::from_millis(self.started), "10.0.0.1".parse().expect("an address"), capacity)
        }
    }
}

/// Returns true if two reports differ only in their times.
fn is_same(one: &Heartbeat, other: &Heartbeat) -> bool {
    let timeless = |heartbeat: &Heartbeat| {
        let mut heartbeat = Heartbeat { number: 0, ..heartbeat.clone() };
        for report in &mut heartbeat.replicas {
            report.since = Millis::default();
        }
        heartbeat.standbys.iter_mut().for_each(|report| report.age = Millis::default());
        heartbeat
    };
    timeless(one) == timeless(other)
}
