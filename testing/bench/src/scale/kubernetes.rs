//! The time to schedule pending replicas, compared with kube-scheduler on a real API server.

use icefield_spec::Spec;
use serde::Serialize;
use serde_json::json;

use super::agent_processes::AgentCommand;
use super::{PLACE, SETTLE_TIME, ScaleRun, allow_connections, apply, spec};
use crate::dev_cluster::binary;
use crate::machine::Machine;
use crate::{Common, Failure, kubernetes_scheduler};

/// The size of the fleet, and the number of rounds.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct KubernetesArguments {
    /// Number of nodes
    #[arg(long, default_value_t = 1_000)]
    nodes: u32,
    /// Number of replicas, in services of 500 that have at most one on a node
    #[arg(long, default_value_t = 5_000)]
    replicas: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// API rate limit of kube-scheduler, in requests per second; its default is 50
    #[arg(long, default_value_t = 5_000)]
    qps: u32,
}

/// The duration of each round, in seconds.
#[derive(Debug, Serialize)]
pub(crate) struct SchedulingTimes {
    /// From the apply until three servers have stored the placement and all agents have their node configs.
    icefield: Vec<f64>,
    /// From the start of the scheduler until one API server has stored the last binding. The pods exist before.
    kubernetes: Vec<f64>,
    machine: Machine,
}

pub(crate) async fn measure(common: &Common, arguments: KubernetesArguments) -> Result<SchedulingTimes, Failure> {
    let KubernetesArguments { nodes, replicas, runs, qps } = arguments;
    allow_connections()?;
    let declared = spec(nodes, replicas)?;
    let mut reports = SchedulingTimes { icefield: Vec::new(), kubernetes: Vec::new(), machine: Machine::this() };
    for _ in 0..runs {
        let mut run = ScaleRun::start(&binary(common)?, nodes).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        let client = run.servers.client.clone();
        let place = apply(&client, declared.clone());
        run.phase(PLACE, AgentCommand::Count, place, |counts| counts.replicas == replicas as usize).await?;
        reports.icefield.extend(run.phases.last().map(|phase| phase.seconds));
        drop(run);
        let pods = as_containers(declared.clone())?.resolve();
        // Its client blocks, so it must not run on a runtime thread.
        let schedule = move || kubernetes_scheduler::schedule(&pods, None, qps).map_err(|failure| failure.to_string());
        reports
            .kubernetes
            .push(std::thread::spawn(schedule).join().map_err(|_| "the benchmark thread panicked")??.seconds);
    }
    Ok(reports)
}

fn as_containers(mut spec: Spec) -> Result<Spec, Failure> {
    spec.cluster = "bench".parse()?;
    for service in spec.services.values_mut() {
        service.unit.run = serde_json::from_value(json!({ "kind": "container", "image": "app:1" }))?;
    }
    Ok(spec)
}
