//! The HTTP routes of services and gateways, with their URLs and conditions.

use std::collections::BTreeMap;

use icefield_api::{Condition, ConditionKind, RouteList, RouteStatus, SCHEMA, Severity};
use icefield_spec::{Gateway, RouteRejection, ServiceName, ServiceRoute, Spec};

use crate::State;

/// Returns all HTTP routes, without their certificates, which are sealed.
pub fn routes(state: &State) -> RouteList {
    let Some(spec) = state.spec.as_deref() else {
        return RouteList { schema: SCHEMA, routes: Vec::new(), domain: None, gateway_nodes: BTreeMap::new() };
    };
    let shared = spec.shared_gateway();
    let mut routes = Vec::new();
    for route in &spec.ingress.routes {
        let gateway = if route.rejection == Some(RouteRejection::NoGateway) { None } else { shared };
        routes.push(route_status(state, spec, gateway, route.clone()));
    }
    for (name, gateway) in spec.declared_gateways() {
        for route in &gateway.routes {
            // A tenant must not add URLs to the application of another.
            let is_own = |service: &&ServiceName| name.namespace().is_none() || name.namespace() == service.namespace();
            let missing = route.backends().find(|backend| spec.backend_port(backend).is_none());
            let route = ServiceRoute {
                service: route.backends().map(|backend| &backend.service).find(is_own).unwrap_or(name).clone(),
                host: route.host.clone(),
                path: route.path.clone(),
                rejection: missing.map(|backend| RouteRejection::NoBackend(backend.service.clone())),
            };
            routes.push(route_status(state, spec, Some(name), route));
        }
    }
    let domain = shared.and_then(|name| spec.gateway(name)?.domain.clone());
    let mut gateway_nodes = BTreeMap::new();
    for (name, _) in spec.declared_gateways() {
        let replicas = state.placed.placement().service(name.as_str());
        gateway_nodes.insert(name.clone(), replicas.map(|(_, assignment)| assignment.node.clone()).collect());
    }
    RouteList { schema: SCHEMA, routes, domain, gateway_nodes }
}

fn route_status(state: &State, spec: &Spec, gateway: Option<&ServiceName>, route: ServiceRoute) -> RouteStatus {
    RouteStatus {
        url: gateway.and_then(|gateway| url(state, spec, gateway, &route)),
        stack: spec.declared_by.get(&route.service).cloned(),
        gateway: gateway.cloned(),
        host: route.host,
        path: route.path,
        service: route.service,
        rejection: route.rejection.as_ref().map(ToString::to_string),
        certificate: None,
    }
}

fn url(state: &State, spec: &Spec, gateway: &ServiceName, route: &ServiceRoute) -> Option<String> {
    if route.rejection.is_some() || route.host.is_empty() || route.host.starts_with('*') {
        return None;
    }
    let ports = &spec.services.get(gateway)?.unit.ports;
    let (scheme, default_port) =
        if ports.contains_key(Gateway::HTTPS) { (Gateway::HTTPS, 443) } else { (Gateway::HTTP, 80) };
    let port = ports.get(scheme)?.number().or_else(|| {
        let (_, assignment) = state.placed.placement().service(gateway.as_str()).next()?;
        assignment.ports.get(scheme).copied()
    })?;
    let port = if port == default_port { String::new() } else { format!(":{port}") };
    Some(format!("{scheme}://{}{port}{}", route.host, route.path.trim_end_matches('*')))
}

/// Returns the conditions for rejected routes, and for routes and SLOs of the fleet whose service no team has deployed.
pub(super) fn route_conditions(spec: &Spec) -> Vec<Condition> {
    let mut all = Vec::new();
    let mut raise = |kind, service: &ServiceName, message: String| {
        all.push(Condition::new(kind, Severity::Ticket, format!("service/{service}"), message));
    };
    for route in &spec.ingress.routes {
        if let Some(error) = route.error() {
            raise(ConditionKind::RouteRejected, &route.service, error);
        }
    }
    for name in spec.ingress.gateways.keys().filter(|name| !spec.declared_by.contains_key(*name)) {
        let Some(gateway) = spec.services.get(name).and_then(|service| service.gateway.as_ref()) else { continue };
        if let Some(missing) = gateway.backends().find(|backend| spec.backend_port(backend).is_none()) {
            let rejection = RouteRejection::NoBackend(missing.service.clone());
            raise(ConditionKind::DanglingReference, name, format!("a route of {name} has no backend: {rejection}"));
        }
    }
    for (name, objectives) in &spec.stack_objectives {
        let needs_metrics = objectives.values().any(|objective| objective.latency.is_some());
        let reason = match spec.services.get(name) {
            None => "is not deployed",
            Some(service) if needs_metrics && service.metrics.is_none() => "has no metrics to measure latency with",
            Some(_) => continue,
        };
        raise(ConditionKind::DanglingReference, name, format!("the fleet has an SLO for {name}, which {reason}"));
    }
    all
}
