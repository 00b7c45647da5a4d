//! A run about data alone: a database meets restores of old backups, errors in the file, moves and missing disks.
//!
//! The state and the leader's decisions are real. There is no Raft, because a restore replaces it. The operator is careless with
//! the file, but never gives data up, and resolves conflicts by the commands that `status` suggests.

pub mod stores;
pub mod volume_backups;

use std::collections::BTreeMap;

use icefield_api::{
    Capacity, Heartbeat, NodeAction, OrphanReason, ReplicaReport, ReplicaState, VolumeChoice, VolumeOwner,
    VolumeRemoval,
};
use icefield_cluster::observe::{Observations, registration};
use icefield_cluster::reconcile::{Config, Reconciler};
use icefield_cluster::state::{MoveAbort, VolumeStep};
use icefield_cluster::{Applied, Command, State};
use icefield_plan::{Generation, ReplicaId};
use icefield_spec::{Bytes, Cpu, Machine, Millis, Name, Node, Run, Spec, Timestamp, Unit, Volume};

use crate::declare::{name, node_name, service};
use crate::rng::Rng;
use crate::volumes::{Disk, SharedVolumes};

const NODES: usize = 3;
const FAULTS: usize = 40;
/// The time between two heartbeats, in milliseconds.
const STEP: u64 = 250;

/// Runs one seed, and returns the faults that took effect.
///
/// # Errors
/// A replica has run without some of its writes, or does not run again once all faults are over. The text ends with the faults.
pub fn run(seed: u64) -> Result<Vec<&'static str>, String> {
    let mut fleet = RestoreRun::new(Rng::new(seed, "restores"));
    let Err(error) = fleet.run_faults() else { return Ok(fleet.faults) };
    let volumes = fleet.state.volumes.iter().map(|(owner, record)| format!("{owner}: {record:?}\n"));
    Err(format!("seed {seed}: {error}\n{}{}", volumes.collect::<String>(), fleet.history()))
}

#[derive(Default)]
struct Host {
    disk: Disk,
    /// The real disk, while an empty directory is in its place.
    unmounted: Option<Disk>,
    generation: Option<Generation>,
    is_off: bool,
    /// True while its replicas run on, and it has no contact with the servers.
    is_cut_off: bool,
    /// The replicas that have a process, in a run that models them; otherwise all that can run are healthy.
    roles: Option<BTreeMap<ReplicaId, Role>>,
}

/// The state that an agent reports for a process.
#[derive(Debug, Clone, Copy)]
struct Role {
    state: ReplicaState,
    /// The time at which it got this state.
    since: u64,
    active: Option<bool>,
}

struct RestoreRun {
    rng: Rng,
    now: u64,
    state: State,
    seen: Observations,
    reconciler: Reconciler,
    backups: Vec<State>,
    hosts: BTreeMap<Name, Host>,
    shared: SharedVolumes,
    faults: Vec<&'static str>,
}

impl RestoreRun {
    fn new(rng: Rng) -> Self {
        let now = 1_800_000_000_000;
        Self {
            rng,
            now,
            state: State::default(),
            seen: Observations::new(Timestamp::from_millis(now)),
            reconciler: Reconciler::new(),
            backups: Vec::new(),
            hosts: (0..NODES).map(|number| (node_name(number), Host::default())).collect(),
            shared: SharedVolumes::default(),
            faults: Vec::new(),
        }
    }

    fn run_faults(&mut self) -> Result<(), String> {
        self.apply(Spec { services: BTreeMap::new(), ..spec("v1", "data", 2) });
        self.pass(4)?;
        self.backups.push(self.state.clone());
        self.apply(spec("v1", "data", 2));
        for _ in 0..FAULTS {
            if self.rng.chance(150) {
                self.repair()?;
            }
            let fault = self.fault();
            self.faults.extend(fault);
            let steps = self.rng.within(0..12);
            self.pass(steps)?;
        }
        // The volumes may have been created under the misspelled key.
        for key in ["data", "date"].repeat(10) {
            self.apply(spec("v1", key, 2));
            self.pass(20)?;
            self.repair()?;
            for node in (0..NODES).map(node_name) {
                self.propose(Command::Node { at: self.time(), node, action: NodeAction::Uncordon });
            }
            let running: usize = self.hosts.values().map(|host| host.running().count()).sum();
            if running == 2 && self.state.recovery.is_none() {
                return self.pass(20);
            }
        }
        // Only somebody who looks at the data can choose between unknown volumes, or those with different keys.
        let is_undecidable = |owner| {
            let copies = self.state.volumes.of(owner);
            copies.iter().filter(|copy| copy.is_unrecorded()).count() > 1
                || copies.iter().any(|copy| copy.key == *"date")
        };
        if self.state.volume_problems().any(|problem| problem.is_conflict() && is_undecidable(problem.owner)) {
            return Ok(());
        }
        Err("the database does not run again".into())
    }

