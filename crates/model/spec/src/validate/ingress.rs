//! Checks the routes of services, and the domains that the fleet provides for them.

use std::collections::BTreeMap;

use super::Check;
use super::gateways::is_host_pattern;
use crate::{Gateway, Name, Service, ServiceName};

/// The longest domain that leaves room for a label and a dot in a host name of 253 bytes.
const MAX_DOMAIN_LEN: usize = 253 - Name::MAX_LEN - 1;

impl Check<'_> {
    /// Checks the routes that a service declares. Their host names are checked when they are merged; see [`crate::Ingress`].
    pub(super) fn service_routes(&mut self, path: &str, name: &ServiceName, service: &Service) {
        let Some(routes) = &service.routes else { return };
        if routes.len() > Gateway::MAX_ROUTES {
            let message = format!("{} routes; the limit is {}", routes.len(), Gateway::MAX_ROUTES);
            self.report(format!("{path}.routes"), message);
            return;
        }
        self.http_routes(path, routes);
        let Some(namespace) = name.namespace() else { return };
        for (index, route) in routes.iter().enumerate() {
            let foreign = route
                .backends()
                .filter_map(|backend| self.find(&backend.service.clone().into()))
                .find(|found| found.namespace() != Some(namespace));
            if let Some(foreign) = foreign {
                let message = format!("{foreign} is outside the namespace {namespace}, so {name} cannot route to it");
                self.report(format!("{path}.routes.{index}"), message).help =
                    Some("declare the route on that service, or on the fleet's gateway".into());
            }
        }
    }

    /// Checks the domain of the gateway `name`.
    pub(super) fn gateway_domain(&mut self, at: &str, name: &ServiceName, domain: &str) {
        if domain.starts_with('*') || domain.len() > MAX_DOMAIN_LEN || !is_host_pattern(domain) {
            self.report(at, format!("invalid domain {domain:?}")).help =
                Some("write it like \"apps.example.com\", without https:// and without \"*.\"".into());
        } else if name.namespace().is_some() {
            self.report(at, "only a gateway without a namespace can have a domain").help =
                Some("move the gateway to the fleet's file, and declare routes on the services".into());
        } else if let Some(shared) = self.spec.shared_gateway().filter(|shared| *shared != name) {
            self.report(at, format!("only one gateway can have a domain, and {shared} has one"));
        }
    }

    /// Checks that each granted host name is valid and has one owner.
    pub(super) fn domain_grants(&mut self) {
        let spec = self.spec;
        let mut owners = BTreeMap::new();
        for (namespace, quota) in spec.namespaces.iter().filter(|(_, quota)| quota.team.is_none()) {
            for host in &quota.domains {
                let at = format!("namespaces.{namespace}.domains");
                if !is_host_pattern(host) {
                    self.report(at, format!("invalid host name {host:?}")).help =
                        Some("write it like \"shop.example.com\" or \"*.shop.example.com\"".into());
                } else if let Some(other) = owners.insert(host, namespace) {
                    self.report(at, format!("{host} is already granted to the namespace {other}"));
                }
            }
        }
    }
}
