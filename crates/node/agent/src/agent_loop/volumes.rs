//! Reconciles the volumes on disk with the node config, and keeps replicas from running without theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use icefield_agent_core::Moment;
use icefield_api::{ReplicaReport, VolumeFault, VolumeInventory, VolumeOwner};
use icefield_plan::{NodeConfig, PlannedReplica, PlannedVolume, Preparation, ReplicaId, VolumeId};
use icefield_runtime::StartError;
use icefield_spec::{Name, Revision, Run, Unit};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::{AgentEvent, AgentLoop};
use crate::disk_guard::{DiskVerdict, Place, Writer};
use crate::volumes::{DesiredVolume, NodeVolumes, OutgoingVolume, ReplicaVolumes, Scan, VolumeStore};

/// The interval between scans of a node with volumes. A replica whose disk is mounted late starts after at most this.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// The result and the schedule of volume scans.
pub(super) struct VolumeScans {
    last: io::Result<Scan>,
    /// The time of the next scan, if one is scheduled.
    due: Option<Moment>,
    is_running: bool,
    pub(super) writers: watch::Sender<BTreeMap<Place, Writer>>,
    verdict: DiskVerdict,
}

impl VolumeScans {
    /// Scans the disk for the first time, so that the first heartbeat has the volumes.
    pub(super) fn new(store: &VolumeStore) -> Self {
        Self {
            last: store.sync(&[]),
            due: None,
            is_running: false,
            writers: watch::Sender::default(),
            verdict: DiskVerdict::default(),
        }
    }

    /// Requests an immediate scan.
    pub(super) const fn request(&mut self) {
        self.due = Some(Moment::ZERO);
    }

    /// Returns the time of the next scan.
    pub(super) const fn next(&self) -> Option<Moment> {
        if self.is_running { None } else { self.due }
    }
}

impl AgentLoop {
    /// Begins a scan if one is due. It runs on another thread, because a disk may hang.
    pub(super) fn scan_volumes(&mut self) {
        if self.volume_scans.next().is_none_or(|due| due > self.now()) {
            return;
        }
        self.volume_scans.due = None;
        self.volume_scans.is_running = true;
        let desired = self.generation.node_config().map(desired_volumes).unwrap_or_default();
        let removals = self.generation.node_config().map(|config| config.removals.clone()).unwrap_or_default();
        let store = self.holds.store().clone();
        self.tasks.spawn(async move {
            let scan = spawn_blocking(move || {
                store.remove_orphans(&removals);
                store.sync(&desired)
            });
            let scan = scan.await;
            AgentEvent::VolumesScanned(scan.map_err(io::Error::other).flatten())
        });
    }

    pub(super) fn on_volumes_scanned(&mut self, scan: io::Result<Scan>) {
        let is_planned =
            self.generation.node_config().is_some_and(|node_config| !desired_volumes(node_config).is_empty());
        if is_planned || !scan.as_ref().is_ok_and(|scan| scan.volumes.is_empty()) {
            let due = self.now() + SCAN_INTERVAL;
            self.volume_scans.due.get_or_insert(due);
        }
        self.volume_scans.last = scan;
        self.volume_scans.is_running = false;
        self.request_missing();
    }

    /// Returns the volume inventory; `None` if the disk is unreadable.
    pub(super) fn inventory(&self) -> Option<VolumeInventory> {
        let scan = self.volume_scans.last.as_ref().ok()?;
        Some(VolumeInventory::new(scan.volumes.clone(), self.generation.node_config()))
    }

    /// Determines which replicas must stay stopped, for example while their volumes are copied.
    pub(super) fn hold_replicas(&mut self) {
        let mut held = self.holds.reasons();
        if let Some(node_config) = self.generation.node_config() {
            for (id, reason) in held.clone() {
                held.extend(sharing_with(node_config, &id).map(|user| (user.clone(), reason.clone())));
            }
            for (volume, send) in &node_config.sends {
                let reason = format!("waiting for its volumes to be copied to {}", send.to);
                let users = users_of(node_config, *volume).cloned().chain(send.owner.replica());
                // A job waits for the whole move, because the cutover would interrupt its run.
                let is_job = |user: &ReplicaId| node_config.unit(user).is_some_and(|planned| planned.unit.once);
                held.extend(users.filter(|user| send.cutover || is_job(user)).map(|user| (user, reason.clone())));
            }
            let DiskVerdict { stopped, evicted, .. } = &self.volume_scans.verdict;
            for place in evicted.keys() {
                let reason = |(id, key): (&ReplicaId, _)| (id.clone(), eviction_reason(node_config, id, key));
                held.extend(writers_of(node_config, place).map(reason));
            }
            for (id, key) in stopped.iter().flat_map(|volume| keys_of(node_config, *volume)) {
                let reason = format!("stopped: its volume {key:?} exceeds its size, and the disk is running low");
                held.insert(id.clone(), reason);
            }
        }
        self.state.set_held(held);
    }

