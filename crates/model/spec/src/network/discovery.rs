//! Service discovery through environment variables: the names and ports of the services that a replica uses.

use std::collections::BTreeMap;

use crate::{Name, ServiceIndex, ServiceName, ServiceRef, Spec, Unit};

/// The top-level domain of all services of all clusters: `web.prod.icefield`, `web.shop.prod.icefield`.
pub const DOMAIN: &str = "icefield";

/// The fixed ports of services, by the service as a unit names it, and by the port's name.
pub type FixedPorts = BTreeMap<ServiceRef, BTreeMap<Name, u16>>;

/// Returns the name of the variable that contains the host name of `service`: `ORDER_LOG_HOST` for `order-log`.
pub(crate) fn host_variable(service: &ServiceRef) -> String {
    format!("{}_HOST", service.to_env_name())
}

/// Returns the name of the variable that contains a port of `service`: `DB_PORT_HTTP` for the port `http` of `db`.
pub(crate) fn port_variable(service: &ServiceRef, port: &Name) -> String {
    format!("{}_PORT_{}", service.to_env_name(), port.to_env_name())
}

impl Unit {
    /// Returns the variables with the host names and fixed ports of the services that this unit uses, for a replica in `cluster`. `names`
    /// has the services that the unit does not call by their full names. A variable that the unit declares itself takes precedence and is
    /// omitted.
    pub fn discovery_variables(
        &self,
        cluster: &str,
        names: &BTreeMap<ServiceRef, ServiceName>,
    ) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        for used in &self.uses {
            let service = names.get(used).unwrap_or(used.literal());
            variables.insert(host_variable(used), service.host_name(cluster));
            for (port, number) in self.used_ports.get(used).into_iter().flatten() {
                variables.insert(port_variable(used, port), number.to_string());
            }
        }
        variables.retain(|variable, _| !self.env.contains_key(variable) && !self.secret_env.contains_key(variable));
        variables
    }

    /// Returns the names of the [`Self::discovery_variables`]: `DB_HOST`, and `DB_PORT_HTTP` for each fixed port.
    pub fn discovery_variable_names(&self) -> Vec<String> {
        self.discovery_variables("", &BTreeMap::new()).into_keys().collect()
    }

    /// Returns the ports with a fixed number.
    fn fixed_ports(&self) -> BTreeMap<Name, u16> {
        let mut fixed = BTreeMap::new();
        for (name, port) in &self.ports {
            if let Some(number) = port.number() {
                fixed.insert(name.clone(), number);
            }
        }
        fixed
    }
}

impl Spec {
    /// Writes the fixed ports of the services that each unit uses into the unit. They are part of its replicas'
    /// environment, so a changed port makes a new revision.
    pub(crate) fn resolve_ports(&mut self) {
        let all: BTreeMap<ServiceName, BTreeMap<Name, u16>> =
            self.services.iter().map(|(name, service)| (name.clone(), service.unit.fixed_ports())).collect();
        let index = ServiceIndex::of(all.keys());
        let of_services = self.services.iter_mut().map(|(name, service)| (name, &mut service.unit));
        let of_jobs = self.jobs.iter_mut().map(|(name, job)| (name, &mut job.unit));
        let part_of = |name: &ServiceName| self.declared_by.get(name);
        for (user, unit) in of_services.chain(of_jobs) {
            let before = std::mem::take(&mut unit.used_ports);
            for used in &unit.uses {
                let service = index.find(used, user.namespace()).ok();
                let current = service.and_then(|service| all.get(service));
                // A change to one stack must not restart another's replicas, so these ports stay pinned until the dependent stack is
                // applied again.
                let is_pinned = part_of(user).is_some()
                    && service.is_none_or(|service| service.namespace().is_some() && part_of(service) != part_of(user));
                let ports =
                    if is_pinned { before.get(used).or(current) } else { current.filter(|ports| !ports.is_empty()) };
                unit.used_ports.extend(ports.map(|ports| (used.clone(), ports.clone())));
            }
        }
    }

    /// Returns a service that the service or job `user` names, and that is gone or no longer has the ports that `user` was given.
    pub fn dangling_reference(&self, user: &ServiceName) -> Option<ServiceRef> {
        let service = self.services.get(user);
        let unit = service.map(|service| &service.unit).or_else(|| Some(&self.jobs.get(user)?.unit))?;
        let routed =
            service.and_then(|service| service.gateway.as_ref()).into_iter().flat_map(|gateway| gateway.services());
        unit.peers().into_iter().chain(routed.cloned().map(ServiceRef::from)).find(|used| {
            let Ok(found) = self.find_service(used, user.namespace()) else { return true };
            let current = self.services[found].unit.fixed_ports();
            unit.used_ports.get(used).into_iter().flatten().any(|(port, number)| current.get(port) != Some(number))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Port;
    use crate::{Bytes, Cpu, Run, Service};

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn unit() -> Unit {
        Unit::new(Run::Exec { command: vec!["serve".into()] }, Cpu::from_millis(1), Bytes::new(1))
    }

    #[test]
    fn used_services_are_in_the_environment_unless_the_file_says_otherwise() {
        let mut spec = Spec::empty(name("shop"));
        let mut log = unit();
        log.ports = BTreeMap::from([(name("raft-rpc"), Port::Fixed(7000)), (name("http"), Port::Dynamic)]);
        let mut web = unit();
        web.uses = vec![name("db").into(), name("order-log").into()];
        web.env.insert("DB_HOST".into(), "elsewhere".into());
        for (service, unit) in [("db", unit()), ("order-log", log), ("web", web)] {
            spec.services.insert(name(service).into(), Service::new(1, unit));
        }
        let before = spec.services["web"].revision();
        spec.resolve_ports();
        let web = &spec.services["web"];
        let variables = web.unit.discovery_variables("shop", &BTreeMap::new());
        assert_eq!(variables["ORDER_LOG_HOST"], "order-log.shop.icefield");
        assert_eq!(variables["ORDER_LOG_PORT_RAFT_RPC"], "7000");
        assert_eq!(variables.len(), 2, "no variable that the file declares, and no dynamic port: {variables:?}");
        assert_ne!(web.revision(), before, "another port is another environment");
    }
}
