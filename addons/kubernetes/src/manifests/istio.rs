//! Compiles the mesh to Istio resources.
//!
//! All authorization policies are ALLOW, which rejects whatever it does not name. There is never a DENY: in ambient mode, ztunnel skips one
//! that has only attributes of HTTP, and the call passes. Rules for methods and paths go to a waypoint there, and the pods reject their
//! callers' direct connections.

use std::collections::BTreeMap;

use icefield_platforms::workload::{Workload, listening_ports};
use icefield_spec::{Allow, Mesh, MeshTarget, Name, Run, Service, ServiceName};
use k8s_openapi::api::core::v1 as core;
use serde_json::{Value, json};

use super::gateway::GATEWAY_API;
use super::network::service_ports;
use super::pod::PodBuilder;
use super::{Compiler, IstioMode, Object, keys};

const SECURITY: &str = "security.istio.io/v1";
/// The name of each namespace's waypoint, and of its ServiceAccount.
pub(super) const WAYPOINT: &str = "icefield-waypoint";

fn principal(namespace: &str, account: &str) -> String {
    format!("cluster.local/ns/{namespace}/sa/{account}")
}

impl Compiler<'_> {
    /// Adds a pod to the Istio data plane. Callers need this for their identity, even if they are excluded from the mesh.
    pub(super) fn join_mesh(&mut self, workload: &Workload<'_>, pod: &mut PodBuilder) {
        let (Some(mode), Some(_)) = (self.options.istio, &self.spec.mesh) else { return };
        if matches!(&workload.unit.run, Run::Container(container) if container.host_network) {
            match self.spec.mesh_member(workload.name) {
                Some(_) => self.findings.reject(
                    "network = \"host\"",
                    "Istio cannot protect hostNetwork pods; exclude the service from the mesh",
                ),
                None => self.findings.differs(
                    "network = \"host\"",
                    "the workload has no mesh identity, so services with strict mTLS reject it",
                ),
            }
            return;
        }
        if mode == IstioMode::Ambient {
            pod.labels.insert(keys::MESH[1].into(), "ambient".into());
            return;
        }
        pod.labels.insert(keys::MESH[0].into(), "true".into());
        // Use a native sidecar: a regular one races the main container at startup and keeps Jobs from completing.
        if self.options.version.0 >= 29 {
            pod.annotations.insert("sidecar.istio.io/nativeSidecar".into(), "true".into());
        } else {
            self.findings
                .reject("--istio sidecar", "requires Kubernetes 1.29; otherwise containers start before their sidecar");
        }
    }

    /// Emits the policies of a member of the mesh, and prepares its Service.
    pub(super) fn mesh_policies(&mut self, name: &ServiceName, service: &Service, object: &mut core::Service) {
        let (Some(mode), Some(mesh), Some(_)) = (self.options.istio, &self.spec.mesh, self.spec.mesh_member(name))
        else {
            return;
        };
        let meta = self.meta_of(name, "");
        let pods = json!({ "matchLabels": keys::selector(name) });
        let mtls =
            json!({ "selector": pods, "mtls": { "mode": if mesh.permissive { "PERMISSIVE" } else { "STRICT" } } });
        self.emit(Object::custom(SECURITY, "PeerAuthentication", &meta, mtls));
        let has_waypoint =
            mode == IstioMode::Ambient && !mesh.report_only && service.allow.iter().any(Allow::is_for_http);
        self.balance(name, service, mode == IstioMode::Sidecar || has_waypoint, object);
        if mesh.report_only && mode == IstioMode::Ambient {
            return self.findings.differs("mesh(report)", "in ambient mode, calls are neither checked nor reported");
        }
        let direct = service.allow.iter().filter(|rule| !has_waypoint || !rule.is_for_http());
        let ports = listening_ports(&service.unit).into_iter().map(|(port, number)| (number, port));
        let mut rules = self.rules(name, service, mesh, direct.collect(), &ports.collect::<Vec<_>>());
        if has_waypoint {
            rules.push(
                json!({ "from": [{ "source": { "principals": [principal(&self.namespace_of(name), WAYPOINT)] } }] }),
            );
            self.waypoint(name, service, mesh, object);
        }
        let policy = json!({ "selector": pods, "action": "ALLOW", "rules": rules });
        let mut policy = Object::custom(SECURITY, "AuthorizationPolicy", &meta, policy);
        if mesh.report_only {
            self.findings.differs("mesh(report)", "calls that match no rule only appear in sidecar logs");
            policy.set(&["metadata", "annotations", "istio.io/dry-run"], "true");
        }
        self.emit(policy);
    }

    /// Routes a service's traffic through its namespace's waypoint, which enforces L7 policy.
    fn waypoint(&mut self, name: &ServiceName, service: &Service, mesh: &Mesh, object: &mut core::Service) {
        let listener = json!({ "name": "mesh", "port": 15008, "protocol": "HBONE" });
        let gateway = json!({ "gatewayClassName": "istio-waypoint", "listeners": [listener] });
        let meta = self.meta(Some(self.namespace_of(name)), WAYPOINT);
        self.emit_shared(Object::custom(GATEWAY_API, "Gateway", &meta, gateway));
        let labels = [("istio.io/use-waypoint", WAYPOINT), ("istio.io/ingress-use-waypoint", "true")];
        object.metadata.labels.get_or_insert_default().extend(labels.map(|(key, value)| (key.into(), value.into())));
        let rules = self.rules(name, service, mesh, service.allow.iter().collect(), &service_ports(service));
        let target = json!({ "group": "", "kind": "Service", "name": name.name() });
        let policy = json!({ "targetRefs": [target], "action": "ALLOW", "rules": rules });
        self.emit(Object::custom(SECURITY, "AuthorizationPolicy", &self.meta_of(name, "-requests"), policy));
    }

    fn rules(
        &mut self,
        name: &ServiceName,
        service: &Service,
        mesh: &Mesh,
        allowed: Vec<&Allow>,
        ports: &[(u16, Name)],
    ) -> Vec<Value> {
        let from = |source: Value| json!({ "from": [{ "source": source }] });
        let mut rules = vec![from(json!({ "principals": [self.identity(name)] }))];
        if service.allow.is_empty() {
            rules.push(from(json!({ "namespaces": self.open_namespaces(name) })));
        }
        if mesh.permissive {
            rules.push(from(json!({ "notPrincipals": ["*"] })));
        }
        for Allow { caller, port, methods, paths } in allowed {
            let named = ports.iter().filter(|(_, name)| port.as_ref() == Some(name));
            let ports: Vec<String> = named.map(|(number, _)| number.to_string()).collect();
            // A virtual port has taken its number, and a rule without ports would allow all.
            if port.is_some() && ports.is_empty() {
                continue;
            }
            let paths: Vec<String> = paths.iter().flat_map(|path| self.paths(path)).collect();
            let operation: BTreeMap<_, _> = [("ports", ports), ("methods", methods.clone()), ("paths", paths)]
                .into_iter()
                .filter(|(_, values)| !values.is_empty())
                .collect();
            let mut rule = from(json!({ "principals": [self.identity(caller)] }));
            if !operation.is_empty() {
                rule["to"] = json!([{ "operation": operation }]);
            }
            rules.push(rule);
        }
        rules
    }

    /// Converts a path pattern. Istio's `/a/*` does not match `/a`, and literals must not turn into wildcards.
    fn paths(&mut self, pattern: &str) -> Vec<String> {
        let prefix = pattern.strip_suffix("/*");
        if prefix.unwrap_or(pattern).contains(['*', '{', '}']) {
            self.findings.reject("allow(paths)", format!("Istio would interpret part of {pattern} as a wildcard"));
        }
        prefix.filter(|prefix| !prefix.is_empty()).into_iter().chain([pattern]).map(str::to_owned).collect()
    }

    fn identity(&mut self, name: &ServiceName) -> String {
        if !self.is_gateway(name) {
            return principal(&self.namespace_of(name), name.name());
        }
        let class = &self.options.gateway_class;
        self.findings.differ([(class != "istio", "allow()", "only gateways of class istio have a mesh identity")]);
        // Istio names the ServiceAccount of a gateway like this. No service may take its identity.
        let account = format!("{}-{class}", name.name());
        principal(&self.namespace_of(name), &account)
    }

    /// Configures locality-aware load balancing and outlier detection.
    fn balance(&mut self, name: &ServiceName, service: &Service, sees_requests: bool, object: &mut core::Service) {
        if !MeshTarget::of(name, service).is_balanced {
            return;
        }
        if self.options.istio == Some(IstioMode::Ambient) {
            match &mut object.spec {
                Some(spec) if self.options.version.0 >= 31 => spec.traffic_distribution = Some("PreferClose".into()),
                _ => self
                    .findings
                    .differs("mesh()", "before Kubernetes 1.31, ambient mode has no locality-aware routing"),
            }
        }
        if !sees_requests {
            return self.findings.differs(
                "mesh()",
                "without a waypoint there is no outlier detection, so failing replicas keep receiving traffic",
            );
        }
        let policy = json!({
            "loadBalancer": { "simple": "LEAST_REQUEST", "localityLbSetting": { "enabled": true } },
            // Istio ignores the locality unless outliers are detected.
            "outlierDetection": { "consecutive5xxErrors": 5, "interval": "1s", "baseEjectionTime": "10s", "maxEjectionPercent": 50 },
        });
        let rule = json!({ "host": name.name(), "trafficPolicy": policy });
        self.emit(Object::custom("networking.istio.io/v1", "DestinationRule", &self.meta_of(name, ""), rule));
    }
}
