//! A workload's ports, and the Services that expose them.

use std::collections::BTreeMap;

use icefield_compose::notes::Notes;
use icefield_compose::notes::Severity::{Blocking, Changed};
use icefield_compose::starlark::{SourceList, quote, unique_name};
use icefield_compose::yaml::Yaml;
use icefield_spec::ServiceDns;

use super::container::{containers, main_container};
use super::health::PROBES;
use super::workload::WorkloadReader;
use super::{Manifest, Project, fields, is_job, is_true, matches, policy};

/// A port that a pod listens on.
pub(super) struct ImportedPort {
    pub(super) name: String,
    pub(super) number: u16,
    pub(super) has_tcp: bool,
    pub(super) has_udp: bool,
    /// The port that it takes on the node, by `hostPort` or `hostNetwork`.
    pub(super) host_port: Option<u16>,
    is_loopback: bool,
}

/// The ports of a workload, and the objects that decide who reaches them.
pub(super) struct Exposure<'a> {
    /// The Services that select it, the best name first.
    pub(super) services: Vec<&'a Manifest>,
    /// The NetworkPolicies that restrict calls to it.
    pub(super) policies: Vec<&'a Manifest>,
    pub(super) ports: Vec<ImportedPort>,
    /// The `ports` of all containers.
    declared: Vec<&'a Yaml>,
}

pub(super) fn port_number(value: &Yaml) -> Option<u16> {
    value.as_text().parse().ok().filter(|number| *number > 0)
}

pub(super) fn service_ports(service: &Manifest) -> &[Yaml] {
    service.yaml.at("spec.ports").as_list()
}

/// Returns the name or number in the pod that a port of a Service leads to.
pub(super) fn target_of(port: &Yaml) -> &Yaml {
    match port.at("targetPort").as_text() {
        "" | "0" => port.at("port"),
        _ => port.at("targetPort"),
    }
}

fn is_headless(service: &Manifest) -> bool {
    service.yaml.at("spec.clusterIP").as_text() == "None"
}

impl<'a> Exposure<'a> {
    pub(super) fn of(manifests: &'a [Manifest], workload: &Manifest, template: &'a Yaml) -> Self {
        let labels = template.at("metadata.labels");
        let neighbours = manifests.iter().filter(|own| own.namespace == workload.namespace);
        let selects = |own: &&Manifest| {
            own.kind == "Service" && !is_job(workload) && matches(own.yaml.at("spec.selector"), labels)
        };
        let mut services: Vec<_> = neighbours.clone().filter(selects).collect();
        services.sort_by_key(|own| (is_headless(own), own.name != workload.name, own.name.len()));
        let policies: Vec<_> = neighbours.filter(|own| policy::isolates(own, labels)).collect();
        let declared: Vec<_> = containers(template).flat_map(|container| container.at("ports").as_list()).collect();
        let mut exposure = Self {
            services: services.clone(),
            policies: policies.clone(),
            ports: Vec::new(),
            declared: declared.clone(),
        };
        for port in services.into_iter().flat_map(service_ports) {
            exposure.add(target_of(port), port);
        }
        for port in declared {
            exposure.add(port.at("containerPort"), port);
        }
        if !is_job(workload) {
            // Checks and rules refer to ports by name, so theirs must be declared too.
            for (_, action) in PROBES.iter().flat_map(|probe| main_container(template).at(probe).as_map()) {
                exposure.add(action.at("port"), &Yaml::Null);
            }
            for port in policies.into_iter().flat_map(policy::ingress_rules).flat_map(|rule| rule.at("ports").as_list())
            {
                exposure.add(port.at("port"), port);
            }
        }
        if is_true(template.at("spec.hostNetwork")) {
            exposure.ports.iter_mut().for_each(|port| port.host_port = Some(port.number));
        }
        exposure
    }

    fn declaration(&self, target: &Yaml) -> &'a Yaml {
        let is_target =
            |port: &&Yaml| *target != Yaml::Null && (port.at("name") == target || port.at("containerPort") == target);
        self.declared.iter().copied().find(is_target).unwrap_or(&Yaml::Null)
    }

    fn number_of(&self, target: &Yaml) -> Option<u16> {
        port_number(target).or_else(|| port_number(self.declaration(target).at("containerPort")))
    }

    /// Finds a port by its number, or by its name in the pod.
    pub(super) fn port(&self, target: &Yaml) -> Option<&ImportedPort> {
        let number = self.number_of(target)?;
        self.ports.iter().find(|port| port.number == number)
    }

    /// Adds the port `target`, with the name, protocol and host port in `description`.
    fn add(&mut self, target: &Yaml, description: &Yaml) {
        let Some(number) = self.number_of(target) else { return };
        if self.port(target).is_none() {
            let names = [description, self.declaration(target)].map(|own| own.at("name").as_text());
            let name = match names.into_iter().find(|name| name.starts_with(|first: char| first.is_ascii_alphabetic()))
            {
                Some(name) => name.to_owned(),
                None if [80, 3000, 8000, 8080].contains(&number) => "http".into(),
                None => format!("port-{number}"),
            };
            let name = unique_name(&name, |name| self.ports.iter().any(|own| own.name == name));
            self.ports.push(ImportedPort {
                name,
                number,
                has_tcp: false,
                has_udp: false,
                host_port: None,
                is_loopback: false,
            });
        }
        let Some(port) = self.ports.iter_mut().find(|port| port.number == number) else { return };
        if description.at("protocol").as_text() == "UDP" {
            port.has_udp = true;
        } else {
            port.has_tcp = true;
        }
        port.host_port = port.host_port.or(port_number(description.at("hostPort")));
        port.is_loopback |= description.at("hostIP").as_text() == "127.0.0.1";
    }
}

