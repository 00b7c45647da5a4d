//! A run in which a database like `postgres()` changes its replica count, among drains, restarts, moves, releases and machine faults.
//!
//! The invariants: a replica that serves has all acknowledged writes, unless a release has left a single copy; only one replica ever creates
//! empty data; and planned work alone never leaves fewer than two of three replicas.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{NodeAction, ReplicaState, RolloutAction, VolumeOwner};
use icefield_cluster::observe::Observations;
use icefield_cluster::reconcile::Reconciler;
use icefield_cluster::state::VolumeStep;
use icefield_cluster::{Command, view};
use icefield_plan::{ReplicaId, VolumeId};
use icefield_spec::{Health, Lineage, Membership, Name, Probe, ReplicaIndex, Revision, Spec, Store};

use super::{FAULTS, NODES, RestoreRun, Role, spec};
use crate::declare::{name, node_name};
use crate::rng::Rng;

/// The time that a process needs to start, in milliseconds.
const WARM_UP: u64 = 750;

/// Runs one seed, and returns the faults that took effect.
///
/// # Errors
/// An invariant is broken, or the database does not have three healthy replicas once all faults are over.
pub fn run(seed: u64) -> Result<Vec<&'static str>, String> {
    let fleet = RestoreRun::new(Rng::new(seed, "stores"));
    let mut run =
        StoreRun { fleet, data: BTreeMap::new(), processes: BTreeMap::new(), acknowledged: 0, is_protected: false };
    match run.run_faults() {
        Ok(()) => Ok(run.fleet.faults),
        Err(error) => Err(format!("seed {seed}: {error}\n{}\n{:?}", run.fleet.history(), run.processes)),
    }
}

struct StoreRun {
    fleet: RestoreRun,
    data: BTreeMap<VolumeId, Data>,
    processes: BTreeMap<(Name, ReplicaId), Member>,
    /// The number of writes that clients rely on.
    acknowledged: u64,
    /// True if three replicas were healthy, and only work that the disruption budget covers has happened since.
    is_protected: bool,
}

/// The content of a volume.
#[derive(Debug, Clone, Copy)]
struct Data {
    lineage: u64,
    writes: u64,
}

#[derive(Debug)]
struct Member {
    incarnation: (Revision, u64, VolumeId),
    /// The lineage that it was given at its start.
    lineage: Lineage,
    is_single: bool,
    started: u64,
    role: Role,
}

impl StoreRun {
    fn run_faults(&mut self) -> Result<(), String> {
        let replicas = [1, 3][self.fleet.rng.below(2)];
        self.fleet.apply(database("v1", replicas));
        self.pass(20)?;
        let has_machine_faults = self.fleet.rng.chance(500);
        for _ in 0..FAULTS {
            let fault =
                if has_machine_faults && self.fleet.rng.chance(400) { self.machine_fault() } else { self.work() };
            self.fleet.faults.extend(fault);
            let longest = if self.fleet.rng.chance(300) { 120 } else { 10 };
            let steps = self.fleet.rng.within(0..longest);
            self.pass(steps)?;
        }
        // A node that has flapped is trusted again only after a while.
        self.repair();
        self.fleet.now += 3_600_000;
        self.scale(None);
        self.fleet.apply(database("v3", 3));
        self.pass(400)?;
        let before = self.acknowledged;
        self.pass(4)?;
        if self.healthy() != 3 || self.acknowledged == before {
            return Err("the database has not recovered".into());
        }
        Ok(())
    }