    pub(super) fn on_disks_measured(&mut self, verdict: DiskVerdict) {
        let now = self.now();
        for place in verdict.evicted.keys().filter(|place| !self.volume_scans.verdict.evicted.contains_key(place)) {
            for (id, _) in self.generation.node_config().into_iter().flat_map(|config| writers_of(config, place)) {
                tracing::warn!(replica = %id, "evicting a replica that is filling the disk");
                self.state.kill(id, now);
            }
        }
        self.volume_scans.verdict = verdict;
    }

    /// Returns the key of a volume of `replica` that exceeds its size.
    pub(super) fn oversized_volume(&self, replica: &ReplicaId) -> Option<Name> {
        let mut volumes = self.generation.node_config()?.replicas.get(replica)?.volumes.iter();
        volumes.find(|(_, volume)| self.volume_scans.verdict.oversized.contains(&volume.id)).map(|(key, _)| key.clone())
    }

    /// Returns the places that the disk guard measures: all of teams, and volumes with a size.
    fn writers(&self, node_config: &NodeConfig, is_unused: impl Fn(VolumeId) -> bool) -> BTreeMap<Place, Writer> {
        // Without root, the agent can neither read all files of containers nor keep teams apart.
        let team_of = |service| self.teams.of(service).filter(|_| self.launcher.drivers.host.separates_users);
        let ended_by = |volume| {
            self.volume_scans.verdict.evicted.get(&Place::Volume(volume)).copied().filter(|_| is_unused(volume))
        };
        // The guard may be too busy to see a volume while it is being created.
        let before = self.volume_scans.writers.borrow();
        let was_new = |volume| before.get(&Place::Volume(volume)).is_some_and(|writer| writer.is_new);
        let mut writers = BTreeMap::new();
        for (id, replica) in &node_config.replicas {
            let Some(unit) = node_config.unit(id).map(|planned| &planned.unit) else { continue };
            let team = team_of(&id.service);
            let start = Some(Revision::of(&(replica.revision, replica.restart, replica.held)));
            let writer = Writer { team, start, size: None, is_idle: replica.held, is_new: false, ended_by: None };
            for (key, volume) in &replica.volumes {
                // The volume of a virtual machine is a disk image, which cannot outgrow its size.
                let size = unit.volumes.get(key).and_then(|volume| volume.size).filter(|_| unit.run.vm().is_none());
                let place = Place::Volume(volume.id);
                if size.is_some() || writer.team.is_some() {
                    let ended_by = ended_by(volume.id);
                    let is_new = volume.preparation == Some(Preparation::Create) || was_new(volume.id);
                    // Any user of a shared volume may be restarted.
                    let other: Option<&Writer> = writers.get(&place);
                    let start = other.map_or(start, |other| Some(Revision::of(&(other.start, start))));
                    let is_idle = replica.held || other.is_some_and(|other| other.is_idle);
                    writers.insert(place, Writer { start, is_idle, size, is_new, ended_by, ..writer.clone() });
                }
            }
            if writer.team.is_some() && unit.run.is_sandboxed() {
                writers.insert(Place::Ephemeral(id.clone()), writer);
            }
        }
        // A job may have filled its volume and left before that was measured.
        for (id, stored) in self.volume_scans.last.iter().flat_map(|scan| &scan.volumes) {
            if let team @ Some(_) = stored.metadata.as_ref().and_then(|metadata| team_of(&metadata.owner.service)) {
                let unused = || Writer {
                    team,
                    start: None,
                    size: None,
                    is_idle: false,
                    is_new: was_new(*id),
                    ended_by: ended_by(*id),
                };
                writers.entry(Place::Volume(*id)).or_insert_with(unused);
            }
        }
        writers
    }

