//! The host names of applications, and the owner of each host name.

use std::collections::BTreeMap;

use super::RouteRejection;
use super::declared::DeclaredRoute;
use crate::{Name, Revision, Spec};

/// Returns the DNS label for a namespace followed by qualifiers: `shop`, or `shop--blog`. It is a single one, so that a wildcard
/// certificate covers it.
///
/// Different parts give different labels. Those that would be ambiguous or invalid end in `---` and a hash, and no other label contains
/// three dashes.
pub(super) fn label(parts: &[&str]) -> String {
    let plain = parts.join("--");
    let is_ambiguous = parts.iter().any(|part| part.split('-').any(str::is_empty));
    // CAs refuse labels like `xn--…` that are not Punycode (RFC 5890, section 2.3.1).
    let is_reserved = plain.get(2..4) == Some("--");
    if plain.len() <= Name::MAX_LEN && !is_ambiguous && !is_reserved {
        return plain;
    }
    let words: Vec<&str> = plain.split('-').filter(|word| !word.is_empty()).collect();
    format!("{:.40}---{:.20}", words.join("-"), Revision::of(parts).to_string())
}

/// Returns the wildcard that matches `host`.
fn wildcard_of(host: &str) -> Option<String> {
    host.split_once('.').map(|(_, parent)| format!("*.{parent}"))
}

/// True if the fleet declares `namespace` with a grant that matches `host`.
pub(super) fn is_granted(spec: &Spec, namespace: &str, host: &str) -> bool {
    let Some(quota) = spec.namespaces.get(namespace).filter(|quota| quota.team.is_none()) else { return false };
    quota.domains.contains(host) || wildcard_of(host).is_some_and(|wildcard| quota.domains.contains(&wildcard))
}

/// The host names that the fleet uses or grants. Tenants have no influence on them, so the order of applies does not matter.
pub(super) struct HostOwners<'a> {
    spec: &'a Spec,
    /// The wildcard that matches the host names of all applications.
    applications: Option<String>,
    /// The namespace that owns each host name or wildcard; `None` for the fleet.
    owners: BTreeMap<&'a str, Option<&'a str>>,
}

impl<'a> HostOwners<'a> {
    pub(super) fn of(spec: &'a Spec, domain: Option<&str>, routes: &'a [DeclaredRoute<'a>]) -> Self {
        let mut owners = BTreeMap::new();
        for (namespace, quota) in spec.namespaces.iter().filter(|(_, quota)| quota.team.is_none()) {
            owners.extend(quota.domains.iter().map(|host| (host.as_str(), Some(namespace.as_str()))));
        }
        // These override grants: a tenant's more specific route would bypass the fleet's login.
        for (_, gateway) in spec.declared_gateways().filter(|(name, _)| name.namespace().is_none()) {
            owners.extend(gateway.hosts().into_iter().map(|host| (host, None)));
        }
        let of_fleet = routes.iter().filter(|declared| declared.service.namespace().is_none());
        owners.extend(of_fleet.map(|declared| (declared.route.host.as_str(), None)));
        Self { spec, applications: domain.map(|domain| format!("*.{domain}")), owners }
    }

    /// Checks that the namespace of a route's service owns its host name.
    pub(super) fn check(&self, declared: &DeclaredRoute<'_>) -> Result<(), RouteRejection> {
        let host = declared.route.host.as_str();
        if host.is_empty() {
            return Err(RouteRejection::NoGateway);
        }
        let Some(namespace) = declared.service.namespace() else { return Ok(()) };
        if !declared.has_generated_host && !is_granted(self.spec, namespace, host) {
            return Err(RouteRejection::NotGranted);
        }
        let is_taken = if host.starts_with('*') {
            // A wildcard gets the requests for all paths that the owner of a matching host name does not route.
            let mut foreign = self.owners.iter().filter(|(_, owner)| **owner != Some(namespace));
            self.applications.as_deref() == Some(host)
                || foreign.any(|(other, _)| other.split_once('.').map(|(_, parent)| parent) == host.strip_prefix("*."))
        } else if let Some(owner) = self.owners.get(host) {
            *owner != Some(namespace)
        } else {
            !declared.has_generated_host && wildcard_of(host) == self.applications
        };
        if is_taken { Err(RouteRejection::HostTaken) } else { Ok(()) }
    }
}
