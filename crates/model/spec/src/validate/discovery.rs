use std::collections::{BTreeMap, BTreeSet};

use super::Check;
use crate::network::discovery::{host_variable, port_variable};
use crate::{Name, Port, ServiceName, ServiceRef, Unit};

/// The content of a variable about a service: its host name, or one of its ports.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Content<'a> {
    service: &'a ServiceName,
    port: Option<&'a Name>,
}

impl Content<'_> {
    /// Describes the content in words.
    fn description(&self) -> String {
        match self.port {
            Some(port) => format!("the port {:?} of {:?}", port.as_str(), self.service.as_str()),
            None => format!("the host of {:?}", self.service.as_str()),
        }
    }

    /// Returns the path of its declaration in the spec.
    fn path(&self) -> String {
        match self.port {
            Some(port) => format!("services.{}.ports.{port}", self.service),
            None => format!("services.{}", self.service),
        }
    }
}

impl<'a> Check<'a> {
    /// Returns the names of the variables that describe the services a unit uses, as they will be once the spec is applied.
    pub(super) fn discovery_variables(&self, unit: &Unit) -> BTreeSet<String> {
        self.discovery_contents(unit).into_iter().map(|(variable, _)| variable).collect()
    }

    /// Returns the variables that describe the services a unit uses, with their contents. A name can occur several times.
    fn discovery_contents(&self, unit: &Unit) -> Vec<(String, Content<'a>)> {
        let mut found = Vec::new();
        for used in &unit.uses {
            let Some(service) = self.find(used) else { continue };
            let Some(declared) = self.spec.services.get(service) else { continue };
            found.push((host_variable(used), Content { service, port: None }));
            for (port, number) in &declared.unit.ports {
                if number.number().is_some() {
                    found.push((port_variable(used, port), Content { service, port: Some(port) }));
                }
            }
        }
        found.retain(|(variable, _)| !unit.env.contains_key(variable) && !unit.secret_env.contains_key(variable));
        found
    }

    /// Reports variables that would describe two things at once: `$A_PORT_B_HOST` is the host of the service
    /// `a-port-b`, and also the port `b-host` of the service `a`.
    pub(super) fn variable_collisions(&mut self, path: &str, unit: &Unit) {
        let mut contents: BTreeMap<String, Content<'a>> = BTreeMap::new();
        for (variable, content) in self.discovery_contents(unit) {
            let Some(other) = contents.insert(variable.clone(), content) else { continue };
            // A service that is listed twice in `uses` is a different error.
            if other == content {
                continue;
            }
            let message =
                format!("${variable} would contain both {} and {}", content.description(), other.description());
            let problem = self.report(format!("{path}.uses"), message);
            problem.help = Some(format!("rename one of them, or set {variable} explicitly in env"));
            problem.other = Some(other.path());
        }
    }

    /// Returns advice on how a replica can get `variable`, if it would describe a service.
    pub(super) fn variable_hint(&self, variable: &str, unit: &Unit) -> Option<String> {
        if self.problems.is_full() {
            return None;
        }
        for (name, service) in &self.spec.services {
            // The shortest way to name it from here.
            let short = ServiceRef::from(name.in_namespace(None));
            let written = if self.find(&short) == Some(name) { short } else { name.clone().into() };
            let is_used = unit.uses.iter().any(|used| self.find(used) == Some(name));
            let port = service.unit.ports.iter().find(|(port, _)| port_variable(&written, port) == variable);
            if let Some((port, Port::Dynamic)) = port {
                let host = name.host_name(self.spec.cluster.as_str());
                return Some(format!(
                    "that port is dynamic: look up the SRV record _{port}._tcp.{host}, or use a fixed port"
                ));
            }
            if !is_used && (port.is_some() || host_variable(&written) == variable) {
                return Some(format!("add {:?} to uses", written.as_str()));
            }
        }
        None
    }
}
