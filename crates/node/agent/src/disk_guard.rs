//! Keeps replicas from filling the node's disk. It measures them, as the kubelet does, since few file systems have project quotas on.
//!
//! Nothing is stopped while a disk has its *reserve* free. Below that, two rules apply:
//!
//! - A team that has taken more of the reserve than is left, and at least a quarter of it, is evicted: those of its replicas that have
//!   grown the most are killed. That deletes their writable layers, and frees what their volumes have preallocated. A team that
//!   keeps more than the whole reserve outside its volumes is evicted even if it does not grow, because that frees the space.
//! - A replica is stopped if one of its volumes exceeds its declared size by more than a tenth of what is left.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant};

use icefield_fs::untrusted::{bytes_and_inodes, release_preallocated};
use icefield_plan::{ReplicaId, VolumeId};
use icefield_runtime::data::{DataDir, reserved_bytes};
use icefield_runtime::driver::EphemeralStorage;
use icefield_spec::{Bytes, Revision};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::outbox::Outbox;
use crate::volumes::MEASURE_TIMEOUT;

/// The assumed maximum write rate, in bytes per second. The less space is free, the sooner it is checked again.
const MAX_WRITE_RATE: f64 = 8e9;
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The bounds of the measurement interval without disk pressure.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
const MAX_MEASURE_INTERVAL: Duration = Duration::from_secs(3_600);
/// The time for which a replica whose eviction has freed space stays stopped, unless a user starts it.
/// It is the kubelet's pressure transition period.
const EVICTION_TIME: Duration = Duration::from_secs(300);

/// An amount of disk space: bytes and inodes.
type Space = [u64; 2];
const BYTES: usize = 0;

/// A place that replicas write to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// A local volume.
    Volume(VolumeId),
    /// The container layers, scratch directories and logs of a replica.
    Ephemeral(ReplicaId),
}

/// The replica that uses a [`Place`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Writer {
    /// `None` for an operator's service without a namespace, which is never evicted.
    pub(crate) team: Option<String>,
    /// Changes when a user asks for another start: by a new revision, a restart or a one-off command. `None` for a volume that has no replica.
    pub(crate) start: Option<Revision>,
    /// The declared size of a volume.
    pub(crate) size: Option<Bytes>,
    /// True if it is to run only a one-off command, and not its program.
    pub(crate) is_idle: bool,
    /// True for a volume that this agent has created.
    pub(crate) is_new: bool,
    /// The time of the eviction that has ended all processes that use a volume. They may run again after an earlier one.
    pub(crate) ended_by: Option<Instant>,
}

/// The result of the measurements.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DiskVerdict {
    /// The volumes that exceed their sizes.
    pub(crate) oversized: BTreeSet<VolumeId>,
    /// Those of them whose replicas must stop.
    pub(crate) stopped: BTreeSet<VolumeId>,
    /// The places whose replicas must be killed, and stay stopped, each with the time of its eviction.
    pub(crate) evicted: BTreeMap<Place, Instant>,
}

/// The free space of a file system, and the amount below which it is under pressure.
#[derive(Debug, Clone, Copy, Default)]
struct Disk {
    free: Space,
    reserve: Space,
}

impl Disk {
    /// Returns a disk without a reserve if `directory` does not exist yet.
    fn of(directory: &Path) -> Self {
        /// The number of inodes that ext4 has for the largest reserve of bytes.
        const MAX_RESERVED_INODES: u64 = 1 << 18;
        let Ok(disk) = icefield_fs::DiskSpace::of(directory) else { return Self::default() };
        let inodes = (disk.inodes / 100 * 15).min(MAX_RESERVED_INODES);
        Self { free: [disk.free, disk.free_inodes], reserve: [reserved_bytes(disk.size), inodes] }
    }

    /// Returns the indexes of the resources that are below their reserve.
    fn short(&self) -> impl Iterator<Item = usize> {
        (0..self.free.len()).filter(|at| self.free[*at] < self.reserve[*at])
    }

