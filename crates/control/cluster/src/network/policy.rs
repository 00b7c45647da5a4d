//! The translation of `allow()` rules into the callers of each service.

use std::collections::{BTreeMap, BTreeSet};

use icefield_plan::NetworkService;
use icefield_spec::{Run, ServiceName, Spec, Unit};

use crate::State;

/// Returns each service and job with its policy and names, and without replicas.
pub(super) fn declared_services(state: &State, spec: &Spec) -> BTreeMap<ServiceName, NetworkService> {
    let job = NetworkService { open_to_namespace: true, ..NetworkService::default() };
    let mut services: BTreeMap<_, _> = spec.jobs.keys().map(|name| (name.clone(), job.clone())).collect();
    // The mesh proxy is on every node, and talks to others only on behalf of services that are connected anyway.
    for (name, service) in spec.services.iter().filter(|(_, service)| !matches!(service.unit.run, Run::Mesh {})) {
        let mesh = spec.mesh_member(name).and(spec.mesh.as_deref());
        let declared = NetworkService {
            dns: Some(service.dns.clone()),
            virtual_address: state.network.virtual_address(name),
            replicas: Vec::new(),
            open_to_namespace: service.allow.is_empty() || mesh.is_some_and(|mesh| mesh.report_only),
            callers: service.allow.iter().map(|rule| (rule.caller.clone(), rule.port.clone())).collect(),
            in_mesh: mesh.is_some(),
            mesh_only: mesh.is_some_and(|mesh| !mesh.permissive),
        };
        services.insert(name.clone(), declared);
    }
    // The fleet's services may call into namespaces. They must name their targets, or each of their nodes would peer with all others.
    for (caller, unit) in spec.units().filter(|(caller, _)| caller.namespace().is_none()) {
        // During a rollout, the old revision still calls what it has named.
        let running = state.services.get(caller).into_iter().flat_map(|record| record.units.values());
        for name in running.map(|planned| &*planned.unit).chain([unit]).flat_map(|unit| used_by(spec, caller, unit)) {
            if let Some(service) = services.get_mut(name)
                && service.open_to_namespace
                && name.namespace().is_some()
            {
                service.callers.insert((caller.clone(), None));
            }
        }
    }
    services
}

/// Returns the services that `caller` names in `uses`, in templates and in routes.
pub(super) fn used_by<'s>(spec: &'s Spec, caller: &ServiceName, unit: &Unit) -> BTreeSet<&'s ServiceName> {
    let used = unit.peers().into_iter().filter_map(|used| spec.find_service(&used, caller.namespace()).ok());
    let gateway = spec.gateway(caller);
    used.chain(gateway.into_iter().flat_map(|gateway| gateway.services())).collect()
}
