use icefield_api::{ReplicaState, Status};
use icefield_spec::{Name, ServiceName, Spec};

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
