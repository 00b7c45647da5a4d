//! Services, and the rules of `allow()` as network policies.

use std::collections::{BTreeMap, BTreeSet};

use icefield_platforms::workload::listening_ports;
use icefield_spec::{Allow, Mesh, Name, Port, Service, ServiceDns, ServiceName};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1 as networking;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::controller::{is_stateful, short_hash};
use super::{Compiler, Object, keys};

/// Returns the port numbers of a Service, each with the named port that it leads to.
pub(super) fn service_ports(service: &Service) -> Vec<(u16, Name)> {
    let virtual_ports = &service.dns.virtual_ports;
    let own = listening_ports(&service.unit).into_iter().map(|(name, number)| (number, name));
    own.filter(|(number, _)| !virtual_ports.contains_key(number)).chain(virtual_ports.clone()).collect()
}

/// Returns the protocols of a port. One that is for both has only TCP if its name says that it is for HTTP.
pub(super) fn protocols(name: &Name, port: Port) -> &'static [&'static str] {
    match port {
        Port::Udp(_) => &["UDP"],
        Port::Tcp(_) => &["TCP"],
        _ if Mesh::is_http(name) || name == "https" => &["TCP"],
        Port::Dynamic | Port::Fixed(_) => &["TCP", "UDP"],
    }
}

/// Returns the name of a port in a container, which must be short and have a letter (RFC 6335).
pub(super) fn port_name(name: &Name, protocol: &str) -> String {
    let text = name.as_str();
    let is_valid = text.len() <= 11 && !text.contains("--") && text.contains(|own: char| own.is_ascii_lowercase());
    let base = if is_valid && !text.starts_with("udp-") { text.to_owned() } else { format!("p{}", short_hash(name)) };
    if protocol == "UDP" { format!("udp-{base}") } else { base }
}

fn selector(labels: BTreeMap<String, String>) -> Option<LabelSelector> {
    Some(LabelSelector { match_labels: Some(labels), match_expressions: None })
}

