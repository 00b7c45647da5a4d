//! A run in which a database is backed up and restored, among moves, cancellations, power cuts and leader changes.
//!
//! The invariants: a replica runs with all its writes, or from exactly the snapshot of a completed restore; once a restore is complete,
//! only a node that was lost still runs on the replaced data; and no copy is ever taken for a rival of the current one.

use std::collections::BTreeSet;

use icefield_api::{BackupKind, BackupRequest, RestorePhase, RestoreRequest, VolumeOwner};
use icefield_cluster::observe::Observations;
use icefield_cluster::reconcile::{Reconciler, plan_restore};
use icefield_cluster::state::{BackupStep, VolumeStep};
use icefield_cluster::{Command, view};
use icefield_spec::{BackupPolicy, Name, Spec};

use super::{FAULTS, NODES, RestoreRun, owner, spec};
use crate::declare::{name, node_name};
use crate::rng::Rng;

/// Runs one seed, and returns the faults that took effect.
///
/// # Errors
/// An invariant is broken, or the database is not backed up and restored once all faults are over.
pub fn run(seed: u64) -> Result<Vec<&'static str>, String> {
    let mut run = BackupRun { fleet: RestoreRun::new(Rng::new(seed, "volume backups")), out_of_date: BTreeSet::new() };
    match run.run_faults() {
        Ok(()) => Ok(run.fleet.faults),
        Err(error) => Err(format!("seed {seed}: {error}\n{:?}\n{:?}", run.fleet.state.volumes, run.fleet.faults)),
    }
}

struct BackupRun {
    fleet: RestoreRun,
    /// The nodes that were lost, and have not received their newest config since.
    out_of_date: BTreeSet<Name>,
}

impl BackupRun {
    fn run_faults(&mut self) -> Result<(), String> {
        self.fleet.apply(backed_up("v1", 2));
        self.pass(8)?;
        for _ in 0..FAULTS {
            let fault = self.fault();
            self.fleet.faults.extend(fault);
            let longest = if self.fleet.rng.chance(150) { 100 } else { 10 };
            let steps = self.fleet.rng.within(0..longest);
            self.pass(steps)?;
        }
        self.repair();
        self.fleet.apply(backed_up("v1", 2));
        // A node that has flapped is trusted again only after a while.
        self.fleet.now += 3_600_000;
        self.pass(100)?;
        let restores = self.fleet.faults.len();
        self.back_up();
        self.pass(20)?;
        self.restore(None);
        self.pass(40)?;
        let running: usize = self.fleet.hosts.values().map(|host| host.running().count()).sum();
        if running != 2 || self.fleet.faults.len() == restores {
            return Err(format!("the last restore has not succeeded: {:?}", self.fleet.state.backups));
        }
        Ok(())
    }

    fn fault(&mut self) -> Option<&'static str> {
        let fleet = &mut self.fleet;
        let node = node_name(fleet.rng.below(NODES));
        let host = fleet.hosts.get_mut(&node).expect("a node");
        match fleet.rng.below(16) {
            0..3 => self.back_up().then_some("backup"),
            3..6 => self.restore(None).then_some("restore"),
            6 => self.restore(Some(node)).then_some("restore elsewhere"),
            7 => self.step(BackupStep::Cancel(service())).then_some("cancelled"),
            8 => fleet.step(VolumeStep::Move { owner: owner(), node }).then_some("move"),
            9 => fleet.apply(backed_up("v1", 1)).then_some("scaled down"),
            10 => fleet.apply(backed_up("v2", 2)).then_some("release"),
            11 => {
                host.is_off = true;
                host.disk.lose_power();
                Some("power cut")
            }
            12 => {
                host.is_cut_off = true;
                Some("partition")
            }
            13 => {
                fleet.seen = Observations::new(fleet.time());
                fleet.reconciler = Reconciler::new();
                Some("new leader")
            }
            _ => {
                self.repair();
                Some("repair")
            }
        }
    }

    fn repair(&mut self) {
        for host in self.fleet.hosts.values_mut() {
            host.is_off = false;
            host.is_cut_off = false;
        }
    }

    fn back_up(&mut self) -> bool {
        self.step(BackupStep::Request(BackupRequest { owner: service(), kind: BackupKind::Backup }))
    }

    fn restore(&mut self, node: Option<Name>) -> bool {
        let request = RestoreRequest { owner: service(), from: None, snapshot: None, at: None, node };
        let plan = plan_restore(&self.fleet.state, request, self.fleet.time());
        plan.is_ok_and(|plan| self.step(BackupStep::Restore(Box::new(plan))))
    }

    fn step(&mut self, step: BackupStep) -> bool {
        self.fleet.propose(Command::Backup { at: self.fleet.time(), step })
    }

    fn pass(&mut self, steps: u64) -> Result<(), String> {
        for _ in 0..steps {
            self.fleet.pass(1)?;
            for task in self.fleet.state.retention_tasks() {
                self.step(BackupStep::FinishRetention(task.id, Ok(task.obsolete(|_| true))));
            }
            self.check()?;
        }
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        let RestoreRun { state, hosts, shared, faults, .. } = &mut self.fleet;
        let restores = view::backups(state, None, None).restores.into_iter();
        for volume in restores.filter(|restore| restore.phase == RestorePhase::Done).flat_map(|restore| restore.volumes)
        {
            let Some(record) = state.volumes.attached(&volume.owner).next() else { continue };
            let snapshot = volume.snapshot.ok_or("a restore has completed without a snapshot")?;
            if shared.writes.restore(record.id, shared.repositories.content(&snapshot.id)) {
                faults.push("restored");
            }
        }
        for (node, host) in hosts {
            let Some((record, generation)) = state.nodes.get(node).zip(host.generation.as_ref()) else { continue };
            if record.lost {
                self.out_of_date.insert(node.clone());
            } else if generation.number == record.generation {
                self.out_of_date.remove(node);
            }
            for replica in host.running().filter(|_| !self.out_of_date.contains(node)) {
                let id = generation.config.replicas[replica].volumes["data"].id;
                let copies = state.volumes.of(&VolumeOwner::of(replica, false));
                if !copies.iter().any(|copy| copy.id == id && copy.is_current()) {
                    return Err(format!("{replica} runs on the replaced volume {id} on {node}"));
                }
            }
        }
        state.volume_problems().find(|problem| problem.is_conflict()).map_or(Ok(()), |problem| Err(problem.to_string()))
    }
}

fn service() -> VolumeOwner {
    VolumeOwner { index: None, ..owner() }
}

fn backed_up(version: &str, replicas: u32) -> Spec {
    let mut spec = spec(version, "data", replicas);
    for db in spec.services.values_mut() {
        db.backups.insert(name("data"), Some(BackupPolicy::default()));
    }
    spec
}
