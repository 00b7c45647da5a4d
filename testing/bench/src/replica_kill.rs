use std::time::{Duration, Instant};

use icefield_api::{ReplicaState, Status};

use crate::dev_cluster::{DevCluster, all_healthy, kill};
use crate::statistics::Times;
use crate::{Common, Failure};

/// Measures the time from `kill -9` of a replica until it is healthy again. The replicas are killed in turn.
pub(crate) async fn measure(common: &Common, runs: usize) -> Result<Times, Failure> {
    let cluster = DevCluster::start(common, "hello")?;
    let mut times = Vec::new();
    for run in 0..runs {
        let status = cluster.until(all_healthy).await?;
        let service = &status.services[0];
        let replica = &service.replicas[run % service.replicas.len()];
        let index = replica.index;
        let before = replica.pid.ok_or("a healthy replica has a process")?;
        let again = |status: &Status| {
            let replica = status.services[0].replicas.iter().find(|replica| replica.index == index);
            replica.is_some_and(|replica| replica.state == ReplicaState::Healthy && replica.pid != Some(before))
        };
        let began = Instant::now();
        kill(before)?;
        cluster.until(again).await?;
        times.push(began.elapsed());
        // A replica that exits twice within two seconds is restarted with a backoff, which this benchmark does not measure.
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
    let measures = "kill -9 of a replica until the status shows it healthy with another process";
    Ok(Times::new("replica-kill", measures, Duration::from_millis(500), times))
}