    fn is_under_pressure(&self) -> bool {
        self.short().next().is_some()
    }
}

/// The disk of the volumes, and that of all else. They are the same unless the operator has mounted one.
#[derive(Debug, Clone, Copy, Default)]
struct Disks([Disk; 2]);

impl Disks {
    fn now(dirs: &DataDir) -> Self {
        Self([Disk::of(&dirs.volumes()), Disk::of(dirs.root())])
    }

    const fn index(place: &Place) -> usize {
        if matches!(place, Place::Volume(_)) { 0 } else { 1 }
    }

    /// True if a disk has come under pressure or recovered, or has lost an eighth of what was left.
    fn differ_from(&self, before: &Self) -> bool {
        self.0.iter().zip(&before.0).any(|(now, before)| {
            now.is_under_pressure() != before.is_under_pressure()
                || now.short().any(|at| now.free[at] < before.free[at] / 8 * 7)
        })
    }
}

/// The measurements of one [`Place`].
#[derive(Debug)]
struct Usage {
    writer: Writer,
    used: Space,
    /// The usage before the disk came under pressure. For what the agent has found under pressure, it is the first that was measured.
    baseline: Option<Space>,
    /// The time that the last measurement took.
    cost: Duration,
    /// The time before which it is measured only under pressure.
    due: Option<Instant>,
    /// The time of its eviction, and the [`Writer::start`] that it had.
    eviction: Option<(Instant, Option<Revision>)>,
    /// Its usage when it was started again while its team still had too much, so that the team can delete files.
    probation: Option<Space>,
    /// The usage of an evicted volume before its preallocated space was freed; `None` until then.
    untrimmed: Option<Space>,
}

impl Usage {
    const fn new(writer: Writer) -> Self {
        Self {
            writer,
            used: [0, 0],
            baseline: None,
            cost: Duration::ZERO,
            due: None,
            eviction: None,
            probation: None,
            untrimmed: None,
        }
    }

    fn growth(&self, resource: usize) -> u64 {
        self.used[resource].saturating_sub(self.baseline.unwrap_or_default()[resource])
    }
}

#[derive(Debug, Default)]
struct DiskGuard {
    places: BTreeMap<Place, Usage>,
    disks: Disks,
    /// True once it knows the replicas that the agent has adopted.
    has_started: bool,
}

impl DiskGuard {
    fn set_writers(&mut self, writers: &BTreeMap<Place, Writer>) {
        self.places.retain(|place, _| writers.contains_key(place));
        for (place, writer) in writers {
            // A replica may fill the disk before it is first measured.
            let is_empty = if let Place::Volume(_) = place { writer.is_new } else { self.has_started };
            let new = || Usage { baseline: is_empty.then_some([0, 0]), ..Usage::new(writer.clone()) };
            self.places.entry(place.clone()).or_insert_with(new).writer = writer.clone();
        }
        self.has_started = true;
    }