    fn work(&mut self) -> Option<&'static str> {
        let at = self.fleet.time();
        let node = node_name(self.fleet.rng.below(NODES));
        let index = ReplicaIndex::new(self.fleet.rng.below(3) as u32);
        let version = ["v1", "v2"][self.fleet.rng.below(2)];
        let restart = |action| Command::RolloutAction { at, service: name("db"), action };
        match self.fleet.rng.below(16) {
            0..2 => {
                self.is_protected = false;
                self.fleet.apply(database(version, 1)).then_some("one replica")
            }
            2..6 => self.fleet.apply(database(version, 3)).then_some("three replicas"),
            6..8 => self.fleet.propose(Command::Node { at, node, action: NodeAction::Drain }).then_some("drain"),
            8 => self.fleet.propose(restart(RolloutAction::RestartReplica(index))).then_some("restart of one"),
            9 => self.fleet.propose(restart(RolloutAction::Restart)).then_some("restart"),
            10 => self.fleet.propose(restart(RolloutAction::Undo)).then_some("undo"),
            11 => self.fleet.step(VolumeStep::Move { owner: member(index), node }).then_some("move"),
            12 => {
                let count = self.fleet.rng.below(4) as u32;
                self.scale(Some(count)).then_some("scale")
            }
            _ => {
                self.scale(None);
                self.repair();
                Some("repair")
            }
        }
    }

    fn machine_fault(&mut self) -> Option<&'static str> {
        self.is_protected = false;
        let fleet = &mut self.fleet;
        let host = fleet.hosts.get_mut(&node_name(fleet.rng.below(NODES))).expect("a node");
        match fleet.rng.below(6) {
            0..2 => {
                host.is_off = true;
                host.disk.lose_power();
                Some("power cut")
            }
            2 => {
                host.is_cut_off = true;
                Some("partition")
            }
            3 => {
                fleet.seen = Observations::new(fleet.time());
                fleet.reconciler = Reconciler::new();
                Some("new leader")
            }
            _ => self.release(),
        }
    }

    /// Releases a copy on a machine that is off, if another is left.
    fn release(&mut self) -> Option<&'static str> {
        let (state, db) = (&self.fleet.state, name("db"));
        let copies: Vec<VolumeOwner> = state.volumes.copies(&db).into_keys().map(member).collect();
        let is_gone = |owner: &&VolumeOwner| state.volumes.pin(owner).is_some_and(|node| self.fleet.hosts[node].is_off);
        let owner = copies.iter().find(is_gone).filter(|_| copies.len() > 1)?.clone();
        self.fleet.step(VolumeStep::Release { owner }).then_some(())?;
        let left = self.fleet.state.volumes.copies(&db).into_keys().map(member).collect::<Vec<_>>();
        let [survivor] = left.as_slice() else { return Some("release") };
        let volume = self.fleet.state.volumes.attached(survivor).next()?.id;
        self.acknowledged = self.data[&volume].writes;
        Some("survivor")
    }

    fn scale(&mut self, replicas: Option<u32>) -> bool {
        self.is_protected &= replicas.is_none();
        self.fleet.propose(Command::Scale { at: self.fleet.time(), service: name("db"), replicas })
    }

    fn repair(&mut self) {
        for node in (0..NODES).map(node_name) {
            let host = self.fleet.hosts.get_mut(&node).expect("a node");
            (host.is_off, host.is_cut_off) = (false, false);
            self.fleet.propose(Command::Node { at: self.fleet.time(), node, action: NodeAction::Uncordon });
        }
    }

    fn healthy(&self) -> usize {
        self.processes.values().filter(|process| process.role.state == ReplicaState::Healthy).count()
    }

    fn pass(&mut self, steps: u64) -> Result<(), String> {
        for _ in 0..steps {
            self.start_and_stop();
            self.open_data()?;
            self.replicate()?;
            for (node, host) in &mut self.fleet.hosts {
                let own = self.processes.iter().filter(|((on, _), _)| on == node);
                host.roles = Some(own.map(|((_, replica), process)| (replica.clone(), process.role)).collect());
            }
            self.check_budget()?;
            self.fleet.pass(1)?;
        }
        Ok(())
    }

    /// Starts and stops processes as the agents' configs say.
    fn start_and_stop(&mut self) {
        let now = self.fleet.now;
        let mut before = std::mem::take(&mut self.processes);
        for (node, host) in self.fleet.hosts.iter().filter(|(_, host)| !host.is_off) {
            for replica in host.running() {
                let config = &host.generation.as_ref().expect("it runs something").config;
                let planned = &config.replicas[replica];
                let incarnation = (planned.revision, planned.restart, planned.volumes["data"].id);
                let is_single = config.units[&planned.revision].unit.active.is_none();
                let key = (node.clone(), replica.clone());
                let process =
                    before.remove(&key).filter(|process| process.incarnation == incarnation).unwrap_or_else(|| {
                        let role =
                            Role { state: ReplicaState::Starting, since: now, active: (!is_single).then_some(false) };
                        let lineage = planned.lineage.expect("each replica of a store has a lineage");
                        Member { incarnation, lineage, is_single, started: now, role }
                    });
                self.processes.insert(key, process);
            }
        }
    }

    /// Lets the seed of a lineage create or adopt its data.
    fn open_data(&mut self) -> Result<(), String> {
        for ((_, replica), Member { incarnation: (.., volume), lineage, .. }) in &self.processes {
            let is_new = self.data.is_empty();
            match (lineage.membership, self.data.get_mut(volume)) {
                (Membership::Initial | Membership::Seed, Some(data)) => data.lineage = data.lineage.max(lineage.number),
                (Membership::Initial, None) if is_new => {
                    self.data.insert(*volume, Data { lineage: lineage.number, writes: 0 });
                }
                (Membership::Initial, None) => return Err(format!("{replica} creates a second database")),
                (Membership::Seed | Membership::Member, None) => return Err(format!("{replica} has no data")),
                (Membership::Joining | Membership::Member, _) => {}
            }
        }
        Ok(())
    }

    /// Elects a primary in each lineage, lets its standbys copy it, and writes to one that discovery lists.
    fn replicate(&mut self) -> Result<(), String> {
        let now = self.fleet.now;
        let listed = view::endpoints(&self.fleet.state, &self.fleet.seen, &name("db")).endpoints;
        let mut lineages: BTreeMap<(u64, bool), Vec<(_, &mut Member)>> = BTreeMap::new();
        for (key, process) in self.processes.iter_mut().filter(|(_, process)| now >= process.started + WARM_UP) {
            let is_seed = matches!(process.lineage.membership, Membership::Initial | Membership::Seed);
            if is_seed || !process.is_single {
                lineages.entry((process.lineage.number, process.is_single)).or_default().push((key, process));
            }
        }
        for ((lineage, is_single), mut group) in lineages {
            let copies = self.data.values().filter(|data| data.lineage == lineage);
            let (members, newest) = (copies.clone().count(), copies.map(|data| data.writes).max());
            let writes = |process: &Member| {
                self.data.get(&process.incarnation.2).filter(|data| data.lineage == lineage).map(|data| data.writes)
            };
            // The program's own consensus: a primary needs another member unless it is the only one, and has the last writes.
            let has_quorum =
                is_single || group.iter().filter(|(_, one)| writes(one).is_some()).count() >= members.min(2);
            group.sort_by_key(|(_, one)| std::cmp::Reverse((writes(one), one.role.active)));
            let can_lead = has_quorum && newest.is_some() && writes(group[0].1) == newest;
            for (position, (_, process)) in group.iter_mut().enumerate() {
                process.role.active = (!is_single).then_some(can_lead && position == 0);
                if can_lead && process.role.state != ReplicaState::Healthy {
                    process.role = Role { state: ReplicaState::Healthy, since: now, ..process.role };
                    self.data.insert(process.incarnation.2, Data { lineage, writes: newest.unwrap_or(0) });
                }
            }
            let Some(newest) = newest.filter(|_| can_lead) else { continue };
            let (node, replica) = group[0].0;
            if !listed.iter().any(|endpoint| endpoint.index == replica.index && endpoint.node == *node) {
                continue;
            }
            if newest < self.acknowledged {
                return Err(format!("{replica} serves with {newest} of {} acknowledged writes", self.acknowledged));
            }
            self.acknowledged = newest + 1;
            // The second standby is asynchronous, and here always lags.
            for (_, process) in group.iter().take(2) {
                self.data.insert(process.incarnation.2, Data { lineage, writes: newest + 1 });
            }
        }
        Ok(())
    }

    fn check_budget(&mut self) -> Result<(), String> {
        let state = &self.fleet.state;
        let declared = state.spec.as_ref().map(|spec| spec.services["db"].replicas);
        let nodes: BTreeSet<Name> = state.volumes.pins(&name("db")).into_values().collect();
        // A drain stops a service that is on one node.
        self.is_protected &= nodes.len() > 1;
        if self.is_protected && self.healthy() < 2 {
            return Err("planned work has left fewer than two replicas".into());
        }
        let is_calm = self.fleet.hosts.iter().all(|(node, host)| {
            !host.is_off
                && !host.is_cut_off
                && (state.nodes.get(node).zip(host.generation.as_ref()))
                    .is_some_and(|(record, own)| !record.lost && own.number == record.generation)
        });
        let is_whole = declared == Some(3) && self.healthy() == 3 && state.volumes.copies(&name("db")).len() == 3;
        self.is_protected |= is_whole && is_calm;
        Ok(())
    }
}

fn member(index: ReplicaIndex) -> VolumeOwner {
    VolumeOwner { index: Some(index), ..super::owner() }
}

/// Returns a spec with a single server, or with three of which one is active.
fn database(version: &str, replicas: u32) -> Spec {
    let mut spec = spec(version, "data", replicas);
    for db in spec.services.values_mut() {
        db.unit.store = Some(Store { replicas: [replicas].into(), immutable: BTreeMap::new() });
        db.unit.active = (replicas > 1).then(|| Health::new(Probe::Exec { command: vec!["is-primary".into()] }));
    }
    spec
}
