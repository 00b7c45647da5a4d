use std::collections::BTreeMap;
use std::io;

/// A point's start time in Unix seconds, and its duration in seconds.
pub type Interval = (u32, u32);

/// The time series of one node, service or cluster: a row per interval and a column per metric.
///
/// A column's name determines its aggregation: `_total` is summed, `_max` takes the maximum, and all others take the time-weighted mean.
/// Names with a dot always take the mean.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Points {
    /// The interval of each row, in ascending order.
    pub times: Vec<Interval>,
    /// The columns. Each has a value for each row, which is NaN if nothing was measured.
    pub columns: BTreeMap<String, Vec<f32>>,
}

/// The format tag of an uncompressed chunk.
const PLAIN: u8 = 0;
const COMPRESSED: u8 = 1;

impl Points {
    /// Creates a table with one row.
    pub fn one(time: Interval, values: impl IntoIterator<Item = (String, f32)>) -> Self {
        let columns = values.into_iter().filter(|(_, value)| value.is_finite()).map(|(name, value)| {
            let value = if is_count(&name) { value } else { rounded(value) };
            (name, vec![value])
        });
        Self { times: vec![time], columns: columns.collect() }
    }

    /// Returns all rows of several tables. Of rows with the same time, it takes the one that covers most.
    pub fn union(parts: &[Self]) -> Self {
        let mut best = BTreeMap::new();
        for (part, points) in parts.iter().enumerate() {
            for &(time, seconds) in &points.times {
                let chosen = best.entry(time).or_insert((seconds, part));
                if seconds > chosen.0 {
                    *chosen = (seconds, part);
                }
            }
        }
        let times: Vec<Interval> = best.iter().map(|(time, (seconds, _))| (*time, *seconds)).collect();
        let mut columns: BTreeMap<&String, Vec<f32>> = BTreeMap::new();
        for (part, points) in parts.iter().enumerate() {
            let chosen = points.times.iter().enumerate().filter(|(_, (time, _))| best[time].1 == part);
            let rows: Vec<_> =
                chosen.map(|(from, (time, _))| (from, times.partition_point(|other| other.0 < *time))).collect();
            if !rows.is_empty() {
                for (name, values) in points.columns.iter() {
                    let column = columns.entry(name).or_insert_with(|| vec![f32::NAN; times.len()]);
                    rows.iter().for_each(|(from, to)| column[*to] = values[*from]);
                }
            }
        }
        Self { times, columns: columns.into_iter().map(|(name, values)| (name.clone(), values)).collect() }
    }

    /// Downsamples to one row per `width` seconds.
    pub fn downsample(&self, width: u32) -> Self {
        let groups: Vec<&[Interval]> = self.times.chunk_by(|one, other| one.0 / width == other.0 / width).collect();
        let covered = |group: &[Interval]| group.iter().fold(0_u32, |sum, (_, seconds)| sum.saturating_add(*seconds));
        let times = groups.iter().map(|group| (group[0].0 / width * width, covered(group))).collect();
        let columns = self.columns.iter().map(|(name, values)| {
            let mut values = values.iter().copied();
            let combined = groups
                .iter()
                .map(|group| combine(name, group.iter().zip(values.by_ref())).map_or(f32::NAN, |value| value as f32));
            (name.clone(), combined.map(|value| if is_count(name) { value } else { rounded(value) }).collect())
        });
        Self { times, columns: columns.collect() }
    }

    /// Combines the values of a column in the last `seconds` that the table reaches; `None` if there are none.
    pub fn over_last(&self, name: &str, seconds: u32) -> Option<f64> {
        let end = |(time, seconds): &Interval| time.saturating_add(*seconds);
        let from = end(self.times.last()?).saturating_sub(seconds.max(1));
        let rows = self.times.iter().zip(self.columns.get(name)?.iter().copied());
        combine(name, rows.filter(|(interval, _)| end(interval) > from))
    }

    /// Keeps the columns with the first `max` names, those without a dot first. A service could have other names in each point.
    pub(super) fn limit_columns(&mut self, max: usize) {
        let mut room = max.saturating_sub(self.columns.keys().filter(|name| !name.contains('.')).count());
        self.columns.retain(|name, _| !name.contains('.') || room.checked_sub(1).map(|left| room = left).is_some());
    }