    /// Measures all places. `report` gets interim verdicts, so that a volume with millions of files delays no eviction.
    fn measure(&mut self, dirs: &DataDir, mut report: impl FnMut(DiskVerdict)) {
        let ephemeral = EphemeralStorage::list(dirs);
        let mut order: Vec<Place> = self.places.keys().cloned().collect();
        order.sort_by_key(|place| self.places[place].cost);
        let count = u32::try_from(order.len()).unwrap_or(u32::MAX);
        for place in order {
            let Some(usage) = self.places.get_mut(&place) else { continue };
            let start = Instant::now();
            let is_calm = usage.eviction.is_none() && !Disks::now(dirs).0[Disks::index(&place)].is_under_pressure();
            if is_calm && usage.due.is_some_and(|due| start < due) {
                continue;
            }
            let directories = match &place {
                Place::Volume(id) => vec![dirs.volume(*id).data()],
                Place::Ephemeral(id) => ephemeral.directories(id),
            };
            if usage.eviction.is_some_and(|(at, _)| usage.writer.ended_by == Some(at)) && usage.untrimmed.is_none() {
                usage.untrimmed = Some(usage.used);
                let trimmed = directories.iter().try_for_each(|directory| release_preallocated(directory));
                trimmed
                    .unwrap_or_else(|error| tracing::warn!(%error, "cannot free the preallocated space of {place:?}"));
            }
            let deleted = if let Place::Ephemeral(id) = &place { ephemeral.deleted_bytes(id) } else { 0 };
            let measured = directories.iter().try_fold([deleted, 0], |sum: Space, directory| {
                let [bytes, inodes] = bytes_and_inodes(directory, MEASURE_TIMEOUT)?;
                Ok::<Space, io::Error>([sum[0] + bytes, sum[1] + inodes])
            });
            // The disk is read last, so that no baseline includes what has caused the pressure.
            self.disks = Disks::now(dirs);
            let is_under_pressure = self.disks.0[Disks::index(&place)].is_under_pressure();
            match measured {
                Ok(used) => {
                    usage.baseline = usage.baseline.filter(|_| is_under_pressure).or(Some(used));
                    usage.used = used;
                }
                // Directories that are too deep to measure could hide any amount.
                Err(error) if error.kind() == ErrorKind::QuotaExceeded => usage.used[BYTES] = u64::MAX,
                Err(error) => tracing::warn!(throttled = true, %error, "cannot measure {place:?}, so it has no limit"),
            }
            usage.cost = start.elapsed();
            // Limit the duty cycle of all places together to 1%.
            usage.due = Some(
                start
                    + MEASURE_INTERVAL
                        .max(usage.cost.saturating_mul(100).saturating_mul(count))
                        .min(MAX_MEASURE_INTERVAL),
            );
            if is_under_pressure {
                report(self.judge(Instant::now()));
            }
        }
        report(self.judge(Instant::now()));
    }

    fn judge(&mut self, now: Instant) -> DiskVerdict {
        let offenders = self.offenders();
        let mut verdict = DiskVerdict::default();
        for (place, usage) in &mut self.places {
            let disk = self.disks.0[Disks::index(place)];
            let is_restarted =
                usage.eviction.is_some_and(|(_, start)| usage.writer.start.is_some() && start != usage.writer.start);
            if !offenders.contains(place) {
                usage.probation = None;
            } else if is_restarted
                && (usage.writer.is_idle || disk.short().all(|at| disk.free[at] > disk.reserve[at] / 4))
            {
                usage.probation = Some(usage.used);
            }
            let behaves =
                |before: Space| disk.short().all(|at| usage.used[at].saturating_sub(before[at]) <= disk.free[at] / 4);
            // Otherwise the replica would fill the freed space again at once.
            let has_freed =
                matches!(place, Place::Ephemeral(_)) || usage.untrimmed.is_some_and(|before| usage.used < before);
            if offenders.contains(place) && !usage.probation.is_some_and(behaves) {
                usage.probation = None;
                usage.eviction.get_or_insert((now, usage.writer.start));
            } else if is_restarted || !usage.eviction.is_some_and(|(at, _)| has_freed && now < at + EVICTION_TIME) {
                (usage.eviction, usage.untrimmed) = (None, None);
            }
            verdict.evicted.extend(usage.eviction.map(|(at, _)| (place.clone(), at)));
            if let (Place::Volume(id), Some(size)) = (place, usage.writer.size)
                && let Some(excess @ 1..) = usage.used[BYTES].checked_sub(size.get())
            {
                verdict.oversized.insert(*id);
                // A small excess is not what fills the disk.
                let Disk { free, reserve } = disk;
                verdict.stopped.extend((free[BYTES] < reserve[BYTES] && excess > free[BYTES] / 10).then_some(*id));
            }
        }
        verdict
    }

