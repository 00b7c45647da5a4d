//! A tenant's share of the limits that validation sets for the whole cluster. It covers all of the tenant's environments.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{ApplyRequest, ErrorBody, ErrorCode};
use icefield_spec::{Bytes, Name, Objective, Service, ServiceName, Spec};
use serde::Serialize;

use crate::State;

const MAX_REQUEST_SIZE: u64 = 4 << 20;

/// Refuses an oversized spec from a deployer of `namespaces`, before any time is spent on validating it.
///
/// # Errors
/// The response to send.
pub fn check_request_size(state: &State, request: &ApplyRequest, namespaces: &BTreeSet<Name>) -> Result<(), ErrorBody> {
    if namespaces.is_empty() {
        return Ok(());
    }
    // A tenant in the fleet's file sends all of that file.
    let fleet = if request.declaration.is_none() { json_size(&state.spec) } else { 0 };
    if json_size(&request.spec) <= fleet + MAX_REQUEST_SIZE {
        return Ok(());
    }
    let message = format!("the spec is larger than {}; put large files into a package", Bytes::new(MAX_REQUEST_SIZE));
    Err(ErrorBody::new(ErrorCode::TooLarge, message))
}

/// Describes each budget of the tenant with these namespaces that `after` exceeds, unless `before` used as much.
pub(super) fn exceeded_budgets(before: Option<&Spec>, after: &Spec, namespaces: &BTreeSet<Name>) -> Vec<String> {
    let granted = namespaces.iter().filter_map(|own| after.namespaces.get(own)?.replicas).max().unwrap_or(0);
    let old = before.map(|spec| Usage::of(spec, namespaces)).unwrap_or_default();
    let new = Usage::of(after, namespaces);
    let budgets = [
        ("services, jobs and log sinks", old.workloads, new.workloads, 5_000),
        ("replicas", old.replicas, new.replicas, after.max_replicas() / 10 + u64::from(granted)),
        ("objectives", old.objectives, new.objectives, Objective::PER_NAMESPACE.max(Objective::MOST / 4) as u64),
        ("uses of fixed ports", old.used_ports, new.used_ports, 20_000),
        ("units of resources", old.resources, new.resources, 1 << 53),
        ("bytes of specs", old.bytes, new.bytes, 16 << 20),
    ];
    let exceeded = budgets.into_iter().filter(|(_, old, new, limit)| new > limit && new > old);
    exceeded
        .map(|(what, _, new, limit)| format!("your namespaces would have {new} {what}; the limit is {limit}"))
        .collect()
}

#[derive(Default)]
struct Usage {
    workloads: u64,
    replicas: u64,
    objectives: u64,
    used_ports: u64,
    /// The sum over all kinds of resources, each in its base unit. It is limited only so that no total can overflow.
    resources: u64,
    bytes: u64,
}

impl Usage {
    fn of(spec: &Spec, namespaces: &BTreeSet<Name>) -> Self {
        let services = owned(&spec.services, namespaces);
        let jobs = owned(&spec.jobs, namespaces);
        let sinks = owned(&spec.log_sinks, namespaces);
        let nodes = spec.node_count();
        let replicas = |service: &Service| if service.daemon { nodes } else { service.most_replicas().into() };
        let mut usage = Self {
            workloads: (services.len() + jobs.len() + sinks.len()) as u64,
            replicas: services.iter().map(|service| replicas(service)).sum(),
            objectives: services.iter().map(|service| service.objectives.len() as u64).sum(),
            bytes: json_size(&(&services, &jobs, &sinks)),
            ..Self::default()
        };
        let units = services.iter().map(|service| (&service.unit, replicas(service).max(1)));
        for (unit, replicas) in units.chain(jobs.iter().map(|job| (&job.unit, 1))) {
            usage.used_ports += unit.used_ports.values().map(|ports| ports.len() as u64).sum::<u64>();
            let sizes = unit.volumes.values().filter_map(|volume| volume.size).chain([unit.memory]).map(Bytes::get);
            for amount in sizes.chain(unit.resources.values().map(|amount| amount.get())).chain([unit.cpu.millis()]) {
                usage.resources = usage.resources.saturating_add(amount.saturating_mul(replicas));
            }
        }
        usage
    }
}

fn owned<'a, T>(all: &'a BTreeMap<ServiceName, T>, namespaces: &BTreeSet<Name>) -> Vec<&'a T> {
    let own = all.iter().filter(|(name, _)| name.namespace().is_some_and(|own| namespaces.contains(own)));
    own.map(|(_, workload)| workload).collect()
}

fn json_size(value: &impl Serialize) -> u64 {
    serde_json::to_vec(value).map_or(0, |json| json.len() as u64)
}
