use std::collections::BTreeSet;

use icefield_api::{ReplicaState, ServiceStatus, Status};
use icefield_spec::{Gateway, ServiceName, ServiceRef, Spec};

/// Returns a line with the address of each website: of a service that has a port named `http` and that no other one uses, and of
/// each host name of a gateway.
pub fn websites(spec: &Spec, status: &Status) -> Vec<String> {
    let services = spec.services.iter().map(|(name, service)| (name, &service.unit));
    let units = services.chain(spec.jobs.iter().map(|(name, job)| (name, &job.unit)));
    let find = |user: &ServiceName, used: &ServiceRef| spec.find_service(used, user.namespace()).ok().cloned();
    let used = units.flat_map(|(user, unit)| unit.peers().into_iter().filter_map(move |used| find(user, &used)));
    let routed = spec.gateways().flat_map(|(user, gateway)| {
        gateway.services().into_iter().filter_map(move |to| find(user, &to.clone().into()))
    });
    let used: BTreeSet<ServiceName> = used.chain(routed).collect();
    let gateway_of = |name: &ServiceName| spec.gateway(name).map(|gateway| &**gateway);
    let address = |service: &ServiceStatus| {
        let replica = service.replicas.iter().find(|replica| replica.state == ReplicaState::Healthy)?;
        let (scheme, port) = ["https", "http"].into_iter().find_map(|scheme| {
            let is_meant = scheme == "http" || gateway_of(&service.name).is_some();
            is_meant.then_some((scheme, *replica.ports.get(scheme)?))
        })?;
        let node = status.nodes.iter().find(|node| replica.node.as_ref() == Some(&node.name))?;
        let name = &service.name;
        let address = node.address.as_ref()?;
        let hosts = gateway_of(name).map(Gateway::hosts).unwrap_or_default();
        if gateway_of(name).is_some_and(|gateway| gateway.routes.is_empty()) {
            return None;
        }
        if hosts.is_empty() {
            return Some(vec![format!("{name}: {scheme}://{address}:{port}/")]);
        }
        let line = |host: &str| match host.replace('*', "www") {
            host if host.rsplit('.').next() == Some("localhost") => format!("{name}: {scheme}://{host}:{port}/"),
            host => format!("{name}: curl -k --connect-to ::{address}: {scheme}://{host}:{port}/"),
        };
        Some(hosts.into_iter().take(5).map(line).collect())
    };
    status.services.iter().filter(|service| !used.contains(&service.name)).filter_map(address).flatten().collect()
}

#[cfg(test)]
mod tests {
    use icefield_spec::Revision;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_website_is_what_no_other_service_uses() {
        let declared = |uses: &[&str]| {
            let run = json!({"kind": "exec", "command": ["x"]});
            json!({"unit": {"run": run, "cpu": "1", "memory": "1MiB", "uses": uses}})
        };
        let services = json!({"api": declared(&[]), "web": declared(&["api"]), "worker": declared(&["api"])});
        let spec = json!({"schema": 1, "cluster": "shop", "services": services});
        let spec: Spec = serde_json::from_value(spec).unwrap();
        let service = |name: &str, ports: serde_json::Value| {
            let replica =
                |state: &str| json!({"index": 0, "node": "n1", "state": state, "ports": ports, "restarts": 0});
            json!({
                "name": name, "revision": Revision::of(name), "desired": 2, "running": 2, "healthy": 1, "updated": 1,
                "replicas": [replica("running"), replica("healthy")],
            })
        };
        let node = json!({
            "name": "n1", "state": "ready", "labels": {}, "address": "127.1.2.3", "cpu": "4", "cpu_used": "0",
            "memory": "1GiB", "memory_used": "0", "replicas": 6, "generation": 1,
        });
        let status = json!({
            "schema": 1, "index": 1, "api": "", "servers": [], "nodes": [node],
            "services": [
                service("api", json!({"http": 10_000})),
                service("web", json!({"http": 10_001})),
                service("worker", json!({})),
            ],
        });
        let status: Status = serde_json::from_value(status).unwrap();
        assert_eq!(websites(&spec, &status), ["web: http://127.1.2.3:10001/"]);
    }
}