    /// Publishes the local volumes to the transfer tasks, including whether their replicas have exited.
    pub(super) fn publish_volumes(&self) {
        let Some(node_config) = self.generation.node_config() else {
            return self.holds.set_volumes(NodeVolumes::default());
        };
        let is_unused = |volume: VolumeId| {
            let lock = self.launcher.dirs.volume(volume).lock();
            // A user that has left the node config may still be stopping.
            let is_locked = self
                .runs
                .iter()
                .any(|(id, run)| run.spec.locks.contains(&lock) && self.state.runs(id, &run.spec.incarnation.revision));
            !is_locked && users_of(node_config, volume).all(|user| self.state.is_quiesced(user))
        };
        self.volume_scans.writers.send_replace(self.writers(node_config, is_unused));
        let sends = node_config.sends.iter().map(|(id, send)| {
            (*id, OutgoingVolume { send: send.clone(), is_quiesced: send.cutover && is_unused(*id) })
        });
        let is_service = |id: &ReplicaId| node_config.unit(id).is_some_and(|planned| !planned.unit.once);
        let attempts: Vec<_> = node_config
            .replicas
            .iter()
            .filter(|(id, replica)| !is_service(id) && self.state.runs(id, &replica.revision))
            .collect();
        let with_volumes =
            node_config.replicas.iter().filter(|(id, replica)| !replica.volumes.is_empty() && is_service(id));
        let replicas = with_volumes.filter_map(|(id, replica)| {
            let unit = std::sync::Arc::clone(&node_config.unit(id)?.unit);
            // Two keys can mean the same shared volume.
            let mut seen = BTreeSet::new();
            let mut ids = replica.volume_ids();
            ids.retain(|_, volume| seen.insert(*volume));
            let is_quiesced = self.state.is_quiesced(id) && seen.into_iter().all(is_unused);
            let mut jobs = attempts
                .iter()
                .filter(|(_, attempt)| attempt.volumes.values().any(|used| ids.values().any(|id| *id == used.id)));
            let job = jobs.next().map(|(attempt, _)| attempt.service.clone());
            let is_current = self.runs.get(id).is_some_and(|run| run.spec.incarnation.volumes == replica.volume_ids());
            let is_healthy = is_current && self.state.is_healthy(id);
            Some((id.clone(), ReplicaVolumes { ids, unit, is_quiesced, is_healthy, job }))
        });
        self.holds.set_volumes(NodeVolumes { replicas: replicas.collect(), sends: sends.collect() });
    }

    /// Starts to load restored dumps, and keeps traffic from their replicas until that has succeeded.
    pub(super) fn update_dump_loads(&mut self, reports: &mut [(Moment, ReplicaReport)]) {
        if let Ok(scan) = &self.volume_scans.last {
            self.dump_loads.sync(&scan.pending_loads);
        }
        for (_, report) in reports {
            report.load_error = self.dump_loads.last_error(&report.replica).map(Into::into);
            if let Some(run) = self.runs.get(&report.replica) {
                self.dump_loads.withhold_readiness(report, &run.spec);
            }
        }
    }

    /// Returns the replicas that cannot start on their volumes yet, each with the reason.
    pub(super) fn waiting_for_volumes(&self) -> BTreeMap<ReplicaId, String> {
        let Some(node_config) = self.generation.node_config() else { return BTreeMap::new() };
        let wait = |(id, replica): (&ReplicaId, &PlannedReplica)| {
            let mut keys = node_config.unit(id).into_iter().flat_map(|planned| planned.unit.local_volumes());
            Some((id.clone(), keys.find_map(|key| self.volume_wait(id, key, replica.volumes.get(key)))?))
        };
        node_config.replicas.iter().filter_map(wait).collect()
    }

