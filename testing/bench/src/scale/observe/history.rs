use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use icefield_metrics::history::{DAY, HALF_HOUR, History, Interval, Points};
use icefield_metrics::recorder::{Subject, step_seconds};
use icefield_spec::{Name, ReplicaIndex, ServiceName, Telemetry};

use crate::Failure;
use crate::random::Random;

const NODE: [&str; 5] = ["cpu", "memory", "disk", "round_trip", "jitter"];
const SERVICE: [&str; 6] = ["cpu", "memory", "healthy", "desired", "down_total", "jitter"];

/// The tables of a fleet, each with the names of its columns.
struct Tables(Vec<(String, Vec<String>)>);

/// Writes the history of 30 days of a fleet to `path`. Returns the time that it takes to fold the steps of half an hour.
///
/// Each value is random within a factor of four, so it compresses worse than real ones.
pub(super) fn fill(path: &Path, nodes: u32, replicas: u32) -> Result<Duration, Failure> {
    let tables = Tables::of(nodes, replicas)?;
    let step = step_seconds(Telemetry::default().interval, tables.0.iter().map(|(_, columns)| columns.len()).sum());
    let now = u32::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_secs())? / HALF_HOUR * HALF_HOUR;
    let history = History::open(path)?;
    let mut random = Random::new(1);
    let times = |from: u32, to: u32, step: u32| -> Vec<Interval> {
        (from..to).step_by(step as usize).map(|time| (time, step)).collect()
    };
    let fine = now - DAY - HALF_HOUR;
    for day in (now / DAY * DAY - 30 * DAY..fine).step_by(DAY as usize) {
        let times = times(day, fine.min(day + DAY), HALF_HOUR);
        history.record_day(day, &times, tables.rows(&times, &mut random))?;
    }
    for start in (fine..now - HALF_HOUR).step_by(HALF_HOUR as usize) {
        let times = times(start, start + HALF_HOUR, step);
        history.record_half_hour(start, &times, tables.rows(&times, &mut random))?;
    }
    for time in times(now - HALF_HOUR, now, step) {
        history.record(time, tables.rows(&[time], &mut random))?;
    }
    let began = Instant::now();
    history.compact(now)?;
    Ok(began.elapsed())
}

impl Tables {
    fn of(nodes: u32, replicas: u32) -> Result<Self, Failure> {
        let mut tables = Vec::new();
        for number in 1..=nodes {
            tables.push((Subject::Node(&Name::new(&format!("n-{number}"))?).key(), NODE.map(String::from).into()));
        }
        for number in 0..replicas {
            let service: ServiceName = format!("s-{}", number / 500).parse()?;
            let index = number % 500;
            if index == 0 {
                tables.push((Subject::Service(&service).key(), SERVICE.map(String::from).into()));
            }
            let key = Subject::Replica(&service, ReplicaIndex::new(index)).key();
            let columns = [format!("{index}_cpu"), format!("{index}_memory")];
            match tables.last_mut() {
                Some((last, all)) if *last == key => Vec::extend(all, columns),
                _ => tables.push((key, columns.into())),
            }
        }
        // The recorder writes them in this order too.
        tables.sort();
        Ok(Self(tables))
    }

    fn rows(&self, times: &[Interval], random: &mut Random) -> impl Iterator<Item = (String, Points)> {
        // The history keeps the upper 16 bits of a measurement.
        let mut value = move || f32::from_bits(0x3e00_0000 | (random.next() as u32 & 0x00ff_0000));
        self.0.iter().map(move |(subject, columns)| {
            let columns = columns.iter().map(|name| (name.clone(), times.iter().map(|_| value()).collect()));
            (subject.clone(), Points { times: times.to_vec(), columns: columns.collect() })
        })
    }
}
