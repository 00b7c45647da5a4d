//! A tenant's share of the limits that validation sets for the whole cluster. It covers all of the tenant's environments.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{ApplyRequest, ErrorBody, ErrorCode};
use icefield_spec::{Bytes, Name, Objective, Route, Service, ServiceName, Spec};
use serde::Serialize;
use serde_json::Value;

use crate::State;

const MAX_REQUEST_SIZE: u64 = 4 << 20;
/// Validation copies the keys on the path to a problem, once for each problem.
const MAX_KEY_LEN: usize = 512;

/// Rejects an oversized spec from a deployer of `namespaces`, before any time is spent on validating it.
///
/// # Errors
/// The response to send.
pub fn check_request_size(state: &State, request: &ApplyRequest, namespaces: &BTreeSet<Name>) -> Result<(), ErrorBody> {
    if namespaces.is_empty() {
        return Ok(());
    }
    // A tenant in the fleet's file sends all of that file.
    let fleet = if request.stack.is_none() { json_size(&state.spec) } else { 0 };
    let message = if json_size(&request.spec) > fleet + MAX_REQUEST_SIZE {
        format!("the spec is larger than {}; put large files into a package", Bytes::new(MAX_REQUEST_SIZE))
    } else if serde_json::to_value(&request.spec).is_ok_and(|spec| has_long_key(&spec)) {
        format!("a name in the spec is longer than {MAX_KEY_LEN} bytes")
    } else {
        return Ok(());
    };
    Err(ErrorBody::new(ErrorCode::TooLarge, message))
}

/// Describes each budget of the tenant with these namespaces that `after` exceeds, unless `before` used as much.
pub(super) fn exceeded_budgets(before: Option<&Spec>, after: &Spec, namespaces: &BTreeSet<Name>) -> Vec<String> {
    let granted = namespaces.iter().filter_map(|own| after.namespaces.get(own)?.replicas).max().unwrap_or(0);
    let old = before.map(|spec| TenantUsage::of(spec, namespaces)).unwrap_or_default();
    let new = TenantUsage::of(after, namespaces);
    let budgets = [
        ("services, jobs and log sinks", old.workloads, new.workloads, 5_000),
        ("replicas", old.replicas, new.replicas, after.max_replicas() / 10 + u64::from(granted)),
        (
            "objectives",
            old.objectives,
            new.objectives,
            Objective::MAX_PER_NAMESPACE.max(Objective::MAX_TOTAL / 4) as u64,
        ),
        ("uses of fixed ports", old.used_ports, new.used_ports, 20_000),
        // A node has 12,000 dynamic ports, and mesh addresses for 4,096 services.
        ("dynamic ports in one replica", old.dynamic_ports, new.dynamic_ports, 32),
        ("different services in uses", old.used_services, new.used_services, 1_000),
        // These go into the config of the shared gateway, and each host name may need a certificate.
        ("routes", old.routes, new.routes, 500),
        ("bytes of routes", old.route_bytes, new.route_bytes, 256 << 10),
        ("secrets in routes", old.route_secrets, new.route_secrets, 64),
        ("host names", old.hosts, new.hosts, 100 + u64::from(after.push_policy().stacks)),
        ("units of resources", old.resources, new.resources, 1 << 53),
        ("bytes of specs", old.bytes, new.bytes, 16 << 20),
    ];
    let exceeded = budgets.into_iter().filter(|(_, old, new, limit)| new > limit && new > old);
    exceeded
        .map(|(what, _, new, limit)| format!("your namespaces would have {new} {what}; the limit is {limit}"))
        .collect()
}

#[derive(Default)]
struct TenantUsage {
    workloads: u64,
    replicas: u64,
    objectives: u64,
    used_ports: u64,
    dynamic_ports: u64,
    used_services: u64,
    routes: u64,
    route_bytes: u64,
    route_secrets: u64,
    hosts: u64,
    /// The sum over all kinds of resources, each in its base unit. It is limited only so that no total can overflow.
    resources: u64,
    bytes: u64,
}

impl TenantUsage {
    fn of(spec: &Spec, namespaces: &BTreeSet<Name>) -> Self {
        let services = owned(&spec.services, namespaces);
        let jobs = owned(&spec.jobs, namespaces);
        let sinks = owned(&spec.log_sinks, namespaces);
        let nodes = spec.node_count();
        let replicas = |service: &Service| if service.daemon { nodes } else { service.max_replicas().into() };
        let routes: Vec<&Route> = services.iter().flat_map(|service| service.routes.iter().flatten()).collect();
        let route_secrets = spec.ingress.secrets.values().filter(|secret| namespaces.contains(&secret.namespace));
        let hosts: BTreeSet<&String> = spec
            .ingress
            .routes
            .iter()
            .filter(|route| route.service.namespace().is_some_and(|own| namespaces.contains(own)))
            .map(|route| &route.host)
            .collect();
        let mut usage = Self {
            routes: routes.len() as u64,
            route_bytes: json_size(&routes),
            route_secrets: route_secrets.count() as u64,
            hosts: hosts.len() as u64,
            workloads: (services.len() + jobs.len() + sinks.len()) as u64,
            replicas: services.iter().map(|service| replicas(service)).sum(),
            objectives: services.iter().map(|service| service.objectives.len() as u64).sum(),
            bytes: json_size(&(&services, &jobs, &sinks)),
            ..Self::default()
        };
        let gateways = services.iter().filter_map(|service| service.gateway.as_ref());
        let mut routed: BTreeSet<_> = gateways.flat_map(|gateway| gateway.services()).collect();
        routed.extend(routes.iter().flat_map(|route| route.backends()).map(|backend| &backend.service));
        let mut used = BTreeSet::new();
        let units = services.iter().map(|service| (&service.namespace, &service.unit, replicas(service).max(1)));
        for (namespace, unit, replicas) in units.chain(jobs.iter().map(|job| (&job.namespace, &job.unit, 1))) {
            used.extend(unit.uses.iter().map(|service| (namespace, service)));
            let dynamic_ports = unit.host_ports().values().filter(|port| port.number().is_none()).count();
            usage.dynamic_ports = usage.dynamic_ports.max(dynamic_ports as u64);
            usage.used_ports += unit.used_ports.values().map(|ports| ports.len() as u64).sum::<u64>();
            let sizes = unit.volumes.values().filter_map(|volume| volume.size).chain([unit.memory]).map(Bytes::get);
            for amount in sizes.chain(unit.resources.values().map(|amount| amount.get())).chain([unit.cpu.millis()]) {
                usage.resources = usage.resources.saturating_add(amount.saturating_mul(replicas));
            }
        }
        Self { used_services: (used.len() + routed.len()) as u64, ..usage }
    }
}

fn owned<'a, T>(all: &'a BTreeMap<ServiceName, T>, namespaces: &BTreeSet<Name>) -> Vec<&'a T> {
    let own = all.iter().filter(|(name, _)| name.namespace().is_some_and(|own| namespaces.contains(own)));
    own.map(|(_, workload)| workload).collect()
}

fn json_size(value: &impl Serialize) -> u64 {
    serde_json::to_vec(value).map_or(0, |json| json.len() as u64)
}

fn has_long_key(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(key, value)| key.len() > MAX_KEY_LEN || has_long_key(value)),
        Value::Array(items) => items.iter().any(has_long_key),
        _ => false,
    }
}