    fn volume_wait(&self, id: &ReplicaId, key: &Name, planned: Option<&PlannedVolume>) -> Option<String> {
        let waits = |reason: &dyn std::fmt::Display| Some(format!("waiting for its volume {key:?}: {reason}"));
        let Some(planned) = planned else { return waits(&"not assigned yet") };
        let scan = match &self.volume_scans.last {
            Ok(scan) => scan,
            Err(error) => return waits(&format_args!("cannot read the node's volumes: {error}")),
        };
        if let Some(fault) = VolumeFault::of(planned, scan.volumes.get(&planned.id)) {
            return waits(&fault);
        }
        if planned.preparation.is_some() {
            return scan
                .errors
                .get(&planned.id)
                .map_or_else(|| waits(&"the volume is being prepared"), |error| waits(error));
        }
        let lock = self.launcher.dirs.volume(planned.id).lock();
        let mut others = self.runs.iter().filter(|(other, run)| *other != id && run.process.is_some());
        let (other, _) =
            others.find(|(_, run)| run.spec.locks.contains(&lock) && !run.spec.is_of_shared_volume(&lock))?;
        waits(&format_args!("{other} still uses the volume"))
    }

    /// Checks the volumes of a replica just before its start. The last scan is some seconds old.
    ///
    /// # Errors
    /// A volume's expected copy is missing from the disk.
    pub(super) fn check_volumes(&self, unit: &Unit, replica: &PlannedReplica) -> Result<(), StartError> {
        for key in unit.local_volumes() {
            let ready = replica.volumes.get(key).filter(|planned| planned.preparation.is_none());
            let planned = ready.ok_or_else(|| StartError::retryable(format!("its volume {key:?} is not ready")))?;
            if let Some(fault) = VolumeFault::of(planned, self.holds.store().inspect(planned.id).as_ref()) {
                return Err(StartError::retryable(format!("its volume {key:?} is unavailable: {fault}")));
            }
        }
        Ok(())
    }
}

fn desired_volumes(node_config: &NodeConfig) -> Vec<DesiredVolume> {
    let mut desired = Vec::new();
    for (id, replica) in &node_config.replicas {
        let Some(unit) = node_config.unit(id).map(|planned| &planned.unit) else { continue };
        for (key, planned) in &replica.volumes {
            let (owner, key) = VolumeOwner::of(id, unit.once).resolve(unit, key);
            desired.push(DesiredVolume { planned: planned.clone(), owner, key });
        }
    }
    desired
}

fn users_of(node_config: &NodeConfig, volume: VolumeId) -> impl Iterator<Item = &ReplicaId> {
    keys_of(node_config, volume).map(|(id, _)| id)
}

/// Returns the message for a replica that has filled the disk with the volume `key`, or with other files.
fn eviction_reason(node_config: &NodeConfig, id: &ReplicaId, key: Option<&Name>) -> String {
    let what = key.map_or("files outside its volumes".to_owned(), |key| format!("its volume {key:?}"));
    let hint = match node_config.unit(id).map(|planned| &*planned.unit) {
        Some(unit) if unit.once => String::new(),
        Some(Unit { run: Run::Container(container), .. }) if key.is_some() && container.vm.is_none() => {
            format!("; delete files with `icefield run {} -- rm FILE`", id.service)
        }
        _ => format!("; `icefield service restart {id}` starts it again"),
    };
    format!("{}it was filling the node's disk with {what}{hint}", ReplicaReport::EVICTED)
}

/// Returns the replicas that use `volume`, each with its key there.
fn keys_of(node_config: &NodeConfig, volume: VolumeId) -> impl Iterator<Item = (&ReplicaId, &Name)> {
    node_config.replicas.iter().filter_map(move |(id, replica)| {
        replica.volumes.iter().find(|(_, planned)| planned.id == volume).map(|(key, _)| (id, key))
    })
}

/// Returns the replicas that write to `place`, each with the key of that volume.
fn writers_of<'a>(
    node_config: &'a NodeConfig,
    place: &'a Place,
) -> impl Iterator<Item = (&'a ReplicaId, Option<&'a Name>)> {
    let writers = match place {
        Place::Volume(volume) => keys_of(node_config, *volume).map(|(id, key)| (id, Some(key))).collect(),
        Place::Ephemeral(id) => vec![(id, None)],
    };
    writers.into_iter()
}

/// Returns the replicas that use any local volume of `id`.
fn sharing_with<'a>(node_config: &'a NodeConfig, id: &ReplicaId) -> impl Iterator<Item = &'a ReplicaId> {
    let volumes = node_config.replicas.get(id).into_iter().flat_map(|replica| replica.volumes.values());
    volumes.flat_map(|planned| users_of(node_config, planned.id))
}