    /// Causes a random fault, and returns its name if it was not rejected.
    fn fault(&mut self) -> Option<&'static str> {
        let at = self.time();
        let node = node_name(self.rng.below(NODES));
        let version = ["v1", "v2"][self.rng.below(2)];
        let host = self.hosts.get_mut(&node).expect("a node");
        match self.rng.below(17) {
            0 => self.apply(spec(version, "date", 2)).then_some("misspelled key"),
            1 => self.apply(spec(version, "data", 1)).then_some("scaled down"),
            2 => {
                self.apply(Spec { services: BTreeMap::new(), ..spec(version, "data", 2) }).then_some("service dropped")
            }
            3 => {
                let mut spec = spec(version, "data", 2);
                spec.nodes.remove(&node);
                self.apply(spec).then_some("node dropped")
            }
            4..7 => self.apply(spec(version, "data", 2)).then_some("file applied"),
            7..10 => self.step(VolumeStep::Move { owner: owner(), node }).then_some("move"),
            10 => {
                let (replica, running) = self.state.moves.first_key_value()?;
                let step = VolumeStep::AbortMove {
                    replica: replica.clone(),
                    number: running.number,
                    reason: MoveAbort::Cancelled,
                };
                self.step(step).then_some("move cancelled")
            }
            11 => self.propose(Command::Node { at, node, action: NodeAction::Drain }).then_some("drain"),
            12 => {
                host.is_off = true;
                host.disk.lose_power();
                Some("power cut")
            }
            13 => {
                host.is_cut_off = true;
                Some("partition")
            }
            14 if host.unmounted.is_none() && self.state.recovery.is_none() => {
                host.unmounted = Some(std::mem::take(&mut host.disk));
                Some("disk missing")
            }
            15 => {
                self.backups.push(self.state.clone());
                Some("backup")
            }
            _ => {
                self.restore();
                Some("restore")
            }
        }
    }

    fn restore(&mut self) {
        // No guarantee covers data that neither the backup nor a node knows of.
        self.hosts.values_mut().for_each(Host::mount);
        // The generations of a restored cluster follow from the time, which must pass those of the last restore.
        self.now += 24 * 3_600_000;
        self.state = self.backups[self.rng.below(self.backups.len())].clone();
        self.state.reset_after_restore("s1", self.time());
        self.seen = Observations::new(self.time());
        self.reconciler = Reconciler::new();
        self.shared.deletions.clear();
    }

    /// Ends the faults of all machines, and resolves what they then report.
    fn repair(&mut self) -> Result<(), String> {
        for host in self.hosts.values_mut() {
            host.is_off = false;
            host.is_cut_off = false;
            host.mount();
        }
        self.pass(3)?;
        self.resolve();
        Ok(())
    }

    /// Follows the hints of `status`, and deletes outdated copies.
    fn resolve(&mut self) {
        let hints = self.state.volume_problems().map(|problem| (problem.owner.clone(), problem.to_string()));
        for (owner, hint) in hints.collect::<Vec<_>>() {
            let suggested =
                self.hosts.keys().find(|node| hint.contains(&format!("`icefield volume use {owner} {node}")));
            if let Some(node) = suggested.cloned() {
                let allow_outdated = hint.contains("--allow-outdated");
                self.step(VolumeStep::Use(VolumeChoice { owner, node, id: None, allow_outdated }));
            }
        }
        self.step(VolumeStep::Resume { unplanned: Vec::new() });
        for (owner, copy) in self.state.volumes.clone().iter() {
            let removal = VolumeRemoval { owner: owner.clone(), node: copy.node.clone(), id: Some(copy.id) };
            if copy.orphan_reason() == Some(OrphanReason::Outdated) && self.step(VolumeStep::Remove(removal)) {
                self.shared.deletions.insert((copy.node.clone(), copy.id, copy.epoch));
            }
        }
    }

    fn pass(&mut self, steps: u64) -> Result<(), String> {
        for _ in 0..steps {
            self.now += STEP;
            let mut commands = Vec::new();
            let at = self.time();
            for (node, host) in self.hosts.iter_mut().filter(|(_, host)| !host.is_off) {
                host.work(&mut self.shared, self.now)?;
                if !host.is_cut_off {
                    let heartbeat = host.heartbeat(self.now);
                    commands.extend(registration(&self.state, node, &heartbeat, at));
                    self.seen.heartbeat(node, heartbeat, at);
                    host.receive(self.state.offered_config(node));
                }
            }
            // The leader's loop repeats until nothing is left to do.
            for _ in 0..20 {
                commands.extend(self.reconciler.reconcile(&self.state, &mut self.seen, &Config::default(), at));
                if commands.is_empty() {
                    break;
                }
                for command in std::mem::take(&mut commands) {
                    self.propose(command);
                }
            }
        }
        Ok(())
    }

    /// Returns the cluster's events, and the faults.
    fn history(&self) -> String {
        let events = self.state.events.iter().map(|event| format!("{}: {}\n", event.subject(), event.message()));
        format!("{}{:?}", events.collect::<String>(), self.faults)
    }

    fn apply(&mut self, spec: Spec) -> bool {
        self.propose(Command::Apply { at: self.time(), spec: Box::new(spec), expect: None })
    }

    fn step(&mut self, step: VolumeStep) -> bool {
        self.propose(Command::Volume { at: self.time(), step })
    }

    fn propose(&mut self, command: Command) -> bool {
        !matches!(self.state.apply(self.state.version.next(), command), Applied::Rejected(_))
    }

    const fn time(&self) -> Timestamp {
        Timestamp::from_millis(self.now)
    }
}