impl Project<'_> {
    pub(super) fn service_notes(&self, service: &Manifest, notes: &mut Notes) {
        let subject = service.subject();
        let spec = service.yaml.at("spec");
        fields::SERVICE.report(spec, &subject, notes);
        for port in service_ports(service) {
            fields::SERVICE_PORT.report(port, &subject, notes);
            if port.at("protocol").as_text() == "SCTP" {
                notes.add(Blocking, &subject, "SCTP is not supported");
            }
        }
        if !matches!(spec.at("clusterIP").as_text(), "" | "None") {
            notes.add(Changed, &subject, "gets another address than its clusterIP");
        }
        match (self.behind(&service.namespace, &service.name).len(), spec.at("externalName").as_text()) {
            (0, "") => notes.add(Blocking, &subject, "will not resolve, because it selects no imported service"),
            (0, name) => {
                notes.add(Blocking, &subject, format!("an ExternalName will not resolve; have its clients call {name}"))
            }
            (1, _) => {}
            _ => notes.add(
                Changed,
                &subject,
                "selects several workloads: its name has an address for each, and clients choose one",
            ),
        }
    }
}

impl WorkloadReader<'_, '_> {
    pub(super) fn ports(&mut self, run: &mut SourceList, rest: &mut SourceList) {
        let exposure = &self.workload.exposure;
        let mut ports = SourceList::default();
        let mut publish = SourceList::default();
        for port in &exposure.ports {
            let ImportedPort { name, number, .. } = port;
            if !port.has_tcp {
                ports.entry(name, format!("\"{number}/udp\""));
            } else if !port.has_udp && port.host_port.is_some() {
                ports.entry(name, format!("\"{number}/tcp\""));
            } else {
                ports.entry(name, number);
            }
            match port.host_port {
                Some(on_node) if port.is_loopback => publish.entry(name, format!("\"127.0.0.1:{on_node}\"")),
                Some(on_node) => publish.entry(name, on_node),
                None => {}
            }
        }
        for port in &exposure.declared {
            self.report(&fields::CONTAINER_PORT, port);
            if !matches!(port.at("hostIP").as_text(), "" | "0.0.0.0" | "127.0.0.1") {
                self.note(Changed, "hostIP is ignored: the port is not limited to this address of the node");
            }
            if port.at("protocol").as_text() == "SCTP" {
                self.note(Blocking, "SCTP is not supported");
            }
            if let Some(on_node) = port_number(port.at("hostPort"))
                && !exposure.ports.iter().any(|own| own.host_port == Some(on_node))
            {
                self.note(Blocking, format!("hostPort {on_node} is not published; name its port a second time"));
            }
        }
        if is_true(self.pod.at("hostNetwork")) {
            run.set("network", "\"host\"");
        } else {
            run.group("publish", "{", &publish.0, "}");
        }
        rest.group("ports", "{", &ports.0, "}");
    }

    /// Gives the service the DNS names and the port numbers of its Services.
    pub(super) fn dns(&mut self, rest: &mut SourceList) {
        let services = &self.workload.exposure.services;
        let mut names: Vec<String> = services.iter().map(|service| service.name.clone()).collect();
        let [hostname, subdomain] = ["hostname", "subdomain"].map(|field| self.pod.at(field).as_text());
        if !hostname.is_empty() && !subdomain.is_empty() {
            names.push(format!("{hostname}.{subdomain}"));
        }
        let mut aliases = Vec::new();
        for name in names {
            if name != self.workload.name {
                aliases.push(quote(&name));
            }
            aliases.extend(
                ["", ".svc", ".svc.cluster.local"].map(|domain| quote(&format!("{name}.{}{domain}", self.namespace()))),
            );
        }
        if aliases.len() > ServiceDns::MAX_ENTRIES {
            aliases.truncate(ServiceDns::MAX_ENTRIES);
            self.note(Blocking, "has too many Services; only those in aliases resolve");
        }
        let virtual_ports = self.virtual_ports();
        rest.group("virtual_ports", "{", &virtual_ports, "}");
        rest.group("aliases", "[", &aliases, "]");
        let headless = services.iter().filter(|service| is_headless(service)).count();
        if headless > 0 && !virtual_ports.is_empty() {
            self.note(
                Changed,
                "its headless Service resolves to one virtual address; single replicas keep their names",
            );
        } else if headless > 0 {
            rest.set("headless", "True");
            if headless < services.len() {
                self.note(Changed, "one of its Services is headless, so all resolve to the addresses of the replicas");
            }
        }
        let unready =
            services.iter().filter(|service| is_true(service.yaml.at("spec.publishNotReadyAddresses"))).count();
        if unready > 0 {
            rest.set("route_unready", "True");
            if unready < services.len() {
                self.note(Changed, "publishNotReadyAddresses applies to all of its Services");
            }
        }
    }

    /// Returns an entry for each `port` of a Service that differs from its `targetPort`.
    fn virtual_ports(&mut self) -> Vec<String> {
        let exposure = &self.workload.exposure;
        let mut targets = BTreeMap::new();
        for service in exposure.services.iter().filter(|service| !is_headless(service)) {
            for port in service_ports(service) {
                let Some(number) = port_number(port.at("port")) else { continue };
                let name = &service.name;
                let Some(target) = exposure.port(target_of(port)) else {
                    self.note(Changed, format!("{name}:{number} is skipped: no container has its targetPort"));
                    continue;
                };
                if targets.entry(number).or_insert(target).number != target.number {
                    self.note(
                        Blocking,
                        format!(
                            "{name}:{number} leads to the port of another of its Services, not to {}",
                            target.number
                        ),
                    );
                }
            }
        }
        targets.retain(|number, target| *number != target.number);
        targets.iter().map(|(number, target)| format!("{number}: {}", quote(&target.name))).collect()
    }
}
