//! The effective routes of gateways: their own, and on the shared gateway those that services declare. Their address lists admit the
//! cluster network only by ranges within it.
//!
//! Stacks are applied separately, so a route that was valid may lose its grant or its backend. The merge therefore never fails. It
//! rejects single routes, and records why.

mod declared;
mod hosts;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::declared::{DeclaredRoute, declared_routes};
use self::hosts::HostOwners;
use crate::{
    AcmeChallenge, Allow, Backend, Gateway, GatewayTls, Name, Page, Permission, Problem, Problems, Revision, Route,
    RouteAction, RouteAuth, SecretName, ServiceName, Spec, StackName,
};

/// The result of merging the routes of all stacks. [`Spec::resolve`] computes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Ingress {
    /// The gateways whose effective routes differ from their declared ones; see [`Spec::gateway`].
    pub gateways: BTreeMap<ServiceName, Arc<Gateway>>,
    /// The routes of services, including rejected ones.
    pub routes: Vec<ServiceRoute>,
    /// The secrets of these routes, by their alias in the shared gateway. Two namespaces may use the same name.
    pub secrets: BTreeMap<SecretName, RouteSecret>,
}

/// A route that a service has on the shared gateway.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceRoute {
    /// The service that declares it.
    pub service: ServiceName,
    /// The host name; empty if there is no domain to derive one from.
    pub host: String,
    /// An exact path, or a prefix if it ends in `/*`.
    pub path: String,
    /// The reason why it is not served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejection: Option<RouteRejection>,
}

/// A namespace's secret that the shared gateway reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteSecret {
    /// The namespace of the service that declares the route.
    pub namespace: Name,
    /// The secret's name in that namespace.
    pub name: SecretName,
}

/// The reason why a route is not served. It names nothing of other teams.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum RouteRejection {
    /// No gateway has a domain.
    #[error("the cluster has no shared gateway; an operator can declare one with gateway(domain = …)")]
    NoGateway,
    /// The namespace has no grant for the host name.
    #[error("the host name is not granted to the namespace; an operator can add it to namespace(domains = […])")]
    NotGranted,
    /// The host name, or one that the wildcard matches, has another owner.
    #[error("the host name belongs to the fleet or to another namespace; choose another one")]
    HostTaken,
    /// The gateway cannot obtain a wildcard certificate.
    #[error("a wildcard needs a gateway with the DNS-01 challenge; list the host names instead")]
    NoWildcardCertificate,
    /// This service has a route with the same host and path.
    #[error("{0} has a route with the same host and path; remove one of the two")]
    Conflict(ServiceName),
    /// This backend is missing or in another namespace, lacks the port, or is a gateway.
    #[error("{0} does not exist, or lacks the route's port; deploy it, or change the route")]
    NoBackend(ServiceName),
    /// The backend's rules do not admit the gateway.
    #[error("no rule allows the gateway to call {backend}; add allow(\"{gateway}\", to = \"{}\")", backend.name())]
    Denied {
        /// The shared gateway.
        gateway: ServiceName,
        /// The service with the rules.
        backend: ServiceName,
    },
}

impl ServiceRoute {
    /// Describes the rejection, if it is an error. A cluster without a shared gateway is none.
    pub fn error(&self) -> Option<String> {
        match self.rejection.as_ref()? {
            RouteRejection::NoGateway => None,
            rejection => Some(format!("route {}{} of {} is rejected: {rejection}", self.host, self.path, self.service)),
        }
    }
}

impl Ingress {
    /// True if all gateways serve exactly their declared routes, and no service has one.
    pub fn is_empty(&self) -> bool {
        self.gateways.is_empty() && self.routes.is_empty()
    }

