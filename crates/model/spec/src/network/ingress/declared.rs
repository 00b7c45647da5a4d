//! Collects the routes that services declare, and gives them their host names.

use std::collections::{BTreeMap, BTreeSet};

use super::hosts::{is_granted, label};
use super::{RouteRejection, ServiceRoute};
use crate::{Backend, Gateway, Name, Route, RouteAction, Service, ServiceName, Spec, StackName};

/// A service's route, with the full names of its backends.
pub(super) struct DeclaredRoute<'a> {
    pub(super) service: &'a ServiceName,
    pub(super) route: Route,
    /// True if the host name is derived from the namespace, and so needs no grant.
    pub(super) has_generated_host: bool,
}

impl DeclaredRoute<'_> {
    pub(super) fn outcome(&self, rejection: Option<RouteRejection>) -> ServiceRoute {
        let Route { host, path, .. } = &self.route;
        ServiceRoute { service: self.service.clone(), host: host.clone(), path: path.clone(), rejection }
    }
}

/// Returns the routes of all services, those of the fleet's stack first. `domain` is that of the shared gateway.
pub(super) fn declared_routes<'a>(spec: &'a Spec, domain: Option<&str>) -> Vec<DeclaredRoute<'a>> {
    let mut groups: BTreeMap<_, Vec<&ServiceName>> = BTreeMap::new();
    for name in spec.services.keys() {
        groups.entry((spec.declared_by.get(name), name.namespace())).or_default().push(name);
    }
    let routed = routed_services(spec);
    let mut all = Vec::new();
    for ((stack, namespace), services) in groups {
        let namespace = namespace.unwrap_or(spec.cluster.as_str());
        let application = Application { spec, stack, namespace, services };
        let own_host = application.host(domain, None);
        let mut routes = application.routes(&routed);
        for declared in routes.iter_mut().filter(|own| own.route.host.is_empty() || own.route.host == own_host) {
            declared.route.host.clone_from(&own_host);
            declared.has_generated_host = true;
        }
        if stack.is_some_and(|stack| stack.branch.is_some()) {
            routes = application.move_to_branch(routes, domain);
        }
        all.append(&mut routes);
    }
    all
}

/// Returns the services that the fleet or their own namespace routes to, and the branches of those whose access the fleet restricts.
fn routed_services(spec: &Spec) -> BTreeSet<&ServiceName> {
    let mut routed = BTreeSet::new();
    for (name, service) in &spec.services {
        let of_gateway = service.gateway.iter().flat_map(|gateway| gateway.backends());
        for backend in of_gateway.chain(service.routes.iter().flatten().flat_map(Route::backends)) {
            if let Ok(found) = spec.find_service(&backend.service.clone().into(), name.namespace())
                && (name.namespace().is_none() || name.namespace() == found.namespace())
            {
                routed.insert(found);
            }
        }
    }
    let restricted: BTreeSet<_> = spec
        .services
        .iter()
        .filter(|(name, _)| name.namespace().is_none())
        .flat_map(|(_, service)| restricted_backends(service))
        .map(|backend| (backend.service.namespace(), backend.service.name()))
        .collect();
    for (name, stack) in &spec.declared_by {
        if restricted.contains(&(Some(stack.team().as_str()), name.name())) {
            routed.insert(name);
        }
    }
    routed
}

/// Returns the backends that a service or gateway puts behind a login or an allowlist.
fn restricted_backends(service: &Service) -> impl Iterator<Item = &Backend> {
    let routes = service.gateway.iter().flat_map(|gateway| &gateway.routes).chain(service.routes.iter().flatten());
    let streams = service.gateway.iter().flat_map(|gateway| gateway.streams.values());
    let of_streams = streams.filter(|stream| stream.clients.allow.is_some()).flat_map(|stream| &stream.to);
    routes.filter(|route| route.is_restricted()).flat_map(Route::backends).chain(of_streams)
}

/// The services of one stack in one namespace. They share a host name.
struct Application<'a> {
    spec: &'a Spec,
    stack: Option<&'a StackName>,
    /// The cluster's name for services without a namespace.
    namespace: &'a str,
    services: Vec<&'a ServiceName>,
}

