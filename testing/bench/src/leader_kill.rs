use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use icefield_api::{ApplyRequest, Status};
use icefield_client::Client;
use icefield_spec::{Revision, Spec};
use serde::Serialize;

use crate::dev_cluster::{DevCluster, kill};
use crate::statistics::Times;
use crate::{Common, Failure};

/// The times, and the number of writes that survived.
#[derive(Debug, Serialize)]
pub(crate) struct LeaderKill {
    #[serde(flatten)]
    times: Times,
    /// The number of writes that the cluster acknowledged.
    acknowledged_writes: usize,
    /// The number of acknowledged writes that the history lacked afterwards.
    lost_writes: usize,
}

/// Measures the time from the leader's death to the next committed write.
pub(crate) async fn measure(common: &Common, runs: usize) -> Result<LeaderKill, Failure> {
    let cluster = DevCluster::start(common, "hello")?;
    let spec = cluster.client.spec().await?.ok_or("no spec is applied")?;
    let mut writer = LabelWriter { client: cluster.client.clone(), spec, number: 0 };
    let mut times = Vec::new();
    let mut acknowledged_writes = 0;
    let mut lost_writes = 0;
    for _ in 0..runs {
        let led = |status: &Status| status.leader.is_some() && status.servers.len() == 3;
        let leader = cluster.until(led).await?.leader.ok_or("there is no leader")?;
        let mut acknowledged = BTreeSet::new();
        for _ in 0..10 {
            acknowledged.insert(writer.write().await?);
        }
        let processes = cluster.running();
        let servers = processes["servers"].as_array().ok_or("no servers are running")?;
        let pid = servers.iter().find(|server| server["name"] == *leader).and_then(|server| server["pid"].as_u64());
        let began = Instant::now();
        kill(u32::try_from(pid.ok_or("the leader has no process")?)?)?;
        acknowledged.insert(writer.write().await?);
        times.push(began.elapsed());
        let history: BTreeSet<Revision> =
            cluster.client.history().await?.entries.iter().map(|entry| entry.revision).collect();
        acknowledged_writes += acknowledged.len();
        lost_writes += acknowledged.difference(&history).count();
        all_servers_run(&cluster).await?;
    }
    let measures = "kill -9 of the leader until the next write is acknowledged";
    let times = Times::new("leader-kill", measures, Duration::from_secs(1), times);
    Ok(LeaderKill { times, acknowledged_writes, lost_writes })
}

/// Waits until `icefield dev` has restarted the killed server and it takes part again.
async fn all_servers_run(cluster: &DevCluster) -> Result<(), Failure> {
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(30) {
        let processes = cluster.running();
        let servers = processes["servers"].as_array().ok_or("no servers are running")?;
        if servers.iter().all(|server| server["pid"].is_u64()) {
            // The restarted server needs a moment to catch up with the log.
            tokio::time::sleep(Duration::from_millis(500)).await;
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err("the killed server was not restarted".into())
}

/// Commits writes one after the other. Each changes a label of the nodes, which restarts no replica.
struct LabelWriter {
    client: Client,
    spec: Spec,
    number: u64,
}

impl LabelWriter {
    /// Repeats a write until it is acknowledged, and returns the revision of its spec.
    async fn write(&mut self) -> Result<Revision, Failure> {
        self.number += 1;
        for node in self.spec.nodes.values_mut() {
            node.machine.labels.insert("write".into(), self.number.to_string());
        }
        let request = ApplyRequest::unconditional(self.spec.clone());
        let began = Instant::now();
        loop {
            match self.client.apply(&request).await {
                Ok(applied) => return Ok(applied.revision),
                Err(error) if began.elapsed() > Duration::from_secs(30) => return Err(error.into()),
                Err(_) => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        }
    }
}
