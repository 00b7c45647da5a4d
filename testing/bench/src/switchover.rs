//! Measures how long a rollout of `postgres(replicas = 3)` interrupts writes, beside a switchover by Patroni alone.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use crate::dev_cluster::{DevCluster, all_healthy};
use crate::machine::Machine;
use crate::statistics::TimeStatistics;
use crate::{Common, Failure};

const GOAL: Duration = Duration::from_secs(5);
/// The shortest time between two acknowledged writes that counts as an interruption.
const INTERRUPTION: Duration = Duration::from_secs(1);
/// The time for which an operation is watched after its command has returned. Patroni needs it to choose a synchronous standby.
const AFTER: Duration = Duration::from_secs(15);

/// Each writer connects anew for each write, and logs the time of its acknowledgement. `by-name` uses the service's name, and `by-libpq`
/// lets libpq find the primary among the replicas.
const CONFIG: &str = r#"
load("@icefield/postgres.star", "postgres")
cluster("switchover")
for name in ["a", "b", "c"]:
    node(name, cpu = 4, memory = "4GiB")
image = archive("image.tar")
db = postgres("db", replicas = 3, image = image, backup = False, settings = {"work_mem": var("work_mem", default = "4MB")})
write = "psql -qAt -v ON_ERROR_STOP=1 -c 'CREATE TABLE IF NOT EXISTS t (); INSERT INTO t SELECT' -c 'SELECT extract(epoch FROM now())'"
login = {"PGUSER": db.user, "PGPASSWORD": db.password, "PGDATABASE": db.database, "PGCONNECT_TIMEOUT": "5", "PGTARGETSESSIONATTRS": "primary"}
for name, host in {"by-name": db.host, "by-libpq": ",".join(["%d.%s" % (index, db.host) for index in range(3)])}.items():
    service(name, run = container(image, ["-c", "while :; do %s; sleep 0.1; done" % write], entrypoint = ["sh"], init = True),
        env = login | {"PGHOST": host}, uses = ["db"], after = ["db"])
"#;

#[derive(Debug, Serialize)]
pub(crate) struct Switchover {
    name: &'static str,
    measures: &'static str,
    /// A changed setting, seen by a client of the service's name.
    rollout: Interruptions,
    /// `patronictl switchover`, seen by a client that has the addresses of all replicas.
    patroni: Interruptions,
    machine: Machine,
}

#[derive(Debug, Serialize)]
struct Interruptions {
    /// The number of interruptions in each run.
    counts: Vec<usize>,
    /// The longest time without an acknowledged write in each run.
    longest: TimeStatistics,
}

/// Runs each operation `runs` times. `image` is an archive with PostgreSQL, Patroni and etcd.
pub(crate) async fn measure(common: &Common, image: &Path, runs: usize) -> Result<Switchover, Failure> {
    let directory = tempfile::tempdir()?;
    fs::copy(image, directory.path().join("image.tar"))?;
    fs::write(directory.path().join("icefield.star"), CONFIG)?;
    let cluster = DevCluster::of(common, directory.path())?;
    let file = directory.path().display().to_string();
    let (mut rollouts, mut switchovers) = (Vec::new(), Vec::new());
    for run in 0..runs {
        let setting = format!("work_mem={}MB", 5 + run);
        rollouts.push(gaps(&cluster, "by-name", &["apply", &file, "--yes", "-D", &setting]).await?);
        switchovers
            .push(gaps(&cluster, "by-libpq", &["exec", "db", "--", "patronictl", "switchover", "--force"]).await?);
    }
    let summary = |runs: Vec<Vec<Duration>>| Interruptions {
        counts: runs.iter().map(|gaps| gaps.iter().filter(|gap| **gap >= INTERRUPTION).count()).collect(),
        longest: TimeStatistics::new(GOAL, runs.into_iter().filter_map(|gaps| gaps.into_iter().max()).collect()),
    };
    Ok(Switchover {
        name: "switchover",
        measures: "the time without acknowledged writes while the primary of a replicated PostgreSQL changes",
        rollout: summary(rollouts),
        patroni: summary(switchovers),
        machine: Machine::this(),
    })
}

/// Runs a command, and returns the times between the acknowledged writes of `writer`, from its start until [`AFTER`] its end.
async fn gaps(cluster: &DevCluster, writer: &str, command: &[&str]) -> Result<Vec<Duration>, Failure> {
    let run = |arguments: &[&str]| cluster.run(&arguments.iter().map(OsStr::new).collect::<Vec<_>>());
    cluster.until(all_healthy).await?;
    let start = SystemTime::UNIX_EPOCH.elapsed()?;
    run(command)?;
    tokio::time::sleep(AFTER).await;
    let end = SystemTime::UNIX_EPOCH.elapsed()?;
    let log = run(&["logs", writer, "-n", "10000"])?;
    let writes = log.lines().filter_map(|line| Duration::try_from_secs_f64(line.parse().ok()?).ok());
    let times: Vec<Duration> =
        [start].into_iter().chain(writes.filter(|at| (start..end).contains(at))).chain([end]).collect();
    Ok(times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).collect())
}
