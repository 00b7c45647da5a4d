//! The service mesh: mTLS between services, and authorization rules.
//!
//! Its proxy is a daemon whose program is [`Run::Mesh`]. Neither the settings nor the rules are part of a unit, so changing them
//! restarts nothing.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::route::covers;
use crate::{Name, Revision, Run, Service, ServiceName, Spec};

/// The settings of the mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Mesh {
    /// True if the ports of its services stay open for connections that do not come through the mesh.
    pub permissive: bool,
    /// True if calls that no rule allows are only reported. Otherwise they are rejected, too.
    pub report_only: bool,
    /// True if the measured traffic between services counts for their placement, and calls prefer the caller's own node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub locality: bool,
    /// The namespaces whose services are in the mesh, with the environments of their teams; all services if empty.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub namespaces: BTreeSet<Name>,
    /// The full names of services that stay outside. They can still call those inside.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub exclude: BTreeSet<ServiceName>,
}

/// An authorization rule that lets one service or job call the service it is attached to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Allow {
    /// The caller. A name without a namespace means that of the called service, if it has such a service or job.
    pub caller: ServiceName,
    /// Restricts the rule to this port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<Name>,
    /// The allowed HTTP methods; all if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<String>,
    /// The allowed path patterns, in route syntax; all if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
}

/// The permission of a caller for one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// Connections are denied.
    Nothing,
    /// Each of its requests must be checked with [`Allow::admits`].
    PerRequest,
    /// All traffic is allowed.
    Everything,
}

/// A call that no rule allows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeniedCall {
    /// The service that was called.
    pub service: ServiceName,
    /// A narrow rule that would allow the call.
    pub rule: Allow,
    /// A hash of the mode and rules that denied the call. The call is reported again when they change.
    pub under: Revision,
}

/// A service of the mesh, as its callers see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MeshTarget {
    /// Its ports, with the numbers of the fixed ones.
    pub ports: BTreeMap<Name, Option<u16>>,
    /// True if the proxy load-balances each request. Otherwise callers pick a replica per connection.
    pub is_balanced: bool,
    /// True if the proxy prefers the replicas on its own node, because its traffic with a caller there is declared.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefers_own_node: bool,
}

impl Mesh {
    /// The name of the daemon with the proxy, and of its port for other nodes.
    pub const NAME: &str = "mesh";
    /// The number of that port.
    pub const PORT: u16 = 7703;
    /// The name of the port that the node's firewall redirects outbound mesh connections to.
    pub const OUTBOUND_PORT_NAME: &str = "outbound";
    /// The number of that port.
    pub const OUTBOUND_PORT: u16 = 7704;
    /// The maximum number of rules of one service.
    pub const MAX_RULES: usize = 200;

    /// True if the name of a port says that it speaks HTTP.
    pub fn is_http(port: &Name) -> bool {
        matches!(port.as_str().split('-').next(), Some("http" | "grpc"))
    }
}

impl Allow {
    /// Creates the rule that allows `caller` everything.
    pub const fn everything(caller: ServiceName) -> Self {
        Self { caller, port: None, methods: Vec::new(), paths: Vec::new() }
    }

    /// Returns what `caller` may send to a port of `service` under `rules`. Without rules, a service accepts calls from its own namespace
    /// and from services without one. A service may always call itself.
    pub fn permission(rules: &[Self], caller: &ServiceName, service: &ServiceName, port: &Name) -> Permission {
        let is_near = caller.namespace().is_none() || caller.namespace() == service.namespace();
        if caller == service || rules.is_empty() && is_near {
            return Permission::Everything;
        }
        let permission = |rule: &Self| if rule.is_for_http() { Permission::PerRequest } else { Permission::Everything };
        rules.iter().filter(|rule| rule.is_for(caller, port)).map(permission).max().unwrap_or(Permission::Nothing)
    }

    /// True if the rule names methods or paths.
    pub const fn is_for_http(&self) -> bool {
        !self.methods.is_empty() || !self.paths.is_empty()
    }

    /// True if the rule is about this caller and port.
    pub fn is_for(&self, caller: &ServiceName, port: &Name) -> bool {
        self.caller == *caller
            && self.port.as_ref().is_none_or(|own| own == port)
            && (!self.is_for_http() || Mesh::is_http(port))
    }

    /// Returns the call of `allow()` that gives `service` this rule.
    pub fn to_starlark(&self, service: &ServiceName) -> String {
        let port = self.port.iter().map(|port| format!(", port = {:?}", port.as_str()));
        let lists =
            [("methods", &self.methods), ("paths", &self.paths)].into_iter().filter(|(_, list)| !list.is_empty());
        let options: String = port.chain(lists.map(|(name, list)| format!(", {name} = {list:?}"))).collect();
        format!("allow({:?}, to = {:?}{options})", self.caller.as_str(), service.as_str())
    }

