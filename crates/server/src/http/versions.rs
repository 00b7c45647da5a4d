//! Checks that all servers and agents are new enough for the settings of a spec.

use icefield_api::ErrorCode;
use icefield_cluster::state::{AUTOSCALED, CLOCKS, MEASURED_TRAFFIC, RESERVATIONS};
use icefield_plan::{RECEIVER_SCHEMA, SIZES_SCHEMA};
use icefield_spec::{Rules, Spec, TimeSync};

use super::app::App;
use super::failure::Failure;

/// Refuses receivers, PTP and conditions on clocks, unless all servers know them, and receivers unless all agents do.
pub(super) async fn check_clocks(app: &App, spec: &Spec) -> Result<(), Failure> {
    let sources = || spec.bases.values().filter_map(|base| base.time.as_ref());
    let is_new = sources().any(|time| !matches!(time, TimeSync::Ntp { every: None, .. }))
        || spec.required_clocks().next().is_some()
        || spec.services.values().any(|service| service.deadline_from.is_some());
    if is_new && !app.all_know(CLOCKS).await {
        let message =
            "a server is silent, or runs an earlier version, which knows no errors of clocks; upgrade it first";
        return Err(Failure::new(ErrorCode::Conflict, message));
    }
    if sources().any(|time| matches!(time, TimeSync::Gps(_)))
        && let Some(node) = app.group.state().await.node_before(RECEIVER_SCHEMA)
    {
        let message = format!("the agent of {node} runs an earlier version, which knows no gps(); upgrade it first");
        return Err(Failure::new(ErrorCode::Conflict, message));
    }
    Ok(())
}

/// Refuses traffic as a cost in a mesh, sizes by `auto()` and risks of nodes, unless all servers and agents know them.
pub(super) async fn check_adaptive(app: &App, spec: &Spec) -> Result<(), Failure> {
    let is_measured = spec.mesh.as_ref().is_some_and(|mesh| mesh.locality);
    if is_measured && !app.all_know(MEASURED_TRAFFIC).await {
        let message = "a server is silent, or runs an earlier version, whose mesh knows no locality; upgrade it first";
        return Err(Failure::new(ErrorCode::Conflict, message));
    }
    let talks =
        is_measured || spec.mesh.is_some() && spec.services.values().any(|service| !service.rules.talks_to.is_empty());
    if talks && let Some(node) = app.group.state().await.node_before(icefield_plan::TRAFFIC_SCHEMA) {
        let message = format!(
            "the agent of {node} runs an earlier version, whose mesh knows no talks_to or locality; upgrade it first"
        );
        return Err(Failure::new(ErrorCode::Conflict, message));
    }
    if spec.policy.risks.is_none() && spec.services.values().all(|service| service.unit.autosize.is_none()) {
        return Ok(());
    }
    let older = match app.group.state().await.node_before(SIZES_SCHEMA) {
        Some(node) => format!("the agent of {node}"),
        None if app.all_know(AUTOSCALED).await => return Ok(()),
        None => "a server is silent, or".to_owned(),
    };
    let message = format!(
        "{older} runs an earlier version, which knows no sizes by auto() and no risks of nodes; upgrade it first"
    );
    Err(Failure::new(ErrorCode::Conflict, message))
}

/// Refuses gangs and a rule for rebalancing, unless all servers know them.
pub(super) async fn check_gangs(app: &App, spec: &Spec) -> Result<(), Failure> {
    let is_new = |rules: &Rules| rules.gang;
    let any = spec.policy.rebalance.is_some()
        || spec.services.values().any(|service| is_new(&service.rules))
        || spec.jobs.values().any(|job| is_new(&job.rules));
    if any && !app.all_know(RESERVATIONS).await {
        let message = "a server is silent, or runs an earlier version, which knows no gangs and no rule for \
                       rebalancing; upgrade it first";
        return Err(Failure::new(ErrorCode::Conflict, message));
    }
    Ok(())
}