    /// Returns the table as a chunk: the numbers of rows and of columns, the rows, the names as lines, and the values. The values
    /// are split into their four bytes, as in Parquet's `BYTE_STREAM_SPLIT`, and all of it is compressed with zstd.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let counts = [self.times.len() as u32, self.columns.len() as u32];
        let numbers = counts.into_iter().chain(self.times.iter().flat_map(|(time, seconds)| [*time, *seconds]));
        let mut bytes: Vec<u8> = std::iter::once(PLAIN).chain(numbers.flat_map(u32::to_le_bytes)).collect();
        bytes.extend(self.columns.keys().flat_map(|name| name.bytes().map(|byte| byte.max(b' ')).chain(*b"\n")));
        for byte in 0..4 {
            bytes.extend(self.columns.values().flatten().map(|value| value.to_le_bytes()[byte]));
        }
        if self.times.len() == 1 {
            return Ok(bytes);
        }
        Ok([&[COMPRESSED], &zstd::bulk::compress(&bytes[1..], 1)?[..]].concat())
    }

    /// Reads a chunk; `None` if it is corrupt.
    pub fn decode(chunk: &[u8]) -> Option<Self> {
        /// The largest chunk after decompression, in bytes.
        const MAX_CHUNK_BYTES: usize = 16 << 20;
        match chunk.split_first()? {
            (&PLAIN, plain) => Self::decode_plain(plain),
            (&COMPRESSED, packed) => {
                let size = usize::try_from(zstd::zstd_safe::get_frame_content_size(packed).ok()??).ok()?;
                Self::decode_plain(&zstd::bulk::decompress(packed, size.min(MAX_CHUNK_BYTES)).ok()?)
            }
            _ => None,
        }
    }

    fn decode_plain(mut rest: &[u8]) -> Option<Self> {
        let mut number = || rest.split_off(..4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_le_bytes);
        let rows = number()? as usize;
        let width = number()? as usize;
        let times: Vec<Interval> = (0..rows).map(|_| number().zip(number())).collect::<Option<_>>()?;
        let count = rows.checked_mul(width)?;
        let (names, values) = rest.split_at_checked(rest.len().checked_sub(count.checked_mul(4)?)?)?;
        let names: Vec<&str> = std::str::from_utf8(names).ok()?.lines().collect();
        let value = |at: usize| f32::from_le_bytes([0, 1, 2, 3].map(|byte| values[byte * count + at]));
        let column =
            |(at, name): (usize, &&str)| ((*name).to_owned(), (at * rows..(at + 1) * rows).map(value).collect());
        let is_whole = names.len() == width && times.is_sorted_by(|one, other| one.0 < other.0);
        is_whole.then(|| Self { times, columns: names.iter().enumerate().map(column).collect() })
    }
}

/// Returns true if the column is a counter, which aggregates by sum.
pub fn is_count(name: &str) -> bool {
    name.ends_with("_total") && !name.contains('.')
}

fn combine<'a>(name: &str, rows: impl Iterator<Item = (&'a Interval, f32)>) -> Option<f64> {
    let mut sum = 0.0;
    let mut weighted = 0.0;
    let mut weight = 0.0;
    let mut largest = f64::MIN;
    for ((_, seconds), value) in rows.filter(|(_, value)| !value.is_nan()) {
        let value = f64::from(value);
        let seconds = f64::from(*seconds);
        sum += value;
        weighted += value * seconds;
        weight += seconds;
        largest = largest.max(value);
    }
    (weight > 0.0).then(|| match name {
        _ if is_count(name) => sum,
        _ if name.ends_with("_max") && !name.contains('.') => largest,
        _ => weighted / weight,
    })
}

/// Rounds a measurement to eight significant bits, which is within 0.4 %. The rest is noise, and would not compress. Small whole
/// numbers are counts of something, and stay exact.
fn rounded(value: f32) -> f32 {
    let is_whole = value.fract() == 0.0 && value.abs() < 1e6;
    if is_whole || !value.is_normal() || value.abs() > 1e38 {
        value
    } else {
        f32::from_bits((value.to_bits() + 0x8000) & 0xffff_0000)
    }
}
