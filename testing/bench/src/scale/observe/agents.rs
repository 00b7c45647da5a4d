use std::time::{Duration, Instant};

use icefield_client::MetricsOf;
use serde::Serialize;

use crate::dev_cluster::DevCluster;
use crate::scale::cpu_time;
use crate::{Common, Failure};

/// The CPU time of two agents with ten replicas each, at the same time, in percent of one core.
#[derive(Debug, Serialize)]
pub(super) struct AgentCost {
    /// The agent that sends a sample every five minutes, and is not scraped.
    quiet_cpu_percent: f64,
    /// The agent that sends samples as usual, and is scraped every 15 s.
    scraped_cpu_percent: f64,
    /// The difference.
    pub(super) cpu_percent: f64,
    /// The size of one scrape response.
    scrape_bytes: usize,
}

const CLUSTER: &str = r#"
cluster("agents")
node("n1", cpu = 2, memory = "1GiB")
service("idle", run = exec(["sleep", "9999"]), replicas = 10, cpu = "100m", memory = "16MiB")
"#;

const SCRAPE: Duration = Duration::from_secs(15);

pub(super) async fn measure(common: &Common, length: Duration) -> Result<AgentCost, Failure> {
    let directory = tempfile::tempdir()?;
    let start = |name: &str, more: &str| -> Result<(DevCluster, u32), Failure> {
        let file = directory.path().join(name);
        std::fs::write(&file, format!("{CLUSTER}{more}"))?;
        let cluster = DevCluster::of(common, &file)?;
        let pid = cluster.running()["nodes"][0]["pid"].as_u64().ok_or("the agent has no process")?;
        Ok((cluster, u32::try_from(pid)?))
    };
    let quiet = start("quiet.star", "telemetry(interval = \"5m\")")?;
    let scraped = start("scraped.star", "")?;
    let node = "n1".parse()?;
    let scrape_bytes = scraped.0.client.metrics(MetricsOf::Node(&node)).await?.len();
    let before = [cpu_time(quiet.1)?, cpu_time(scraped.1)?];
    let began = Instant::now();
    while began.elapsed() < length {
        scraped.0.client.metrics(MetricsOf::Node(&node)).await?;
        tokio::time::sleep(SCRAPE.min(length)).await;
    }
    let percent = |used: Duration| used.as_secs_f64() / began.elapsed().as_secs_f64() * 100.0;
    let quiet_cpu_percent = percent(cpu_time(quiet.1)? - before[0]);
    let scraped_cpu_percent = percent(cpu_time(scraped.1)? - before[1]);
    Ok(AgentCost {
        quiet_cpu_percent,
        scraped_cpu_percent,
        cpu_percent: scraped_cpu_percent - quiet_cpu_percent,
        scrape_bytes,
    })
}
