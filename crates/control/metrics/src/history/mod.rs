//! The metrics history: a small time series store in a `redb` database on each server.
//!
//! It consists of blocks, each with a chunk of [`Points`] for each subject:
//!
//! | tier | a block has | kept |
//! |---|---|---|
//! | step | one measurement | until its half hour is over |
//! | fine | the measurements of half an hour | the newest 49 |
//! | coarse | a point for each half hour of a day | the newest 31 |
//!
//! Retention counts blocks instead of checking their age, so a wrong clock cannot empty the history.
//!
//! Only the leader records. Each server fetches what it lacks from the others ([`History::lacks`]) and merges it. A merge is a set union,
//! so it is commutative and idempotent, and connected servers converge. None of this goes through Raft.

mod points;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use redb::{Database, ReadableDatabase as _, ReadableTable, Table, TableDefinition};

pub use self::points::{Interval, Points, is_count};

/// The chunks, by the key of their block and by their subject.
const CHUNKS: TableDefinition<'_, (u64, &str), &[u8]> = TableDefinition::new("chunks");
/// The time intervals that each block covers completely. Written after the block's chunks.
const BLOCKS: TableDefinition<'_, u64, Vec<Interval>> = TableDefinition::new("blocks");

/// The duration of a fine block, and of a coarse point, in seconds.
pub const HALF_HOUR: u32 = 1_800;
/// The duration of a coarse block, in seconds.
pub const DAY: u32 = 86_400;
/// The maximum number of columns of a chunk.
const MAX_COLUMNS: usize = 160;

/// The kinds of blocks. The key of a block has its tier in the upper half, and the time of its start in the lower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tier {
    Step,
    Fine,
    Coarse,
}

impl Tier {
    const fn of(key: u64) -> Self {
        match key >> 32 {
            0 => Self::Step,
            1 => Self::Fine,
            _ => Self::Coarse,
        }
    }

    /// Returns the key of the block that has the point at `time`.
    const fn key(self, time: u32) -> u64 {
        let width = [1, HALF_HOUR, DAY][self as usize];
        (self as u64) << 32 | (time / width * width) as u64
    }

    /// Returns the keys of the blocks from that of `time` on.
    const fn since(self, time: u32) -> std::ops::Range<u64> {
        self.key(time)..(self as u64 + 1) << 32
    }

    const fn retained_blocks(self) -> usize {
        [usize::MAX, 49, 31][self as usize]
    }
}

/// A failure of the database.
#[derive(Debug, thiserror::Error)]
#[error("metrics history error: {0}")]
pub struct HistoryError(redb::Error);

impl<E: Into<redb::Error>> From<E> for HistoryError {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl HistoryError {
    /// Returns true if the file is corrupt, as opposed to temporarily inaccessible.
    pub fn is_corruption(&self) -> bool {
        match &self.0 {
            redb::Error::Io(error) => matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof),
            error => !matches!(error, redb::Error::DatabaseAlreadyOpen | redb::Error::PreviousIo),
        }
    }
}

type Result<T> = std::result::Result<T, HistoryError>;

/// One server's history. All its methods block, and fail if the database does.
#[derive(Debug)]
pub struct History {
    database: Database,
}

impl History {
    /// The database page cache size, in bytes.
    const CACHE_BYTES: usize = 16 << 20;

    /// Opens the file `path`, or creates it.
    pub fn open(path: &Path) -> Result<Self> {
        fs::File::options().create(true).append(true).mode(0o600).open(path)?;
        let history = Self { database: Database::builder().set_cache_size(Self::CACHE_BYTES).create(path)? };
        history.change(|_| Ok(()))?;
        Ok(history)
    }

    /// Records one sample for every node, service and replica.
    pub fn record(&self, time: Interval, subjects: impl IntoIterator<Item = (String, Points)>) -> Result<()> {
        self.add(Tier::Step.key(time.0), subjects, &[time])
    }

    /// Adds the measurements of the half hour that begins at `start`. This fills a history faster than single steps do.
    pub fn record_half_hour(
        &self,
        start: u32,
        times: &[Interval],
        subjects: impl IntoIterator<Item = (String, Points)>,
    ) -> Result<()> {
        self.add(Tier::Fine.key(start), subjects, times)
    }

    /// Like [`Self::record_half_hour`], for a day of coarse points.
    pub fn record_day(
        &self,
        start: u32,
        times: &[Interval],
        subjects: impl IntoIterator<Item = (String, Points)>,
    ) -> Result<()> {
        self.add(Tier::Coarse.key(start), subjects, times)
    }

