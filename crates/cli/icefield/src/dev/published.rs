use std::collections::BTreeMap;

use icefield_api::{ReplicaState, Status};
use icefield_command::rollout::Website;
use icefield_spec::{Name, ServiceName, Spec};

/// Returns a line for each address of a dev cluster's services. `forwarded` is [`icefield_dev_cluster::Running::forwarded`].
pub(crate) fn addresses(spec: &Spec, status: &Status, forwarded: &BTreeMap<ServiceName, u16>) -> Vec<String> {
    let published = PublishedPorts::of(spec);
    let mut lines = published.lines(status);
    for website in Website::all(spec).iter().filter(|website| !published.has_service(&website.service)) {
        let stable = forwarded.get(&website.service).map(|port| ("localhost".to_owned(), *port));
        if let Some((address, port)) = stable.or_else(|| website.endpoints(status).into_iter().next()) {
            lines.extend(website.lines(&address, port));
        }
    }
    lines
}

/// The ports that the containers and VMs of a spec publish. A dev cluster serves them on localhost.
#[derive(Debug, Default)]
pub(super) struct PublishedPorts(Vec<(ServiceName, Name)>);

impl PublishedPorts {
    pub(super) fn of(spec: &Spec) -> Self {
        let mut ports = Vec::new();
        for (name, service) in &spec.services {
            let published = service.unit.ports.keys().filter(|port| service.unit.published(port).is_some());
            ports.extend(published.map(|port| (name.clone(), port.clone())));
        }
        Self(ports)
    }

    /// True if `service` publishes a port.
    pub(super) fn has_service(&self, service: &ServiceName) -> bool {
        self.0.iter().any(|(name, _)| name == service)
    }

    /// Returns a line with the address of each port that has a healthy replica.
    pub(super) fn lines(&self, status: &Status) -> Vec<String> {
        let line = |(name, port): &(ServiceName, Name)| {
            let service = status.services.iter().find(|service| service.name == *name)?;
            let replica = service.replicas.iter().find(|replica| replica.state == ReplicaState::Healthy)?;
            let number = replica.ports.get(port)?;
            Some(match port.as_str() {
                "http" | "https" => format!("{name}: {port}://localhost:{number}/"),
                _ => format!("{name}: localhost:{number} ({port})"),
            })
        };
        self.0.iter().filter_map(line).collect()
    }
}
