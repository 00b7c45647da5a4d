use icefield_api::{Condition, ConditionKind, Severity};
use icefield_spec::{Allow, Permission, ServiceName, Spec, Unit};

use super::policy::used_by;
use crate::State;

/// Returns the problems of the cluster network.
pub(crate) fn conditions(state: &State) -> Vec<Condition> {
    let (Some(spec), Some(settings)) = (&state.spec, state.network.settings) else { return Vec::new() };
    let mut conditions = Vec::new();
    for (node, record) in state.nodes.iter().filter(|(_, record)| !record.lost) {
        if record.link.key.is_some() && state.network.subnet(record).is_none() {
            let message = format!("node {node}: the cluster network {} has no subnet left", settings.range);
            let condition =
                Condition::new(ConditionKind::NetworkUnavailable, Severity::Page, format!("node/{node}"), message);
            conditions.push(condition.hint("declare a larger range with network(range = …)"));
        }
    }
    // Without root, nothing restricts plain programs.
    let restricts_programs = state.nodes.values().any(|record| record.routes_for_host());
    let callers = spec.units().filter(|(_, unit)| restricts_programs || unit.run.has_own_network());
    conditions.extend(callers.filter_map(|(caller, unit)| denied_call(spec, caller, unit)));
    if restricts_programs && spec.mesh.as_ref().is_some_and(|mesh| !mesh.permissive) {
        conditions.extend(spec.services.keys().filter_map(|name| closed_by_mesh(spec, name)));
    }
    conditions
}

/// Reports a published port that a strict mesh closes.
fn closed_by_mesh(spec: &Spec, name: &ServiceName) -> Option<Condition> {
    let unit = &spec.mesh_member(name)?.unit;
    let port = unit.ports.keys().find(|port| unit.published(port).is_some())?;
    let message = format!("{name} publishes its port {port}, but accepts only calls through the strict mesh");
    let condition = Condition::new(ConditionKind::CallDenied, Severity::Ticket, format!("service/{name}"), message);
    Some(condition.hint(format!("use a gateway instead, or mesh(exclude = [\"{name}\"])")))
}

/// Reports a declared use that the network rejects. The mesh reports the calls to its own services as they happen.
fn denied_call(spec: &Spec, caller: &ServiceName, unit: &Unit) -> Option<Condition> {
    let target = used_by(spec, caller, unit).into_iter().find(|name| {
        let Some(service) = spec.services.get(*name) else { return false };
        let is_closed = |port| {
            !service.unit.is_public(port)
                && Allow::permission(&service.allow, caller, name, port) == Permission::Nothing
        };
        spec.mesh_member(name).is_none() && !service.unit.ports.is_empty() && service.unit.ports.keys().all(is_closed)
    })?;
    let object = if spec.jobs.contains_key(caller) { "job" } else { "service" };
    let message = format!("{caller} uses {target}, which does not allow its calls");
    let condition = Condition::new(ConditionKind::CallDenied, Severity::Ticket, format!("{object}/{caller}"), message);
    Some(
        condition
            .hint(format!("add {} to the file of {target}", Allow::everything(caller.clone()).to_starlark(target))),
    )
}