    /// Merges chunks into the block `key`. `times` are the points that the block then has for all subjects.
    pub fn add(
        &self,
        key: u64,
        subjects: impl IntoIterator<Item = (String, Points)>,
        times: &[Interval],
    ) -> Result<()> {
        self.change(|tables| {
            subjects.into_iter().try_for_each(|(subject, points)| tables.join(key, &subject, vec![points]))?;
            tables.join_times(key, times)
        })
    }

    /// Compacts all steps outside the half hour of `now` into fine and coarse points, and removes the oldest blocks.
    pub fn compact(&self, now: u32) -> Result<()> {
        let steps =
            self.blocks(true)?.into_iter().filter(|(key, _)| Tier::Fine.key(*key as u32) != Tier::Fine.key(now));
        let steps: Vec<(u64, Vec<Interval>)> = steps.collect();
        for steps in steps.chunk_by(|one, other| Tier::Fine.key(one.0 as u32) == Tier::Fine.key(other.0 as u32)) {
            self.change(|tables| tables.fold(steps))?;
        }
        if !steps.is_empty() {
            self.change(|tables| [Tier::Fine, Tier::Coarse].into_iter().try_for_each(|tier| tables.trim(tier)))?;
        }
        Ok(())
    }

    /// Returns the points of a subject in the `seconds` before `now`: fine ones for up to a day, and otherwise coarse ones.
    pub fn read(&self, subject: &str, seconds: u32, now: u32) -> Result<Points> {
        let reading = self.database.begin_read()?;
        let chunks = reading.open_table(CHUNKS)?;
        let blocks = reading.open_table(BLOCKS)?;
        let from = now.saturating_sub(seconds);
        let mut parts = Vec::new();
        for tier in [if seconds <= DAY { Tier::Fine } else { Tier::Coarse }, Tier::Step] {
            for block in blocks.range(tier.since(from))? {
                parts.extend(chunk(&chunks, block?.0.value(), subject)?);
            }
        }
        let mut points = Points::union(&parts);
        let first = points.times.partition_point(|(time, seconds)| time.saturating_add(*seconds) <= from);
        let rows = first..points.times.partition_point(|(time, _)| *time <= now).max(first);
        points.times = points.times[rows.clone()].to_vec();
        points.columns.values_mut().for_each(|values| *values = values[rows.clone()].to_vec());
        points.limit_columns(MAX_COLUMNS);
        Ok(points)
    }

    /// Returns the key and the points of each block; with `only_steps`, of those of the last half hour.
    pub fn blocks(&self, only_steps: bool) -> Result<Vec<(u64, Vec<Interval>)>> {
        let blocks = self.database.begin_read()?.open_table(BLOCKS)?;
        let keys = if only_steps { Tier::Step.since(0) } else { 0..u64::MAX };
        blocks.range(keys)?.map(|block| Ok(block.map(|(key, times)| (key.value(), times.value()))?)).collect()
    }

    /// Returns true if another server's block has points that this history lacks and would keep.
    pub fn lacks(&self, key: u64, times: &[Interval]) -> Result<bool> {
        let blocks = self.database.begin_read()?.open_table(BLOCKS)?;
        let tier = Tier::of(key);
        let mut own: BTreeMap<u32, u32> = times_of(&blocks, key)?.into_iter().collect();
        if tier == Tier::Step {
            own.extend(times_of(&blocks, Tier::Fine.key(key as u32))?);
        } else if blocks.range(key + 1..tier.since(0).end.max(key + 1))?.count() >= tier.retained_blocks() {
            return Ok(false);
        }
        Ok(times.iter().any(|(time, seconds)| own.get(time).is_none_or(|own| own < seconds)))
    }

    /// Returns about a megabyte of the chunks of a block, for the subjects after `after`.
    pub fn page(&self, key: u64, after: &str) -> Result<Vec<(String, Vec<u8>)>> {
        let chunks = self.database.begin_read()?.open_table(CHUNKS)?;
        let mut page = Vec::new();
        let mut bytes = 0;
        for entry in chunks.range((Bound::Excluded((key, after)), Bound::Unbounded))? {
            let (name, chunk) = entry?;
            if name.value().0 != key || bytes > 1 << 20 {
                break;
            }
            bytes += chunk.value().len();
            page.push((name.value().1.to_owned(), chunk.value().to_vec()));
        }
        Ok(page)
    }

