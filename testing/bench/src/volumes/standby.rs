use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::Args;
use icefield_spec::Timestamp;
use serde::Serialize;

use super::{VolumeArguments, VolumeCluster};
use crate::machine::Machine;
use crate::{Common, Failure};

/// The age up to which a failover is automatic: `max_loss`, less the time that detecting a failure can take.
const GOAL_AGE_SECONDS: f64 = 50.0;
const GOAL_PAUSED: f64 = 0.01;
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// The size of a change, in bytes, which is that of a PostgreSQL page.
const PAGE_SIZE: usize = 8192;

#[derive(Debug, Args)]
pub(crate) struct StandbyArguments {
    #[command(flatten)]
    volume: VolumeArguments,
    /// Number of files over which the changes are spread [default: all]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    changing_files: Option<u32>,
    /// Duration of each run after the first copy
    #[arg(long, default_value_t = 5)]
    minutes: u32,
}

/// The age of a standby, and the pauses of its service.
#[derive(Debug, Serialize)]
pub(crate) struct StandbyBenchmark {
    name: &'static str,
    measures: &'static str,
    mib: usize,
    files: u32,
    changing_files: u32,
    runs: Vec<StandbyRun>,
    goal_age_seconds: f64,
    goal_paused: f64,
    met: bool,
    machine: Machine,
}

#[derive(Debug, Serialize)]
struct StandbyRun {
    first_copy_seconds: f64,
    max_age_seconds: f64,
    pause_seconds: Vec<f64>,
    /// The fraction of the time for which the service was paused.
    paused: f64,
}

/// Keeps a standby with `max_loss = "1m"` up to date, while random pages change.
pub(crate) async fn measure(common: &Common, arguments: &StandbyArguments) -> Result<StandbyBenchmark, Failure> {
    let VolumeArguments { mib, files, runs: count } = arguments.volume;
    let changing_files = arguments.changing_files.map_or(files, |changing| changing.min(files));
    let mut runs = Vec::new();
    for _ in 0..count {
        let setup = VolumeCluster::start(common, arguments.volume, WRITE_INTERVAL).await?;
        runs.push(run(&setup, changing_files, Duration::from_mins(arguments.minutes.into())).await?);
    }
    Ok(StandbyBenchmark {
        name: "standby",
        measures: "the age of the last complete copy, and the time for which the agent has frozen the service",
        mib,
        files,
        changing_files,
        met: runs.iter().all(|run| run.max_age_seconds <= GOAL_AGE_SECONDS && run.paused < GOAL_PAUSED),
        runs,
        goal_age_seconds: GOAL_AGE_SECONDS,
        goal_paused: GOAL_PAUSED,
        machine: Machine::this(),
    })
}

async fn run(setup: &VolumeCluster, changing_files: u32, duration: Duration) -> Result<StandbyRun, Failure> {
    setup.apply("volume(standby = standby(max_loss = '1m'))", WRITE_INTERVAL)?;
    let (began, data, client) = (Instant::now(), setup.data()?, setup.cluster.client());
    let pages_per_second = (setup.arguments.mib << 20) as f64 / PAGE_SIZE as f64 / 100.0 / 60.0;
    let file_pages = (setup.arguments.mib << 20) / setup.arguments.files as usize / PAGE_SIZE;
    let mut pauses: BTreeMap<Timestamp, f64> = BTreeMap::new();
    let (mut first_copy, mut max_age, mut changed) = (None, Duration::ZERO, 0_u64);
    while first_copy.is_none_or(|first| began.elapsed() < first + duration) {
        tokio::time::sleep(WRITE_INTERVAL).await;
        while (changed as f64) < began.elapsed().as_secs_f64() * pages_per_second {
            changed += 1;
            change_page(&data, changed, changing_files, file_pages)?;
        }
        let standby = client.status(None, Duration::ZERO).await?.standbys.pop();
        let Some((time, pause)) = standby.and_then(|standby| standby.copied_at.zip(standby.pause)) else {
            if began.elapsed() > duration.max(Duration::from_mins(10)) {
                return Err("there is no first copy; see `icefield status`".into());
            }
            continue;
        };
        first_copy.get_or_insert_with(|| began.elapsed());
        max_age = max_age.max(UNIX_EPOCH.elapsed()?.saturating_sub(Duration::from_millis(time.millis())));
        // The leader derives the time from each report anew, so that of one copy varies a little.
        if pauses.last_key_value().is_none_or(|(last, _)| (time - *last).duration() > Duration::from_secs(1)) {
            pauses.insert(time, pause.duration().as_secs_f64());
        }
    }
    let (first, last) = pauses.keys().next().zip(pauses.keys().next_back()).ok_or("there is no copy")?;
    Ok(StandbyRun {
        first_copy_seconds: first_copy.unwrap_or_default().as_secs_f64(),
        max_age_seconds: max_age.as_secs_f64(),
        paused: pauses.values().skip(1).sum::<f64>() / (*last - *first).duration().as_secs_f64(),
        pause_seconds: pauses.into_values().collect(),
    })
}

/// Overwrites a page that is chosen by `seed`, in one of the first `files` files, each of which has `file_pages`.
fn change_page(data: &Path, seed: u64, files: u32, file_pages: usize) -> Result<(), Failure> {
    let mut page = [0; PAGE_SIZE];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut page);
    let [file, index] = [0, 4].map(|at| u32::from_le_bytes([page[at], page[at + 1], page[at + 2], page[at + 3]]));
    let file = File::options().write(true).open(data.join(format!("file-{}", file % files)))?;
    Ok(file.write_all_at(&page, (index as usize % file_pages * PAGE_SIZE) as u64)?)
}
