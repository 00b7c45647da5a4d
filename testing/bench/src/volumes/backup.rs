use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::Serialize;

use super::{VolumeArguments, VolumeCluster, sync};
use crate::machine::Machine;
use crate::statistics::median;
use crate::{Common, Failure};

const GOAL_RATIO: f64 = 1.2;
/// The time between two writes of the service.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);

/// The times of a full backup and a restore, with Icefield and with restic alone.
#[derive(Debug, Serialize)]
pub(crate) struct BackupReport {
    name: &'static str,
    measures: &'static str,
    mib: usize,
    files: u32,
    restic: String,
    runs: Vec<BackupTimes>,
    restic_runs: Vec<BackupTimes>,
    /// The median time of a backup, as a multiple of restic's.
    backup_ratio: f64,
    restore_ratio: f64,
    goal_ratio: f64,
    met: bool,
    machine: Machine,
}

#[derive(Debug, Serialize)]
struct BackupTimes {
    backup_seconds: f64,
    restore_seconds: f64,
}

/// Backs a volume up into a new repository in a directory, and restores it.
pub(crate) async fn measure(common: &Common, arguments: VolumeArguments) -> Result<BackupReport, Failure> {
    let version = restic(Path::new("."), &["version"])?;
    let mut runs = Vec::new();
    let mut restic_runs = Vec::new();
    for _ in 0..arguments.runs {
        let setup = VolumeCluster::start(common, arguments, WRITE_INTERVAL).await?;
        restic_runs.push(with_restic(&setup.data()?)?);
        runs.push(with_icefield(&setup)?);
    }
    let ratio = |seconds: fn(&BackupTimes) -> f64| {
        median(runs.iter().map(seconds).collect()) / median(restic_runs.iter().map(seconds).collect())
    };
    let backup_ratio = ratio(|run| run.backup_seconds);
    let restore_ratio = ratio(|run| run.restore_seconds);
    Ok(BackupReport {
        name: "backup",
        measures: "`backup create` against `restic init` and `backup`; `backup restore` against `restic restore` and a sync",
        mib: arguments.mib,
        files: arguments.files,
        restic: version,
        runs,
        restic_runs,
        backup_ratio,
        restore_ratio,
        goal_ratio: GOAL_RATIO,
        met: backup_ratio.max(restore_ratio) <= GOAL_RATIO,
        machine: Machine::this(),
    })
}

fn with_icefield(setup: &VolumeCluster) -> Result<BackupTimes, Failure> {
    let target = tempfile::tempdir()?;
    fs::set_permissions(target.path(), Permissions::from_mode(0o711))?;
    let original = setup.data()?;
    let policy = format!("backup(target = directory_target(\"{}\"), verify = False)", target.path().display());
    // The policy comes only now, so that no scheduled backup has done the work already.
    setup.apply(&format!("volume(backup = {policy})"), WRITE_INTERVAL)?;
    let backup_seconds = time(target.path(), || setup.cluster.run(&["backup", "create", "db/0"]))?;
    let restore_seconds = time(target.path(), || setup.cluster.run(&["backup", "restore", "db/0", "--yes"]))?;
    setup.check_copy(&original)?;
    Ok(BackupTimes { backup_seconds, restore_seconds })
}

fn with_restic(data: &Path) -> Result<BackupTimes, Failure> {
    let home = tempfile::tempdir()?;
    let home = home.path();
    let backup_seconds = time(home, || {
        restic(home, &["init"])?;
        restic(home, &["backup", &data.to_string_lossy()])
    })?;
    let restore_seconds = time(home, || {
        restic(home, &["restore", "latest", "--target", "restored"])?;
        sync(home)
    })?;
    Ok(BackupTimes { backup_seconds, restore_seconds })
}

/// Returns the seconds that `step` takes, once earlier writes to the file system of `path` are on disk.
fn time<T>(path: &Path, step: impl FnOnce() -> Result<T, Failure>) -> Result<f64, Failure> {
    sync(path)?;
    let began = Instant::now();
    step()?;
    Ok(began.elapsed().as_secs_f64())
}

/// Runs restic with a repository and a cache in `home`, and returns its output.
fn restic(home: &Path, arguments: &[&str]) -> Result<String, Failure> {
    let mut command = Command::new("restic");
    command.args(["--repo", "repository", "--cache-dir", "cache"]).args(arguments);
    let output = command.current_dir(home).env("RESTIC_PASSWORD", "bench").stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("cannot run restic: {error}; install it"))?;
    if !output.status.success() {
        return Err(format!("restic {arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
