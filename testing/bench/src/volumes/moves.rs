use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use super::{VolumeArguments, VolumeCluster};
use crate::machine::Machine;
use crate::statistics::median;
use crate::{Common, Failure};

const GOAL_RATIO: f64 = 0.2;
/// The time between two writes of the service, which is the resolution of the measurement.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Args)]
pub(crate) struct MoveArguments {
    #[command(flatten)]
    volume: VolumeArguments,
    /// An icefield binary to compare with, which stops the service for the whole copy
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
}

/// The downtime of a service whose volume moves.
#[derive(Debug, Serialize)]
pub(crate) struct MoveReport {
    name: &'static str,
    measures: &'static str,
    mib: usize,
    files: u32,
    runs: Vec<MoveTimes>,
    baseline_runs: Vec<MoveTimes>,
    /// The median downtime, as a fraction of the baseline's.
    ratio: Option<f64>,
    goal_ratio: f64,
    met: Option<bool>,
    machine: Machine,
}

#[derive(Debug, Serialize)]
struct MoveTimes {
    down_seconds: f64,
    command_seconds: f64,
}

/// Moves a mostly idle volume, in turns with this build and the baseline.
pub(crate) async fn measure(common: &Common, arguments: &MoveArguments) -> Result<MoveReport, Failure> {
    let volume = arguments.volume;
    let mut runs = Vec::new();
    let mut baseline_runs = Vec::new();
    for _ in 0..volume.runs {
        runs.push(move_once(common, volume).await?);
        if let Some(baseline) = &arguments.baseline {
            baseline_runs
                .push(move_once(&Common { icefield: Some(baseline.clone()), ..common.clone() }, volume).await?);
        }
    }
    let downtime = |runs: &[MoveTimes]| median(runs.iter().map(|run| run.down_seconds).collect());
    let ratio = arguments.baseline.is_some().then(|| downtime(&runs) / downtime(&baseline_runs));
    Ok(MoveReport {
        name: "volume-move",
        measures: "the time between a service's last write on the source and its first on the target",
        mib: volume.mib,
        files: volume.files,
        runs,
        baseline_runs,
        ratio,
        goal_ratio: GOAL_RATIO,
        met: ratio.map(|ratio| ratio <= GOAL_RATIO),
        machine: Machine::this(),
    })
}

async fn move_once(common: &Common, arguments: VolumeArguments) -> Result<MoveTimes, Failure> {
    let setup = VolumeCluster::start(common, arguments, WRITE_INTERVAL).await?;
    let source = setup.data()?;
    let target = if source.iter().any(|name| name == "n1") { "n2" } else { "n1" };
    let began = Instant::now();
    setup.cluster.run(&["volume", "move", "db/0", target, "--yes"])?;
    let command_seconds = began.elapsed().as_secs_f64();
    setup.check_copy(&source)?;
    let before = write_times(&source)?;
    let all = write_times(&setup.data()?)?;
    let after = all.strip_prefix(&before[..]).ok_or("the move has lost writes")?;
    let (last, first) = before.last().zip(after.first()).ok_or("the service has not written on both nodes")?;
    Ok(MoveTimes { down_seconds: first - last, command_seconds })
}

/// Returns the times in a volume's log, in Unix seconds.
fn write_times(data: &Path) -> Result<Vec<f64>, Failure> {
    Ok(fs::read_to_string(data.join("log"))?.lines().map(str::parse).collect::<Result<_, _>>()?)
}