    /// True if the rule allows a request of its caller.
    pub fn admits(&self, method: &str, path: &str) -> bool {
        (self.methods.is_empty() || self.methods.iter().any(|own| own == method))
            && (self.paths.is_empty() || self.paths.iter().any(|own| covers(own, path)))
    }
}

impl DeniedCall {
    /// Describes the call, and the rule that would allow it.
    pub fn advice(&self, report_only: bool) -> String {
        let Allow { caller, methods, paths, .. } = &self.rule;
        let request = [methods, paths].into_iter().flatten().map(|word| format!(" {word}")).collect::<String>();
        let what = if request.is_empty() { " a connection".into() } else { request };
        let verdict = if report_only { "would refuse" } else { "refused" };
        format!(
            "{verdict}{what} from {caller}; to allow the call, add the mesh rule {}",
            self.rule.to_starlark(&self.service)
        )
    }
}

impl MeshTarget {
    /// Describes the service `name`. Its requests are balanced if all its ports are named like those for HTTP, and nothing tells its
    /// replicas apart: data, a node, or calls among them.
    pub fn of(name: &ServiceName, service: &Service) -> Self {
        let unit = &service.unit;

        let calls_itself = unit.peers().iter().any(|peer| [name.as_str(), name.name()].contains(&peer.as_str()));
        let is_stateless = !service.daemon && unit.volumes.is_empty() && !unit.is_singleton() && !calls_itself;
        Self {
            ports: unit.ports.iter().map(|(name, port)| (name.clone(), port.number())).collect(),
            is_balanced: is_stateless && unit.ports.keys().all(Mesh::is_http),
            prefers_own_node: false,
        }
    }
}

impl Spec {
    /// Returns the service `name`, if calls to it go through the mesh.
    pub fn mesh_member(&self, name: &ServiceName) -> Option<&Service> {
        let mesh = self.mesh.as_deref()?;
        let service = self.services.get(name)?;
        let team = || self.namespaces.get(name.namespace()?)?.team.as_ref();
        let is_named = name.namespace().is_some_and(|namespace| mesh.namespaces.contains(namespace))
            || team().is_some_and(|team| mesh.namespaces.contains(team));
        let is_inside = (mesh.namespaces.is_empty() || is_named) && !mesh.exclude.contains(name);
        (is_inside && !service.unit.run.is_proxy() && !service.unit.ports.is_empty()).then_some(service)
    }

    /// Returns the full name of a caller that a rule of `service` names. Unlike in `uses`, a short name never stands for a service of
    /// another namespace: whoever declares one there must not gain a permission.
    pub(crate) fn find_caller(&self, service: &ServiceName, written: &ServiceName) -> ServiceName {
        let own = service.namespace().and_then(|namespace| format!("{namespace}/{written}").parse().ok());
        own.filter(|own| self.services.contains_key(own) || self.jobs.contains_key(own)).unwrap_or(written.clone())
    }

    /// Removes the gateways and the mesh, which only agents can run. Returns the names of their services.
    pub fn remove_proxies(&mut self) -> Vec<ServiceName> {
        self.mesh = None;
        self.services.extract_if(.., |_, service| service.unit.run.is_proxy()).map(|(name, _)| name).collect()
    }
}

impl Run {
    /// True if the program is Icefield's own proxy.
    pub const fn is_proxy(&self) -> bool {
        matches!(self, Self::Gateway {} | Self::Mesh {})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_rule_makes_a_service_default_deny() {
        let name = |text: &str| text.parse::<ServiceName>().unwrap();
        let http = Name::new("http").unwrap();
        let admin = Name::new("admin").unwrap();
        let of = |rules: &[Allow], caller, port| Allow::permission(rules, &name(caller), &name("shop/api"), port);
        let open = ["shop/web", "public", "bank/web"].map(|caller| of(&[], caller, &http));
        assert_eq!(open, [Permission::Everything, Permission::Everything, Permission::Nothing]);
        let rule =
            Allow { port: Some(http.clone()), paths: vec!["/v1/*".into()], ..Allow::everything(name("shop/web")) };
        let rules = std::slice::from_ref(&rule);
        let ruled = ["shop/web", "public", "shop/api"].map(|caller| of(rules, caller, &http));
        assert_eq!(ruled, [Permission::PerRequest, Permission::Nothing, Permission::Everything]);
        assert_eq!(of(rules, "shop/web", &admin), Permission::Nothing);
        assert!(rule.admits("PUT", "/v1/a") && !rule.admits("PUT", "/v10"));
        assert_eq!(
            rule.to_starlark(&name("shop/api")),
            r#"allow("shop/web", to = "shop/api", port = "http", paths = ["/v1/*"])"#
        );
    }
}