impl Host {
    fn running(&self) -> impl Iterator<Item = &ReplicaId> {
        let plans = self.generation.iter().map(|generation| &generation.config);
        plans.flat_map(|plan| plan.replicas.keys().filter(|replica| self.disk.is_ready(plan, replica)))
    }

    fn mount(&mut self) {
        if let Some(disk) = self.unmounted.take() {
            self.disk = disk;
        }
    }

    fn work(&mut self, shared: &mut SharedVolumes, now: u64) -> Result<(), String> {
        let Some(Generation { config: plan, .. }) = &self.generation else { return Ok(()) };
        if self.unmounted.is_none() {
            self.disk.sync(plan, shared, now);
            self.disk.run_backup_tasks(plan, &mut shared.repositories, now);
        }
        // A run that models processes also models their data.
        self.disk.write(plan, plan.replicas.keys().filter(|_| self.roles.is_none()).cloned(), shared, 0)
    }

    fn receive(&mut self, offered: Option<Generation>) {
        let is_newer = |offered: &Generation| self.generation.as_ref().is_none_or(|own| own.number < offered.number);
        let Some(mut offered) = offered.filter(is_newer) else { return };
        if offered.config.recovering {
            offered.config.keep_stateful_replicas(self.generation.as_ref().map(|own| &own.config));
        }
        self.generation = Some(offered);
    }

    fn heartbeat(&self, now: u64) -> Heartbeat {
        let plan = self.generation.as_ref().map(|generation| &generation.config);
        let report = |replica: &ReplicaId| {
            let planned = &plan?.replicas[replica];
            let Role { state, since, active } = match &self.roles {
                Some(roles) => *roles.get(replica)?,
                None => Role { state: ReplicaState::Healthy, since: now - 60_000, active: None },
            };
            Some(ReplicaReport {
                replica: replica.clone(),
                revision: planned.revision,
                restart: planned.restart,
                state,
                pid: Some(1),
                since: Millis::new(now - since),
                restarts: 0,
                message: None,
                oom_kills: 0,
                crash_loop: false,
                cannot_start: false,
                active,
                oversized_volume: None,
                needs_reload: false,
                secret_versions: None,
                unit_failures: None,
                load_error: None,
                exit: None,
            })
        };
        let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(8 << 30), ports: None };
        Heartbeat {
            number: now,
            api: "https://10.0.0.1:1".parse().ok(),
            drivers: vec!["exec".parse().expect("a driver")],
            generation: self.generation.as_ref().map(|generation| generation.number).unwrap_or_default(),
            replicas: self.running().filter_map(report).collect(),
            copies: plan.map(|plan| self.disk.copies(plan)).unwrap_or_default(),
            backups: self.disk.backup_reports(),
            inventory: Some(self.disk.inventory(plan)),
            ..Heartbeat::new(Timestamp::EPOCH, "10.0.0.1".parse().expect("an address"), capacity)
        }
    }
}

fn owner() -> VolumeOwner {
    "db/0".parse().expect("an owner")
}

/// Returns a spec with the service `db`, whose volume has the key `key`.
fn spec(version: &str, key: &str, replicas: u32) -> Spec {
    let run = Run::Exec { command: vec!["serve".into(), version.into()] };
    let mut unit = Unit::new(run, Cpu::from_millis(500), Bytes::new(64 << 20));
    unit.volumes.insert(name(key), Volume::default());
    let node = Node { address: None, machine: Machine::new(Cpu::from_millis(4_000), Bytes::new(8 << 30)) };
    Spec {
        nodes: (0..NODES).map(|number| (node_name(number), node.clone())).collect(),
        services: [(name("db"), service(replicas, unit))].into(),
        ..Spec::empty(name("data"))
    }
}
