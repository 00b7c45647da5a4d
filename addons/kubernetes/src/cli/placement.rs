//! `explain` and `rebalance`. Both feed the engine with the cluster as this user sees it.

use std::time::Instant;

use icefield::platform::{Intent, OnArgs, RebalanceTask, SolverArg, UNFINISHED, confirm};
use icefield::render::{Table, count};
use icefield::{CommandError, output, render};
use icefield_api::{ExplainedReplica, ServiceExplanation};
use icefield_placement::{Effort, Improvement, Solver};
use icefield_spec::{ReplicaIndex, ServiceName};
use serde_json::json;

use super::{ambiguous, connect};
use crate::controller::has_leader;
use crate::model::{Move, PodInfo, Snapshot};
use crate::prometheus::{Prometheus, now};
use crate::solvers::{Qaoa, built_in};

pub(crate) async fn explain(
    on: &OnArgs,
    service: &ServiceName,
    index: Option<ReplicaIndex>,
    json: bool,
) -> Result<u8, CommandError> {
    let snapshot = Snapshot::read(&connect(on).await?).await?;
    // `batch/worker` is in the namespace `batch`, or in the namespace that a stack maps it to.
    let fits = |namespace: &&str| match (on.namespace.as_ref().map(|own| own.as_str()), service.namespace()) {
        (Some(first), Some(own)) => *namespace == format!("{first}-{own}"),
        (Some(first), None) => *namespace == first,
        (None, Some(own)) => *namespace == own || namespace.ends_with(&format!("-{own}")),
        (None, None) => true,
    };
    let mut namespaces: Vec<&str> = snapshot.namespaces_with(service.name()).into_iter().filter(fits).collect();
    // Pod names are accepted too, since that is what kubectl shows.
    let is_named = |pod: &PodInfo| pod.id.name == service.name() && fits(&pod.id.namespace.as_str());
    let named: Vec<_> = snapshot.pods.iter().filter(|pod| namespaces.is_empty() && is_named(pod)).collect();
    namespaces.extend(named.iter().map(|pod| pod.id.namespace.as_str()));
    let group = named.first().map_or(service.name(), |pod| &pod.group);
    let mut explained = match namespaces[..] {
        [] => {
            return Err(CommandError::new(format!("no pods found for pod, service or controller {service}")));
        }
        [only] => snapshot.explain(only, group),
        _ => return Err(ambiguous(service.as_str(), &namespaces)),
    };
    explained.retain(|(_, explanation)| index.is_none_or(|index| explanation.replica.index == index));
    explained.retain(|(pod, _)| named.is_empty() || is_named(pod));
    let service: &ServiceName = &match group.parse() {
        Ok(group) if !named.is_empty() => group,
        _ => service.clone(),
    };
    let mut pods = Table::new(["REPLICA", "POD"]);
    let replicas = explained.into_iter().map(|(pod, mut explanation)| {
        explanation.replica.service = service.clone();
        pods.row([explanation.replica.to_string(), format!("{}/{}", pod.id.namespace, pod.id.name)]);
        let decided = pod.reason.clone().unwrap_or_else(|| "scheduled by kube-scheduler".into());
        ExplainedReplica { decided: Some(icefield::paint::one_line(decided)), lost: false, explanation }
    });
    let answer = ServiceExplanation {
        schema: 1,
        service: service.clone(),
        replicas: replicas.collect(),
        scaling: None,
        stale: None,
    };
    if json {
        output::json(&answer)
    } else {
        output::print(&format!("{}\n{}", pods.render(), render::explanation(&answer, " --on kubernetes")))
    }
    .map(|()| 0)
}

/// Searches for a better layout with the task's solver.
fn search(snapshot: &Snapshot, task: &RebalanceTask<'_>) -> Result<(Improvement, Vec<Move>), CommandError> {
    let RebalanceTask { on, search_time, max_moves, solver, .. } = *task;
    let is_in_scope = |pod: &PodInfo| on.namespace.as_ref().is_none_or(|own| *own == pod.id.namespace.as_str());
    let qaoa = Qaoa::new(search_time.as_secs());
    let solvers: &[&dyn Solver] = match solver {
        SolverArg::BuiltIn(choice) => built_in(choice),
        SolverArg::Qaoa => &[&qaoa],
    };
    let start = Instant::now();
    let stop = || start.elapsed() >= search_time;
    let spent = || start.elapsed().div_duration_f64(search_time);
    let moves = Some(max_moves.map_or((snapshot.pods.len() / 10).max(10), |max| max as usize));
    let effort = Effort { seed: 1, threads: 1, steps: None, moves, stop: &stop, spent: Some(&spent) };
    let found = snapshot.improve(&is_in_scope, solvers, &effort);
    qaoa.finish()?;
    Ok(found)
}

/// Proposes evictions, and makes them unless the task only plans.
pub(crate) async fn rebalance(task: &RebalanceTask<'_>) -> Result<u8, CommandError> {
    let api = connect(task.on).await?;
    let mut snapshot = Snapshot::read(&api).await?;
    if let Some(url) = task.prometheus {
        snapshot.usage = Prometheus::new(url)?.cpu_usage(now()).await?;
    }
    let (found, moves) = search(&snapshot, task)?;
    let before = found.before.points();
    let after = found.after.points();
    let Intent::Apply { yes, follow } = task.intent else {
        let moves: Vec<_> = moves.iter().map(|own| json!({ "pod": own.pod.id, "to": own.to })).collect();
        return output::json(&json!({ "schema": 1, "before": before, "after": after, "moves": moves })).map(|()| 0);
    };
    if moves.is_empty() {
        return output::line(&format!("No better placement found. The current one costs {before:.2} points."))
            .map(|()| 0);
    }
    let mut table = Table::new(["POD", "TO", "BECAUSE"]);
    for own in &moves {
        table.row([format!("{}/{}", own.pod.id.namespace, own.pod.id.name), own.to.clone(), own.reason.clone()]);
    }
    let evictions = count(moves.len() as u64, "eviction");
    output::print(&format!(
        "{}\nThe current placement costs {before:.2} points; {evictions} would reduce that to {after:.2}.\n",
        table.render()
    ))?;
    if !has_leader(&api).await {
        return Err(CommandError::new(
            "cannot steer replacement pods to these nodes: the Icefield scheduler is not running",
        )
        .hint("`icefield kubernetes scheduler install`"));
    }
    let limit = follow
        .ok_or_else(|| CommandError::new("--no-wait is not supported: this command performs the evictions itself"))?;
    confirm(yes, "Evict these pods one at a time?")?;
    let deadline = tokio::time::Instant::now() + limit;
    for own in &moves {
        let late = |_| {
            let message = format!(
                "timed out waiting for {} to be replaced; its PodDisruptionBudget may be blocking the eviction",
                own.pod.id
            );
            CommandError::new(message).code(UNFINISHED)
        };
        tokio::time::timeout_at(deadline, crate::rebalance::execute(&api, own)).await.map_err(late)??;
        output::line(&format!("{} is replaced", own.pod.id.name))?;
    }
    Ok(0)
}