    /// Merges the routes of a spec whose gateways have the full names of their backends.
    pub(crate) fn of(spec: &Spec) -> Self {
        let shared = spec.shared_gateway();
        let mut ingress = Self::default();
        if shared.is_none() {
            let declared = declared_routes(spec, None).into_iter();
            ingress.routes = declared.map(|route| route.outcome(Some(RouteRejection::NoGateway))).collect();
        }
        for (name, declared) in spec.declared_gateways() {
            let mut gateway = declared.clone();
            let is_usable = |backend: &Backend| spec.backend_port(backend).is_some();
            gateway.routes.iter_mut().for_each(|route| retain_backends(route, is_usable));
            gateway.streams.values_mut().for_each(|stream| stream.to.retain(is_usable));
            if shared == Some(name) {
                ingress.add_service_routes(spec, name, &mut gateway);
            }
            exclude_cluster_network(spec, &mut gateway);
            if gateway != *declared {
                ingress.gateways.insert(name.clone(), Arc::new(gateway));
            }
        }
        ingress
    }

    fn add_service_routes(&mut self, spec: &Spec, name: &ServiceName, gateway: &mut Gateway) {
        let domain = gateway.domain.clone();
        let all = declared_routes(spec, domain.as_deref());
        let owners = HostOwners::of(spec, domain.as_deref(), &all);
        let lacks_wildcards = matches!(&gateway.tls, Some(GatewayTls::Acme(acme))
            if matches!(acme.challenge, AcmeChallenge::Http | AcmeChallenge::TlsAlpn));
        let mut taken: BTreeMap<String, &ServiceName> =
            gateway.routes.iter().map(|route| (route.pattern(), name)).collect();
        for declared in &all {
            let DeclaredRoute { service, route, .. } = declared;
            let rejection = if let Err(rejection) = owners.check(declared) {
                Some(rejection)
            } else if lacks_wildcards && route.host.starts_with('*') {
                Some(RouteRejection::NoWildcardCertificate)
            } else if let Some(first) = taken.get(&route.pattern()) {
                Some(RouteRejection::Conflict(ServiceName::clone(first)))
            } else {
                let mut effective = route.clone();
                let rejection = self.connect(spec, name, service, &mut effective);
                taken.insert(route.pattern(), service);
                gateway.routes.push(effective);
                rejection
            };
            self.routes.push(declared.outcome(rejection));
        }
    }

    /// Connects a route of `service` to its backends and its secret. Returns the reason if `gateway` cannot use one of them.
    fn connect(
        &mut self,
        spec: &Spec,
        gateway: &ServiceName,
        service: &ServiceName,
        route: &mut Route,
    ) -> Option<RouteRejection> {
        if let Some(RouteAuth::Basic { secret }) = &mut route.auth
            && let Some(namespace) = service.namespace()
        {
            self.alias_secret(namespace, secret);
        }
        let check = |backend: &Backend| check_backend(spec, gateway, service, backend);
        let rejection = route.backends().find_map(|backend| check(backend).err());
        retain_backends(route, |backend| check(backend).is_ok());
        rejection
    }

    fn alias_secret(&mut self, namespace: &str, secret: &mut SecretName) {
        let namespace = Name::new(namespace).expect("a service's namespace is a name");
        let source = RouteSecret { namespace, name: secret.clone() };
        let hash = Revision::of(&source).to_string();
        *secret = SecretName::new(&format!("route-{hash:.40}")).expect("hex digits are valid in a name");
        self.secrets.insert(secret.clone(), source);
    }
}

/// Removes the cluster network from the wider ranges that a gateway trusts. Every team has addresses there, and whoever writes
/// `10.0.0.0/8` means a private network of their own.
fn exclude_cluster_network(spec: &Spec, gateway: &mut Gateway) {
    let network = spec.network.unwrap_or_default();
    let of_routes = gateway.routes.iter_mut().map(|route| &mut route.clients);
    let of_streams = gateway.streams.values_mut().map(|stream| &mut stream.clients);
    let allowed = of_routes.chain(of_streams).filter_map(|clients| clients.allow.as_mut());
    for ranges in allowed.chain([&mut gateway.trusted_proxies]) {
        network.exclude_from(ranges);
    }
}