    /// Returns true if block `key` still exists. If it was removed during a paged read, that read may be incomplete.
    pub fn has(&self, key: u64) -> Result<bool> {
        Ok(self.database.begin_read()?.open_table(BLOCKS)?.get(key)?.is_some())
    }

    fn change(&self, change: impl FnOnce(&mut Tables<'_>) -> Result<()>) -> Result<()> {
        let writing = self.database.begin_write()?;
        change(&mut Tables { chunks: writing.open_table(CHUNKS)?, blocks: writing.open_table(BLOCKS)? })?;
        Ok(writing.commit()?)
    }
}

struct Tables<'a> {
    chunks: Table<'a, (u64, &'static str), &'static [u8]>,
    blocks: Table<'a, u64, Vec<Interval>>,
}

impl Tables<'_> {
    /// Merges points into a chunk. A fine chunk also updates its coarse point.
    fn join(&mut self, key: u64, subject: &str, mut parts: Vec<Points>) -> Result<()> {
        parts.splice(..0, chunk(&self.chunks, key, subject)?);
        let mut points = if parts.len() == 1 { parts.remove(0) } else { Points::union(&parts) };
        points.limit_columns(MAX_COLUMNS);
        self.chunks.insert((key, subject), points.encode()?.as_slice())?;
        match Tier::of(key) {
            Tier::Fine => self.join(Tier::Coarse.key(key as u32), subject, vec![points.downsample(HALF_HOUR)]),
            Tier::Step | Tier::Coarse => Ok(()),
        }
    }

    /// Merges intervals into a block's index.
    fn join_times(&mut self, key: u64, times: &[Interval]) -> Result<()> {
        if times.is_empty() {
            return Ok(());
        }
        let all = Points::union(
            &[times_of(&self.blocks, key)?, times.to_vec()].map(|times| Points { times, ..Points::default() }),
        );
        self.blocks.insert(key, &all.times)?;
        match Tier::of(key) {
            Tier::Fine => self.join_times(Tier::Coarse.key(key as u32), &all.downsample(HALF_HOUR).times),
            Tier::Step | Tier::Coarse => Ok(()),
        }
    }

    /// Compacts half an hour of single-sample blocks into one full-resolution block.
    fn fold(&mut self, steps: &[(u64, Vec<Interval>)]) -> Result<()> {
        let fine = Tier::Fine.key(steps[0].0 as u32);
        let keys = u64::from(fine as u32)..u64::from(fine as u32) + u64::from(HALF_HOUR);
        let mut subjects = BTreeSet::new();
        for entry in self.chunks.range((keys.start, "")..(keys.end, ""))? {
            subjects.insert(entry?.0.value().1.to_owned());
        }
        for subject in subjects {
            let parts = steps.iter().filter_map(|(key, _)| chunk(&self.chunks, *key, &subject).transpose());
            let parts = parts.collect::<Result<_>>()?;
            self.join(fine, &subject, parts)?;
        }
        self.join_times(fine, &steps.iter().flat_map(|(_, times)| times).copied().collect::<Vec<_>>())?;
        self.remove(keys)
    }

    fn trim(&mut self, tier: Tier) -> Result<()> {
        let oldest = self
            .blocks
            .range(tier.since(0))?
            .nth_back(tier.retained_blocks() - 1)
            .transpose()?
            .map(|(key, _)| key.value());
        oldest.map_or(Ok(()), |oldest| self.remove(tier.key(0)..oldest))
    }

    fn remove(&mut self, keys: std::ops::Range<u64>) -> Result<()> {
        self.chunks.retain_in((keys.start, "")..(keys.end, ""), |_, _| false)?;
        Ok(self.blocks.retain_in(keys, |_, _| false)?)
    }
}

/// Returns a chunk; `None` if there is none, or it is corrupt.
fn chunk(
    chunks: &impl ReadableTable<(u64, &'static str), &'static [u8]>,
    key: u64,
    subject: &str,
) -> Result<Option<Points>> {
    Ok(chunks.get((key, subject))?.and_then(|chunk| Points::decode(chunk.value())))
}

fn times_of(blocks: &impl ReadableTable<u64, Vec<Interval>>, key: u64) -> Result<Vec<Interval>> {
    Ok(blocks.get(key)?.map(|times| times.value()).unwrap_or_default())
}