    /// Returns the places that have grown the most, of each team that has taken too much of a reserve.
    fn offenders(&self) -> BTreeSet<Place> {
        let mut by_team: BTreeMap<(&str, usize), Vec<(&Place, &Usage)>> = BTreeMap::new();
        for (place, usage) in &self.places {
            if let Some(team) = &usage.writer.team {
                by_team.entry((team, Disks::index(place))).or_default().push((place, usage));
            }
        }
        let mut offenders = BTreeSet::new();
        for ((_, disk), places) in by_team {
            let disk = &self.disks.0[disk];
            for resource in disk.short() {
                // The minimum spares those who merely happen to write while another fills the disk.
                let (reserve, allowance) =
                    (disk.reserve[resource], disk.free[resource].max(disk.reserve[resource] / 4));
                let growth = places.iter().map(|(place, usage)| (usage.growth(resource), *place));
                offenders.extend(largest(growth.collect(), allowance, allowance / 4));
                let ephemeral = places.iter().filter(|(place, _)| matches!(place, Place::Ephemeral(_)));
                offenders.extend(largest(
                    ephemeral.map(|(place, usage)| (usage.used[resource], *place)).collect(),
                    reserve,
                    reserve / 2,
                ));
            }
        }
        offenders
    }
}

/// If the `amounts` exceed `limit` together, returns the places with the largest ones, so that the others have at most `target`.
fn largest(mut amounts: Vec<(u64, &Place)>, limit: u64, target: u64) -> Vec<Place> {
    let mut rest: u128 = amounts.iter().map(|(amount, _)| u128::from(*amount)).sum();
    let mut chosen = Vec::new();
    if rest > limit.into() {
        amounts.sort();
        while rest > target.into()
            && let Some((amount, place)) = amounts.pop()
        {
            rest -= u128::from(amount);
            chosen.push(place.clone());
        }
    }
    chosen
}

