//! Moves, standbys, backups and restores of a large volume, on a cluster with TLS and two nodes on this machine.

pub(crate) mod backup;
pub(crate) mod moves;
pub(crate) mod standby;

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use crate::secured::SecureCluster;
use crate::{Common, Failure};

/// The time for which the data is left alone before a measurement, so that it counts as idle.
const IDLE_TIME: Duration = Duration::from_secs(6);

/// A program that appends the time to `log` and changes the first two bytes of a data file, in a loop.
const PROGRAM: &str = "cd $VOLUME_DATA; trap 'exit 0' TERM; while true; do date +%s.%N >> log; \
                       date +%N | dd of=file-0 bs=1 count=2 conv=notrunc status=none; sleep $PAUSE & wait; done";

/// The content of the volume, and the number of measurements.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct VolumeArguments {
    /// Size of the volume, in MiB of random data
    #[arg(long, default_value_t = 2048)]
    mib: usize,
    /// Number of files of equal size; the service keeps writing to one of them
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..))]
    files: u32,
    /// Number of runs, each on a new cluster; the median counts
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

/// A cluster whose service `db` has a filled volume.
struct VolumeCluster {
    cluster: SecureCluster,
    arguments: VolumeArguments,
}

impl VolumeCluster {
    /// Starts it. `pause` is the time between the service's writes.
    async fn start(common: &Common, arguments: VolumeArguments, pause: Duration) -> Result<Self, Failure> {
        let mut cluster = SecureCluster::start(common, None)?;
        cluster.agent("n1")?;
        cluster.agent("n2")?;
        let started = Self { cluster, arguments };
        started.apply("volume()", pause)?;
        let data = started.data()?;
        let owner = fs::metadata(&data)?;
        for number in 0..arguments.files {
            let path = data.join(format!("file-{number}"));
            fs::write(&path, started.content(number))?;
            chown(&path, Some(owner.uid()), Some(owner.gid()))?;
        }
        sync(&data)?;
        tokio::time::sleep(IDLE_TIME).await;
        Ok(started)
    }

    /// Applies the config with this Starlark expression for the volume.
    fn apply(&self, volume: &str, pause: Duration) -> Result<(), Failure> {
        let program = PROGRAM.replace("$PAUSE", &pause.as_secs_f64().to_string());
        let config = format!(
            r#"
cluster("bench")
node("n1", cpu = 2, memory = "1GiB")
node("n2", cpu = 2, memory = "1GiB")
service("db", run = exec(["sh", "-c", {program:?}]), cpu = 1, memory = "64MiB", volumes = {{"data": {volume}}})
"#
        );
        self.cluster.apply(&config)
    }

    /// Returns the directory of the volume that the service uses now.
    fn data(&self) -> Result<PathBuf, Failure> {
        Ok(self.cluster.run(&["exec", "db/0", "--", "sh", "-c", "echo $VOLUME_DATA"])?.into())
    }

    fn content(&self, file: u32) -> Vec<u8> {
        let mut content = vec![0; (self.arguments.mib << 20) / self.arguments.files as usize];
        blake3::Hasher::new().update(&file.to_le_bytes()).finalize_xof().fill(&mut content);
        content
    }

    /// Checks that the service has left the directory `before`, and has all its data.
    fn check_copy(&self, before: &Path) -> Result<(), Failure> {
        let data = self.data()?;
        if data == before {
            return Err("the service still uses its original volume".into());
        }
        for number in 0..self.arguments.files {
            if fs::read(data.join(format!("file-{number}")))?.get(2..) != self.content(number).get(2..) {
                return Err(format!("file-{number} differs from the original").into());
            }
        }
        Ok(())
    }
}

/// Flushes the file system of `path`.
fn sync(path: &Path) -> Result<(), Failure> {
    Ok(rustix::fs::syncfs(fs::File::open(path)?)?)
}
