//! A workload's ports and the Services that expose them.

use std::collections::BTreeMap;

use icefield_compose::starlark::unique_name;
use icefield_compose::yaml::Yaml;

use super::{Imported, Manifest, Project, matches, number};

/// A port of a workload.
pub(super) struct ImportedPort {
    pub(super) name: String,
    /// The container port.
    pub(super) container_port: u32,
    /// The port that clients connect to, if it is exposed.
    pub(super) exposed_port: Option<u32>,
    pub(super) is_udp: bool,
    /// The names and numbers that routes can use to refer to this port.
    pub(super) aliases: Vec<String>,
}

/// The Services and ports that expose a workload.
pub(super) struct Exposure<'a> {
    /// The Services that select it. The first gives it its name.
    pub(super) services: Vec<&'a Manifest>,
    pub(super) ports: Vec<ImportedPort>,
}

/// Returns the pod's default container, or else the first.
pub(super) fn main_container(template: &Yaml) -> &Yaml {
    let mut containers =
        template.at("spec.containers").as_list().iter().filter(|own| !own.at("image").as_text().is_empty());
    let named = template.at("metadata.annotations").get("kubectl.kubernetes.io/default-container").map(Yaml::as_text);
    containers.clone().find(|own| Some(own.at("name").as_text()) == named).or(containers.next()).unwrap_or(&Yaml::Null)
}

fn port_number(value: &Yaml) -> Option<u32> {
    number(value).filter(|number| (1..=65_535).contains(number))
}

impl<'a> Exposure<'a> {
    pub(super) fn of(manifests: &'a [Manifest], workload: &Manifest, template: &Yaml) -> Self {
        let selects = |own: &&Manifest| {
            own.kind == "Service"
                && own.namespace == workload.namespace
                && matches(own.yaml.at("spec.selector"), template.at("metadata.labels"))
        };
        let mut services: Vec<_> =
            if workload.kind.ends_with("Job") { Vec::new() } else { manifests.iter().filter(selects).collect() };
        services.sort_by_key(|own| {
            (own.yaml.at("spec.clusterIP").as_text() == "None", own.name != workload.name, own.name.len())
        });
        let mut exposure = Self { services: services.clone(), ports: Vec::new() };
        let declared = main_container(template).at("ports").as_list();
        for port in services.iter().flat_map(|service| service.yaml.at("spec.ports").as_list()) {
            let target = if port.get("targetPort").is_some() { port.at("targetPort") } else { port.at("port") };
            let is_target =
                |own: &&Yaml| ["name", "containerPort"].iter().any(|field| own.at(field).as_text() == target.as_text());
            let listening = declared.iter().find(is_target);
            let container_port = port_number(listening.map_or(target, |own| own.at("containerPort")));
            exposure.add([port, listening.unwrap_or(port)], container_port, port_number(port.at("port")));
        }
        let is_on_host = template.at("spec.hostNetwork").as_text() == "true";
        for port in declared {
            let container_port = port_number(port.at("containerPort"));
            let on_host = if is_on_host { container_port } else { None };
            exposure.add([port, port], container_port, port_number(port.at("hostPort")).or(on_host));
        }
        exposure
    }

    fn add(&mut self, descriptions: [&Yaml; 2], container_port: Option<u32>, exposed_port: Option<u32>) {
        let (Some(container_port), is_udp) = (container_port, descriptions[0].at("protocol").as_text() == "UDP") else {
            return;
        };
        let names = descriptions.map(|own| own.at("name").as_text());
        let aliases = names
            .into_iter()
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .chain(exposed_port.map(|exposed_port| exposed_port.to_string()));
        let is_same = |own: &&mut ImportedPort| {
            own.is_udp == is_udp
                && (own.container_port == container_port || exposed_port.is_some() && own.exposed_port == exposed_port)
        };
        if let Some(port) = self.ports.iter_mut().find(is_same) {
            port.exposed_port = port.exposed_port.or(exposed_port);
            return port.aliases.extend(aliases);
        }
        let usual = match exposed_port.unwrap_or(container_port) {
            80 | 3000 | 5000 | 8000 | 8080 => "http",
            443 => "https",
            3306 => "mysql",
            5432 => "postgres",
            6379 => "redis",
            _ => "main",
        };
        let name =
            names.into_iter().find(|name| name.starts_with(|first: char| first.is_ascii_alphabetic())).unwrap_or(usual);
        let name = unique_name(name, |name| self.ports.iter().any(|own| own.name == name));
        self.ports.push(ImportedPort { name, container_port, exposed_port, is_udp, aliases: aliases.collect() });
    }
}

impl Project<'_> {
    /// Returns the fixed host port that clients depend on. None is needed if the gateway is the only client.
    pub(super) fn fixed_host_port(&self, workload: &Imported<'_>, port: &ImportedPort) -> Option<u32> {
        let is_public =
            |service: &&Manifest| ["LoadBalancer", "NodePort"].contains(&service.yaml.at("spec.type").as_text());
        let is_needed =
            workload.exposure.services.iter().any(is_public) || !self.is_routed(workload) || self.is_called(workload);
        if is_needed { port.exposed_port } else { None }
    }

    /// Says how many nodes the fixed ports need.
    pub(super) fn nodes_needed(&self) -> String {
        let mut replicas: BTreeMap<(u32, bool), u32> = BTreeMap::new();
        for workload in self.workloads.iter().filter(|own| !own.manifest.kind.ends_with("Job")) {
            for port in &workload.exposure.ports {
                let Some(fixed) = self.fixed_host_port(workload, port) else { continue };
                let total = replicas.entry((fixed, port.is_udp)).or_default();
                *total = total.saturating_add(number(workload.manifest.yaml.at("spec.replicas")).unwrap_or(1));
            }
        }
        match replicas.into_iter().max_by_key(|(_, count)| *count) {
            Some(((port, _), count)) if count > 1 => {
                format!("fixed ports are host ports, so the replicas with port {port} need {count} nodes")
            }
            _ => "one node may be enough".into(),
        }
    }
}
