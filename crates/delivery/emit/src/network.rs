//! Networking without agents. Compiled nodes have no cluster network, so every replica is reached at its node's address.

use std::collections::BTreeMap;

use icefield_spec::{Name, Port, Publish, Run, ServiceDns, ServiceName, Spec, Unit};

/// Makes each port of a container or virtual machine a port of its node. Call it before placing replicas, so that equal numbers
/// go to different nodes.
pub fn use_node_ports(spec: &mut Spec) {
    let services = spec.services.values_mut().map(|service| &mut service.unit);
    for unit in services.chain(spec.jobs.values_mut().map(|job| &mut job.unit)) {
        let publish = match &mut unit.run {
            Run::Container(container) => {
                container.host_network = true;
                // The entries that remain need port forwarding, and are rejected when the files are written.
                container.publish.retain(|name, publish| is_remapped(&unit.ports, name, *publish));
                continue;
            }
            Run::Nixos(system) => &mut system.publish,
            Run::Microvm(machine) => &mut machine.publish,
            _ => continue,
        };
        for (name, port) in &unit.ports {
            publish.entry(name.clone()).or_insert(Publish { port: port.number(), loopback: false });
        }
    }
}

/// Returns a warning for each way in which the services of `spec` behave differently without agents.
pub fn agentless_warnings(spec: &Spec) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut warn = |names: Vec<&ServiceName>, effect: &str| match names[..] {
        [] => {}
        [name] => warnings.push(format!("{name}: {effect}")),
        [name, ..] => warnings.push(format!("{name} and {} more: {effect}", names.len() - 1)),
    };
    let private = spec.units().filter(|(_, unit)| unit.run.has_own_network());
    warn(
        private.map(|(name, _)| name).collect(),
        "there is no cluster network, so unpublished ports are open on the node",
    );
    let containers = spec.units().filter(|(_, unit)| matches!(unit.run, Run::Container(_)));
    warn(containers.map(|(name, _)| name).collect(), "new volumes start empty, and the image's VOLUMEs do not persist");
    let named = spec.services.iter().filter(|(_, service)| service.dns != ServiceDns::default());
    warn(named.map(|(name, _)| name).collect(), "aliases, headless, route_unready and virtual_ports are ignored");
    // The mesh has its own warning.
    let restricted = spec.services.iter().filter(|(_, service)| !service.allow.is_empty() && spec.mesh.is_none());
    warn(restricted.map(|(name, _)| name).collect(), "allow() is not enforced");
    let with_standby = spec.services.iter().filter(|(_, service)| service.standby.is_some());
    warn(with_standby.map(|(name, _)| name).collect(), "no standby copy is kept");
    if spec.has_backups() {
        warnings.push("nothing is backed up, because only servers and agents take backups".into());
    }
    if spec.network.is_some() {
        warnings.push("network() is ignored, because only agents run the cluster network".into());
    }
    warnings
}

/// True if listening on the node's address does not publish the port as declared.
pub(crate) fn is_remapped(ports: &BTreeMap<Name, Port>, name: &Name, publish: Publish) -> bool {
    publish.loopback || publish.port.is_some() && publish.port != ports.get(name).and_then(|port| port.number())
}

/// Returns the fixed numbers that a unit listens on, if its replicas may have other numbers on their nodes.
pub(crate) fn inner_ports(unit: &Unit) -> BTreeMap<Name, u16> {
    if unit.run.has_own_network() { fixed_numbers(&unit.ports) } else { BTreeMap::new() }
}

/// Returns `unit` with the node's side of each forwarded port that it uses, which its `$NAME_PORT` variables must have.
pub(crate) fn with_forwarded_ports(spec: &Spec, name: &ServiceName, unit: &Unit) -> Unit {
    let full_names = spec.used_services(name, unit);
    let mut unit = unit.clone();
    for (used, ports) in &mut unit.used_ports {
        if let Some(service) = spec.services.get(full_names.get(used).unwrap_or(used.literal()))
            && matches!(service.unit.run, Run::Nixos(_) | Run::Microvm(_))
        {
            *ports = fixed_numbers(&service.unit.host_ports());
        }
    }
    unit
}

fn fixed_numbers(ports: &BTreeMap<Name, Port>) -> BTreeMap<Name, u16> {
    ports.iter().filter_map(|(name, port)| Some((name.clone(), port.number()?))).collect()
}