impl<'a> Application<'a> {
    /// Returns its host name, or a further one with `qualifier`. It is empty without a domain.
    fn host(&self, domain: Option<&str>, qualifier: Option<&str>) -> String {
        let Some(domain) = domain else { return String::new() };
        let mut parts = vec![self.namespace];
        if let Some(stack) = self.stack {
            parts.extend(stack.repository.name.as_ref().map(Name::as_str));
            // A branch may run in its team's namespace. `TEAM-BRANCH` may then be the name of another team.
            if *stack.team() == self.namespace {
                parts.extend(stack.branch.as_ref().map(Name::as_str));
            }
        }
        parts.extend(qualifier);
        format!("{}.{domain}", label(&parts))
    }

    /// Returns the service that is named after the repository, or else `web`.
    fn main_service(&self) -> Option<&'a ServiceName> {
        let named = |name: &str| self.services.iter().copied().find(|service| service.name() == name);
        self.stack?.repository.name.as_ref().and_then(|name| named(name.as_str())).or_else(|| named("web"))
    }

    /// Returns the service that is published without a declared route. Anything that may restrict access to it prevents that.
    fn implicit_service(&self, routed: &BTreeSet<&ServiceName>) -> Option<&'a ServiceName> {
        let name = self.main_service()?;
        let service = &self.spec.services[name];
        let mut all = self.services.iter().map(|name| &self.spec.services[*name]);
        let has_routes = routed.contains(name) || all.any(|own| own.routes.is_some() || own.gateway.is_some());
        let (port, _) = service.unit.ports.get_key_value(Gateway::HTTP)?;
        let is_loopback_only = service.unit.published(port).is_some_and(|publish| publish.loopback);
        (!has_routes && !is_loopback_only && service.allow.is_empty()).then_some(name)
    }

    fn routes(&self, routed: &BTreeSet<&ServiceName>) -> Vec<DeclaredRoute<'a>> {
        if let Some(service) = self.implicit_service(routed) {
            let route = Route::new("/*", RouteAction::Forward(vec![Backend::of(service.clone())]));
            return vec![DeclaredRoute { service, route, has_generated_host: false }];
        }
        let mut all = Vec::new();
        for &service in &self.services {
            for mut route in self.spec.services[service].routes.iter().flatten().cloned() {
                for backend in route.backends_mut() {
                    if let Ok(found) = self.spec.find_service(&backend.service.clone().into(), service.namespace()) {
                        backend.service.clone_from(found);
                    }
                }
                all.push(DeclaredRoute { service, route, has_generated_host: false });
            }
        }
        all
    }

    /// Moves the routes for production's host names to the branch's, so that the same file deploys on any branch.
    ///
    /// The routes of one host stay together, because one of them may protect a part of another.
    fn move_to_branch(&self, routes: Vec<DeclaredRoute<'a>>, domain: Option<&str>) -> Vec<DeclaredRoute<'a>> {
        let has_own_namespace = self.stack.is_some_and(|stack| *stack.team() != self.namespace);
        let mut kept = Vec::new();
        let mut own_paths: BTreeMap<String, RouteAction> = BTreeMap::new();
        let mut by_host: BTreeMap<String, Vec<DeclaredRoute<'a>>> = BTreeMap::new();
        for declared in routes {
            if declared.has_generated_host {
                own_paths.insert(declared.route.path.clone(), declared.route.to.clone());
                kept.push(declared);
            } else if has_own_namespace && is_granted(self.spec, self.namespace, &declared.route.host) {
                kept.push(declared);
            } else {
                by_host.entry(declared.route.host.clone()).or_default().push(declared);
            }
        }
        // A host that only redirects, such as `www`, would lead to production.
        by_host.retain(|_, group| group.iter().any(|own| !matches!(own.route.to, RouteAction::Redirect { .. })));
        let main = self.main_service();
        let mut groups = Vec::from_iter(by_host);
        groups.sort_by_cached_key(|(_, group)| group.iter().all(|own| Some(own.service) != main));
        for (production, mut group) in groups {
            let collides = group.iter().any(|own| own_paths.get(&own.route.path).is_some_and(|to| *to != own.route.to));
            let host = if collides {
                self.host(domain, Some(&production.replace('*', "any").replace('.', "-")))
            } else {
                group.retain(|own| !own_paths.contains_key(&own.route.path));
                own_paths.extend(group.iter().map(|own| (own.route.path.clone(), own.route.to.clone())));
                self.host(domain, None)
            };
            for declared in &mut group {
                declared.route.host.clone_from(&host);
                declared.has_generated_host = true;
            }
            kept.append(&mut group);
        }
        kept
    }
}
