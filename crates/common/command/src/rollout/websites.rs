use std::collections::BTreeSet;

use icefield_api::{ReplicaState, Status};
use icefield_spec::{Gateway, ServiceName, ServiceRef, Spec};

/// A service that users open in a browser: a gateway with routes, or a service with a port `http` that nothing else uses or routes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Website {
    /// The service.
    pub service: ServiceName,
    /// `http` or `https`, which is also the name of the port.
    scheme: &'static str,
    /// The first host names of a gateway; empty if any will do.
    hosts: Vec<String>,
}

impl Website {
    /// Returns the websites of `spec`.
    pub fn all(spec: &Spec) -> Vec<Self> {
        const MAX_HOSTS: usize = 5;
        let services = spec.services.iter().map(|(name, service)| (name, &service.unit));
        let units = services.clone().chain(spec.jobs.iter().map(|(name, job)| (name, &job.unit)));
        let find = |user: &ServiceName, used: &ServiceRef| spec.find_service(used, user.namespace()).ok().cloned();
        let used = units.flat_map(|(user, unit)| unit.peers().into_iter().filter_map(move |used| find(user, &used)));
        let routed = spec.gateways().flat_map(|(user, gateway)| {
            gateway.services().into_iter().filter_map(move |to| find(user, &to.clone().into()))
        });
        let used: BTreeSet<ServiceName> = used.chain(routed).collect();
        let websites = services.filter(|(name, _)| !used.contains(*name)).filter_map(|(name, unit)| {
            let gateway = spec.gateway(name).map(|gateway| &**gateway);
            let schemes: &[&'static str] = match gateway {
                Some(gateway) if gateway.routes.is_empty() => &[],
                Some(_) => &["https", "http"],
                None => &["http"],
            };
            let scheme = schemes.iter().find(|scheme| unit.ports.contains_key(**scheme))?;
            let hosts = gateway.map(Gateway::hosts).unwrap_or_default().into_iter().take(MAX_HOSTS);
            Some(Self { service: name.clone(), scheme, hosts: hosts.map(|host| host.replace('*', "www")).collect() })
        });
        websites.collect()
    }

    /// True for a gateway that serves only `localhost` and its subdomains. On a dev cluster, one of its replicas listens there.
    pub fn is_on_localhost(&self) -> bool {
        !self.hosts.is_empty() && self.hosts.iter().all(|host| is_localhost(host))
    }

    /// Returns the address and the port of each healthy replica.
    pub fn endpoints(&self, status: &Status) -> Vec<(String, u16)> {
        let service = status.services.iter().filter(|service| service.name == self.service);
        let replicas = service.flat_map(|service| &service.replicas);
        let endpoints = replicas.filter(|replica| replica.state == ReplicaState::Healthy).filter_map(|replica| {
            let node = status.nodes.iter().find(|node| replica.node.as_ref() == Some(&node.name))?;
            Some((node.address.as_ref()?.to_string(), *replica.ports.get(self.scheme)?))
        });
        endpoints.collect()
    }

    /// Returns a line for each host name, with the URL or the command that reaches the website at `address` and `port`.
    pub fn lines(&self, address: &str, port: u16) -> Vec<String> {
        let Self { service, scheme, hosts } = self;
        if hosts.is_empty() {
            return vec![format!("{service}: {scheme}://{address}:{port}/")];
        }
        let line = |host: &String| match is_localhost(host) {
            true => format!("{service}: {scheme}://{host}:{port}/"),
            false => format!("{service}: curl -k --connect-to ::{address}: {scheme}://{host}:{port}/"),
        };
        hosts.iter().map(line).collect()
    }
}

fn is_localhost(host: &str) -> bool {
    host.rsplit('.').next() == Some("localhost")
}

/// Returns the lines of each [`Website`] in `status`, for its first healthy replica.
pub fn websites(spec: &Spec, status: &Status) -> Vec<String> {
    let lines = |website: Website| {
        let (address, port) = website.endpoints(status).into_iter().next()?;
        Some(website.lines(&address, port))
    };
    Website::all(spec).into_iter().filter_map(lines).flatten().collect()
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
            json!({"unit": {"run": run, "cpu": "1", "memory": "1MiB", "uses": uses, "ports": {"http": "dynamic"}}})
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
