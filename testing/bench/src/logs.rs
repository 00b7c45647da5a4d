use std::fs;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use icefield_client::LogRequest;
use icefield_spec::{ReplicaIndex, ServiceName};
use serde::Serialize;

use crate::dev_cluster::{DevCluster, all_healthy};
use crate::machine::Machine;
use crate::{Common, Failure};

/// Log throughput with many replicas on one node.
#[derive(Debug, Serialize)]
pub(crate) struct Logs {
    /// The benchmark's name.
    name: &'static str,
    /// A description of what is measured.
    measures: &'static str,
    /// The number of replicas.
    replicas: u32,
    /// The output in millions of bytes per second that the replicas together tried to write.
    offered_mb_per_second: f64,
    /// The rate that was ingested.
    ingested_mb_per_second: f64,
    /// The number of lines that are missing between the first and the last one that were kept.
    lost_lines: u64,
    /// The number of lines that were checked for this.
    kept_lines: u64,
    /// The peak memory of the largest supervisor, and of the agent, in MiB.
    shim_peak_mib: f64,
    agent_peak_mib: f64,
    /// The required ingestion rate.
    goal_mb_per_second: f64,
    /// True if the goal is reached and no line is lost.
    met: bool,
    /// The machine that ran the benchmark.
    machine: Machine,
}

/// The options of a program that writes many lines.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct WriterArguments {
    /// Bytes per second
    #[arg(long)]
    rate: u64,
    /// The number of lines in total
    #[arg(long)]
    lines: u64,
}

/// The length of each line, including the newline.
const LINE: u64 = 100;

/// Measures `replicas` replicas that write `rate` million bytes a second together.
pub(crate) async fn measure(common: &Common, replicas: u32, rate: u64, seconds: u64) -> Result<Logs, Failure> {
    let home = tempfile::tempdir()?;
    let own = std::env::current_exe()?;
    let each = rate * 1_000_000 / u64::from(replicas);
    let file = home.path().join("icefield.star");
    fs::write(
        &file,
        format!(
            r#"
cluster("logs")
node("n1", cpu = 64, memory = "64GiB")
service("web", replicas = {replicas}, cpu = "10m", memory = "16MiB",
    run = exec([{own:?}, "log-writer", "--rate", "{each}", "--lines", "{}"]))
"#,
            each * seconds / LINE
        ),
    )?;
    let cluster = DevCluster::of(common, &file)?;
    cluster.until(all_healthy).await?;
    let service: ServiceName = "web".parse()?;
    let mut slowest = Duration::ZERO;
    let mut lost_lines = 0;
    let mut kept_lines = 0;
    for index in 0..replicas {
        // The last line has the time that it took.
        let took = loop {
            let request = LogRequest { tail: Some(1), ..LogRequest::default() };
            let last = read(&cluster, &service, index, &request, |_| ()).await?;
            if let Some(millis) = last.strip_prefix("took ") {
                break Duration::from_millis(millis.parse()?);
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        };
        slowest = slowest.max(took);
        let mut before: Option<u64> = None;
        let count = |line: &str| {
            let number = line.split(' ').next().and_then(|number| number.parse::<u64>().ok());
            if let (Some(before), Some(number)) = (before, number) {
                lost_lines += number.abs_diff(before + 1);
            }
            kept_lines += u64::from(number.is_some());
            before = number.or(before);
        };
        read(&cluster, &service, index, &LogRequest::default(), count).await?;
        lost_lines += (each * seconds / LINE - 1).abs_diff(before.unwrap_or_default());
    }
    let written = each * seconds / LINE * LINE * u64::from(replicas);
    let ingested_mb_per_second = written as f64 / 1e6 / slowest.as_secs_f64();
    let (shim_peak_mib, agent_peak_mib) = peaks(&cluster)?;
    let goal_mb_per_second = 0.95 * rate as f64;
    Ok(Logs {
        name: "logs",
        measures: "output of many replicas on one node",
        replicas,
        offered_mb_per_second: rate as f64,
        ingested_mb_per_second,
        lost_lines,
        kept_lines,
        shim_peak_mib,
        agent_peak_mib,
        goal_mb_per_second,
        met: ingested_mb_per_second >= goal_mb_per_second && lost_lines == 0,
        machine: Machine::this(),
    })
}

/// Calls `each` with the lines of a replica's log, and returns the last one.
async fn read(
    cluster: &DevCluster,
    service: &ServiceName,
    index: u32,
    request: &LogRequest,
    mut each: impl FnMut(&str),
) -> Result<String, Failure> {
    let mut log = cluster.client.logs(service, ReplicaIndex::new(index), request).await?;
    let mut last = String::new();
    while let Some(received) = log.next().await? {
        for line in received.lines {
            last = String::from_utf8(line.text)?;
            each(&last);
        }
    }
    Ok(last)
}

/// Returns the peak memory of the largest supervisor and of the agent, in MiB.
fn peaks(cluster: &DevCluster) -> Result<(f64, f64), Failure> {
    let agent = cluster.running()["nodes"][0]["pid"].as_u64().ok_or("the agent has no process")?;
    let data = cluster.directory();
    let mut shim: f64 = 0.0;
    for entry in fs::read_dir("/proc")? {
        let directory = entry?.path();
        let command = fs::read(directory.join("cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command);
        let words: Vec<&str> = command.split('\0').collect();
        if words.get(1..3) == Some(&["shim", "supervise"])
            && words.get(3).is_some_and(|word| Path::new(word).starts_with(&data))
        {
            shim = shim.max(peak_mib(&directory)?);
        }
    }
    Ok((shim, peak_mib(&Path::new("/proc").join(agent.to_string()))?))
}

fn peak_mib(process: &Path) -> Result<f64, Failure> {
    let status = fs::read_to_string(process.join("status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    Ok(line.ok_or("cannot read the peak memory of a process")?.parse::<f64>()? / 1024.0)
}

/// Writes numbered lines at a given rate, and then the time that it took. If the pipe is full, it waits.
pub(crate) fn write(writer: WriterArguments) -> Result<(), Failure> {
    /// The number of lines that are written at once.
    const BATCH: u64 = 200;
    let filler = "x".repeat(LINE as usize - 14);
    let mut out = BufWriter::with_capacity(32 << 10, std::io::stdout().lock());
    let began = Instant::now();
    for number in 0..writer.lines {
        if number % BATCH == 0 {
            let due = Duration::from_secs_f64((number * LINE) as f64 / writer.rate as f64);
            std::thread::sleep(due.saturating_sub(began.elapsed()));
        }
        writeln!(out, "{number:012} {filler}")?;
    }
    out.flush()?;
    let took = began.elapsed().as_millis();
    writeln!(out, "took {took}")?;
    out.flush()?;
    // Keep the replica running, so that its supervisor can be measured.
    std::thread::sleep(Duration::from_secs(3600));
    Ok(())
}