impl Compiler<'_> {
    pub(super) fn network(&mut self, name: &ServiceName, service: &Service) {
        let unit = &service.unit;
        let ServiceDns { headless, route_unready, virtual_ports, aliases: _ } = &service.dns;
        let mut ports = Vec::new();
        for (number, port) in service_ports(service) {
            for protocol in protocols(&port, unit.ports[&port]) {
                let mut label = if *protocol == "UDP" { port_name(&port, protocol) } else { port.to_string() };
                if virtual_ports.contains_key(&number) {
                    label = format!("{}-at-{number}", port_name(&port, protocol));
                }
                ports.push(core::ServicePort {
                    name: Some(label),
                    port: number.into(),
                    protocol: Some((*protocol).into()),
                    // By name, so that old and new pods can have different numbers during an update.
                    target_port: Some(IntOrString::String(port_name(&port, protocol))),
                    ..Default::default()
                });
            }
        }
        let spec = core::ServiceSpec {
            selector: Some(keys::selector(name)),
            ports: Some(ports),
            cluster_ip: headless.then(|| "None".into()),
            publish_not_ready_addresses: route_unready.then_some(true),
            ..Default::default()
        };
        if is_stateful(service) {
            let headless = core::ServiceSpec { cluster_ip: Some("None".into()), ..spec.clone() };
            let metadata = self.meta_of(name, "-pods");
            self.emit(Object::new(&core::Service { metadata, spec: Some(headless), status: None }));
        }
        let is_private = unit.run.has_own_network();
        let is_fixed = unit.ports.values().any(|port| port.number().is_some());
        self.findings.differ([
            (is_fixed && !unit.run.is_sandboxed(), "ports", "fixed ports are exposed on the Service, not on the nodes"),
            (is_private, "ports", "a Service leads only to declared ports, and names such as NAME-0 do not resolve"),
            (*route_unready && !headless, "route_unready", "unready replicas get traffic even while others are ready"),
        ]);
        if *headless || !unit.ports.is_empty() {
            let mut object = core::Service { metadata: self.meta_of(name, ""), spec: Some(spec), status: None };
            self.mesh_policies(name, service, &mut object);
            self.emit(Object::new(&object));
        }
        self.aliases(name, service);
        if let (Some(mesh), Some(_)) = (&self.spec.mesh, self.spec.mesh_member(name)) {
            self.mesh_network_policy(name, service, mesh);
        } else if !service.allow.is_empty() {
            let has_http_rules = service.allow.iter().any(Allow::is_for_http);
            self.findings.differ([
                (true, "allow()", "only effective if the CNI plugin enforces NetworkPolicy"),
                (has_http_rules, "allow(methods, paths)", "outside the mesh, the caller may send any request"),
            ]);
            self.network_policy(name, service, false);
        }
    }

    /// Emits a CNAME for each alias. Unlike a second selector, it follows the switch of a blue/green update.
    fn aliases(&mut self, name: &ServiceName, service: &Service) {
        let namespace = self.namespace_of(name);
        let full_name = format!("{}.{namespace}.svc.cluster.local", name.name());
        for alias in &service.dns.aliases {
            let mut others =
                self.spec.services.iter().filter(|(other, _)| *other != name && other.namespace() == name.namespace());
            if format!("{full_name}.").starts_with(&format!("{alias}.")) {
                continue;
            }
            if Name::new(alias).is_err() || alias.starts_with(|first: char| first.is_ascii_digit()) {
                self.findings.differs("aliases", "those that are not valid names of Services do not resolve");
            } else if others.any(|(other, service)| other.name() == alias || service.dns.aliases.contains(alias)) {
                self.findings
                    .differs("aliases", format!("{alias} is skipped, because another service has this name too"));
            } else {
                let mut metadata = self.meta_of(name, "");
                metadata.name = Some(alias.clone());
                let spec = core::ServiceSpec {
                    type_: Some("ExternalName".into()),
                    external_name: Some(full_name.clone()),
                    ..Default::default()
                };
                self.emit(Object::new(&core::Service { metadata, spec: Some(spec), status: None }));
            }
        }
    }

    /// Emits the policy of a member of the mesh. With Istio, which checks TCP itself, it is needed for UDP.
    fn mesh_network_policy(&mut self, name: &ServiceName, service: &Service, mesh: &Mesh) {
        let has_istio = self.options.istio.is_some();
        let is_enforced = !mesh.permissive && !mesh.report_only;
        let has_http_rules = service.allow.iter().any(Allow::is_for_http);
        self.findings.differ([
            (mesh.locality, "mesh(locality)", "this setting is ignored on Kubernetes"),
            (!has_istio, "mesh()", "without --istio, calls are NOT ENCRYPTED"),
            (
                !has_istio && !is_enforced,
                "allow()",
                "without --istio, rules are not enforced unless the mesh is strict",
            ),
            (!has_istio && is_enforced, "allow()", "only effective if the CNI plugin enforces NetworkPolicy"),
            (!has_istio && has_http_rules, "allow(methods, paths)", "without --istio, the caller may send any request"),
        ]);
        let unit = &service.unit;
        let has_udp = unit.ports.iter().any(|(name, port)| protocols(name, *port).contains(&"UDP"));
        if is_enforced && (!has_istio || has_udp) {
            self.network_policy(name, service, has_istio);
        }
    }

    /// Lets only the allowed callers connect to ports that are not published.
    fn network_policy(&mut self, name: &ServiceName, service: &Service, has_istio: bool) {
        let unit = &service.unit;
        let ports = |only: Option<&Name>| {
            let chosen = unit.ports.iter().filter(|(port, _)| only.is_none_or(|only| only == *port));
            let ports = chosen.flat_map(|(name, port)| {
                protocols(name, *port).iter().map(|protocol| networking::NetworkPolicyPort {
                    port: Some(IntOrString::String(port_name(name, protocol))),
                    protocol: Some((*protocol).into()),
                    end_port: None,
                })
            });
            Some(ports.collect())
        };
        let rule = |peer, only| networking::NetworkPolicyIngressRule { from: Some(vec![peer]), ports: ports(only) };
        let mut ingress = vec![rule(self.callers(self.namespace_of(name), Some(keys::selector(name))), None)];
        if service.allow.is_empty() {
            ingress.extend(
                self.open_namespaces(name).into_iter().map(|namespace| rule(self.callers(namespace, None), None)),
            );
        }
        for Allow { caller, port, .. } in &service.allow {
            let labels = if self.is_gateway(caller) {
                let effect = "gateway traffic is only allowed if its pods run in the gateway's namespace";
                self.findings.differ([(!has_istio, "allow()", effect)]);
                [("gateway.networking.k8s.io/gateway-name".to_owned(), caller.name().to_owned())].into()
            } else {
                keys::selector(caller)
            };
            ingress.push(rule(self.callers(self.namespace_of(caller), Some(labels)), port.as_ref()));
        }
        for port in unit.ports.keys().filter(|port| unit.published(port).is_some() && unit.is_public(port)) {
            ingress.push(networking::NetworkPolicyIngressRule { from: None, ports: ports(Some(port)) });
        }
        if has_istio {
            let tcp = networking::NetworkPolicyPort { protocol: Some("TCP".into()), ..Default::default() };
            ingress.push(networking::NetworkPolicyIngressRule { from: None, ports: Some(vec![tcp]) });
        }
        let spec = networking::NetworkPolicySpec {
            pod_selector: selector(keys::selector(name)).unwrap_or_default().into(),
            policy_types: Some(vec!["Ingress".into()]),
            ingress: Some(ingress),
            egress: None,
        };
        self.emit(Object::new(&networking::NetworkPolicy { metadata: self.meta_of(name, ""), spec: Some(spec) }));
    }

    fn callers(&self, namespace: String, pods: Option<BTreeMap<String, String>>) -> networking::NetworkPolicyPeer {
        networking::NetworkPolicyPeer {
            namespace_selector: selector([("kubernetes.io/metadata.name".to_owned(), namespace)].into()),
            pod_selector: pods.and_then(selector),
            ip_block: None,
        }
    }

    /// Returns the namespaces that may call a service without rules.
    pub(super) fn open_namespaces(&self, name: &ServiceName) -> BTreeSet<String> {
        [self.options.namespace_for(None), self.namespace_of(name)].into()
    }

    pub(super) fn is_gateway(&self, name: &ServiceName) -> bool {
        self.spec.services.get(name).is_some_and(|service| service.gateway.is_some())
    }
}