/// Measures the places of `writers`, and reports each change of the verdict to the agent's loop until that exits.
pub(crate) async fn guard_disks(
    dirs: DataDir,
    mut writers: watch::Receiver<BTreeMap<Place, Writer>>,
    events: Outbox<DiskVerdict>,
) -> Option<()> {
    let mut state = (DiskGuard::default(), DiskVerdict::default());
    let mut due = Instant::now();
    let mut measured = BTreeMap::new();
    loop {
        // Each `?` ends the task: the agent's loop has exited, or a panic was printed.
        let current = writers.wait_for(|writers| !writers.is_empty() || !measured.is_empty()).await.ok()?.clone();
        let own = dirs.clone();
        let disks = spawn_blocking(move || Disks::now(&own)).await.ok()?;
        let start = Instant::now();
        if start >= due || disks.differ_from(&state.0.disks) || current != measured {
            state.0.set_writers(&current);
            measured = current;
            let (dirs, events) = (dirs.clone(), events.clone());
            let measure = move || {
                state.0.measure(&dirs, |verdict| {
                    if std::mem::replace(&mut state.1, verdict) != state.1 {
                        events.send(state.1.clone());
                    }
                });
                state
            };
            state = spawn_blocking(measure).await.ok()?;
            // The next comparison must include what was written during the measurement.
            state.0.disks = disks;
            // Under disk pressure, limit the duty cycle to 10%.
            due = match disks.0.iter().any(Disk::is_under_pressure) {
                true => start + MAX_CHECK_INTERVAL.max(start.elapsed() * 10),
                false => Instant::now() + MEASURE_INTERVAL,
            };
        }
        let free = disks.0.iter().filter(|disk| disk.reserve[BYTES] > 0).map(|disk| disk.free[BYTES]).min();
        let delay = Duration::from_secs_f64(free.unwrap_or(0) as f64 / MAX_WRITE_RATE);
        tokio::time::sleep(delay.clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a guard whose disks have `free` of a reserve of 400 bytes. Each replica has grown by its number of bytes.
    fn guard(free: u64, replicas: &[(&str, u64)]) -> DiskGuard {
        let usage = |(replica, growth): &(&str, u64)| {
            let id: ReplicaId = replica.parse().unwrap();
            let team = id.service.namespace().map(str::to_owned);
            let writer = Writer {
                team,
                start: Some(Revision::of("1")),
                size: None,
                is_idle: false,
                is_new: false,
                ended_by: None,
            };
            (Place::Ephemeral(id), Usage { used: [150 + growth, 0], baseline: Some([150, 0]), ..Usage::new(writer) })
        };
        let disks = Disks([Disk { free: [free, 0], reserve: [400, 0] }; 2]);
        DiskGuard { places: replicas.iter().map(usage).collect(), disks, has_started: true }
    }

    fn evicted(guard: &mut DiskGuard, now: Instant) -> String {
        let name = |place| if let Place::Ephemeral(id) = place { id.to_string() } else { unreachable!() };
        Vec::from_iter(guard.judge(now).evicted.into_keys().map(name)).join(" ")
    }

    #[test]
    fn only_those_who_take_the_reserve_are_evicted() {
        let at = |free, replicas: &[(&str, u64)]| evicted(&mut guard(free, replicas), Instant::now());
        assert_eq!(at(400, &[("shop/web/0", 9_000)]), "", "the reserve is intact");
        assert_eq!(at(210, &[("shop/web/0", 190)]), "");
        assert_eq!(at(0, &[("shop/web/0", 900), ("shop/db/0", 9), ("bank/db/0", 90), ("own/0", 900)]), "shop/web/0");
        assert_eq!(at(90, &[("shop/web/0", 49), ("shop/web/1", 49)]), "");
        assert_eq!(at(90, &[("shop/web/0", 49), ("shop/web/1", 52)]), "shop/web/0 shop/web/1");
        let idle = [("shop/web/0", 0), ("shop/web/1", 0), ("shop/web/2", 0), ("bank/db/0", 0)];
        assert_eq!(at(390, &idle), "shop/web/1 shop/web/2", "together they hold more than the reserve");
    }

    #[test]
    fn a_new_replica_has_no_head_start_and_an_adopted_one_is_not_blamed() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(directory.path());
        let mut guard = DiskGuard::default();
        let mut writers = BTreeMap::new();
        for (replica, baseline) in [("shop/old/0", None), ("shop/new/0", Some([0, 0]))] {
            let id: ReplicaId = replica.parse().unwrap();
            std::fs::create_dir_all(dirs.replica(&id).work()).unwrap();
            let team = Some("shop".to_owned());
            let writer = Writer {
                team,
                start: Some(Revision::of("1")),
                size: None,
                is_idle: false,
                is_new: false,
                ended_by: None,
            };
            writers.insert(Place::Ephemeral(id.clone()), writer);
            guard.set_writers(&writers);
            assert_eq!(guard.places[&Place::Ephemeral(id)].baseline, baseline);
        }
        guard.measure(&dirs, drop);
        assert!(guard.places.values().all(|usage| usage.used[1] == 1));
    }

    #[test]
    fn an_eviction_outlasts_the_pressure_that_it_ends() {
        let start = Instant::now();
        let mut guard = guard(0, &[("shop/web/0", 900), ("bank/web/0", 900)]);
        assert_eq!(evicted(&mut guard, start), "bank/web/0 shop/web/0");
        guard.disks.0[1].free[BYTES] = 1_800;
        guard.places.values_mut().next().unwrap().writer.start = Some(Revision::of("2"));
        assert_eq!(evicted(&mut guard, start + EVICTION_TIME / 2), "shop/web/0");
        assert_eq!(evicted(&mut guard, start + EVICTION_TIME), "");
    }

    #[test]
    fn a_restart_lets_a_team_delete_files_but_not_write_on() {
        let now = Instant::now();
        let mut guard = guard(180, &[("shop/web/0", 220)]);
        let mut after = |start: &str, written: u64| {
            let usage = guard.places.values_mut().next().unwrap();
            usage.writer.start = Some(Revision::of(start));
            usage.used[BYTES] += written;
            guard.disks.0[1].free[BYTES] -= written;
            !evicted(&mut guard, now).is_empty()
        };
        assert_eq!([after("1", 0), after("2", 0), after("2", 30), after("2", 30)], [true, false, false, true]);
        assert_eq!([after("3", 0), after("3", 30), after("4", 0)], [false, true, true], "too little is left");
    }
}
