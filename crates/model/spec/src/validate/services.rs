use super::Check;
use crate::{Name, Service, ServiceName};

impl<'a> Check<'a> {
    pub(super) fn service(&mut self, name: &'a ServiceName, service: &'a Service) {
        let path = format!("services.{name}");
        self.namespace = name.namespace();
        self.full_name(&path, name, service.namespace.as_ref().map(Name::as_str));
        if service.replicas > Service::MAX_REPLICAS {
            let message = format!("{} replicas; the limit is {}", service.replicas, Service::MAX_REPLICAS);
            self.report(format!("{path}.replicas"), message);
        }
        if service.daemon {
            self.daemon(&path, service);
        }
        if !Service::PRIORITY_RANGE.contains(&service.priority) {
            let (min, max) = Service::PRIORITY_RANGE.into_inner();
            let message = format!("priority {} is out of range: must be from {min} to {max}", service.priority);
            self.report(format!("{path}.priority"), message);
        }
        if let Some(namespace) = &service.namespace {
            self.service_namespace(&path, namespace, service);
        }
        self.unit(&path, &service.unit);
        if service.unit.once {
            self.report(format!("{path}.once"), "a service is restarted whenever it exits").help =
                Some("declare a program that runs to completion as a job".into());
        }
        self.exclusive_volumes(&path, service);
        self.store(&path, service);
        self.standby(&path, service);
        self.backups(name, &service.unit, &service.backups);
        self.dependencies(&path, &service.after);
        self.rules(&path, service);
        self.affinity(&path, name, &service.rules);
        self.update(&path, service);
        self.monitoring(&path, service);
        self.queries(&path, service);
        self.autoscale(&path, service);
        self.autosize(&path, &service.unit);
        self.gateway(&path, name, service);
        self.service_routes(&path, name, service);
        self.service_dns(&path, service);
        self.mesh_service(&path, name, service);
    }

    /// Reports settings that do not fit a daemon, whose replicas depend on the nodes alone.
    fn daemon(&mut self, path: &str, service: &Service) {
        if service.replicas != 0 {
            let message = "a daemon runs once on every eligible node, so it cannot set replicas";
            self.report(format!("{path}.replicas"), message).help = Some("remove one of the two".into());
        }
        if !service.rules.spread.is_empty() {
            let message = "a daemon runs on every eligible node, so it cannot set spread";
            let help = "remove spread; select nodes with require";
            self.report(format!("{path}.spread"), message).help = Some(help.into());
        }
        if service.unit.singleton {
            let message = "a daemon is pinned to its nodes, so it cannot be a singleton";
            let help = "remove one of the two: no replica of a daemon ever moves to another node";
            self.report(format!("{path}.singleton"), message).help = Some(help.into());
        }
    }
}