/// Checks a backend in a route that `service` has on `gateway`.
fn check_backend(
    spec: &Spec,
    gateway: &ServiceName,
    service: &ServiceName,
    backend: &Backend,
) -> Result<(), RouteRejection> {
    let target = &backend.service;
    // The shared gateway may call into every namespace, and must not lend that right to a tenant.
    let is_own = service.namespace().is_none() || service.namespace() == target.namespace();
    let port = match spec.backend_port(backend) {
        Some(port) if is_own => port,
        _ => return Err(RouteRejection::NoBackend(target.clone())),
    };
    if Allow::permission(&spec.rules_of(target), gateway, target, port) == Permission::Nothing {
        return Err(RouteRejection::Denied { gateway: gateway.clone(), backend: target.clone() });
    }
    Ok(())
}

/// Removes the unusable backends of a route, and makes it unavailable if it cannot work without them.
fn retain_backends(route: &mut Route, is_usable: impl Fn(&Backend) -> bool) {
    let mut is_broken = matches!(&route.auth, Some(RouteAuth::Forward { to, .. }) if !is_usable(to));
    if let RouteAction::Forward(backends) = &mut route.to {
        backends.retain(is_usable);
        is_broken |= backends.iter().all(|backend| backend.weight == 0);
    }
    if is_broken {
        make_unavailable(route);
    }
}

/// Makes a route respond with 503. If it were dropped, its requests would fall through to a less specific one, which may lack its login.
fn make_unavailable(route: &mut Route) {
    let page = match route.fallback.take() {
        Some(fallback) if route.auth.is_none() => fallback,
        _ => Page { status: 503, text: "this route is unavailable\n".into() },
    };
    route.to = RouteAction::Page(page);
    route.auth = None;
}

impl Spec {
    /// Returns the gateway that serves the routes of services: the one with a domain, or else the only one for HTTP that has no namespace.
    pub fn shared_gateway(&self) -> Option<&ServiceName> {
        let candidates: Vec<_> = self
            .declared_gateways()
            .filter(|(name, gateway)| name.namespace().is_none() && gateway.serves_http())
            .collect();
        match candidates[..] {
            [(only, _)] => Some(only),
            _ => candidates.iter().find(|(_, gateway)| gateway.domain.is_some()).map(|(name, _)| *name),
        }
    }

    /// Returns the port that a backend selects; `None` if its service is missing, lacks the port, or is a gateway, which could loop.
    pub fn backend_port(&self, backend: &Backend) -> Option<&Name> {
        let service = self.services.get(&backend.service).filter(|service| service.gateway.is_none())?;
        backend.port_name(&service.unit.ports)
    }

    /// Returns the routes that are rejected through the fault of the stack `part`, and were not in the spec `before`. Routes of other
    /// stacks that lose their grant or backend do not block a change.
    pub fn newly_rejected_routes(&self, before: Option<&Self>, part: Option<&StackName>) -> Problems {
        let known: BTreeSet<&ServiceRoute> = before.iter().flat_map(|before| &before.ingress.routes).collect();
        let is_own = |service: &ServiceName| self.declared_by.get(service) == part;
        let mut problems = Problems::default();
        for route in Ingress::of(self).routes.iter().filter(|route| !known.contains(route)) {
            let is_at_fault = match &route.rejection {
                // A team's stack must not displace the route of another one. The fleet's may.
                Some(RouteRejection::Conflict(first)) if part.is_some() && is_own(first) => true,
                // The fleet may route to a service that is not deployed yet.
                Some(RouteRejection::NoBackend(_)) if route.service.namespace().is_none() => false,
                _ => is_own(&route.service) && self.services[&route.service].routes.is_some(),
            };
            if is_at_fault && let Some(error) = route.error() {
                problems.add(Problem::new(format!("services.{}.routes", route.service), error));
            }
        }
        problems
    }
}
