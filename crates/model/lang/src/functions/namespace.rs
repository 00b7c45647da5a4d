use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{
    Bytes, Egress, EgressRule, Isolation, Name, Quota, Rules, Run, Service, Unit, VmSettings, VolumeSource,
};

use super::resource::resources;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::declarations::Declared;
use crate::docs::{FunctionDoc, optional, positional};
use crate::session::Session;

pub(crate) static NAMESPACE: Function = Function {
    doc: FunctionDoc {
        name: "namespace",
        summary: "Declares a namespace and the quota shared by its services and jobs. Omitted resources are unlimited.",
        parameters: &[
            positional("name", "\"team-a\"", "The namespace name: a-z, 0-9 and '-'."),
            optional("replicas", "100", "None", "The maximum total number of replicas."),
            optional("cpu", "20", "None", "The CPU quota: cores, or \"500m\"."),
            optional("memory", "\"40GiB\"", "None", "Memory."),
            optional("resources", "{\"gpu\": 2}", "{}", "Quotas for extended resources."),
            optional("max_priority", "10", "0", "The highest priority allowed in the namespace, from -1000 to 1000."),
            optional(
                "packages",
                "\"5GiB\"",
                "None",
                "The disk quota for packages and images on each server; 20 GiB by default.",
            ),
            optional(
                "isolation",
                "\"vm\"",
                "\"namespaces\"",
                "\"vm\" is for untrusted code: containers run as virtual machines, builds on reserved nodes, and neither on a server.",
            ),
            optional("taints", "[\"bank\"]", "[]", "The taints that the namespace's deployers may tolerate."),
            optional(
                "volumes",
                "[rbd(\"shop\", \"db\")]",
                "[]",
                "The network volumes that the namespace's deployers may mount.",
            ),
            optional(
                "domains",
                "[\"shop.example.com\", \"*.shop.example.com\"]",
                "[]",
                "The host names that the namespace's services may route on the shared gateway. \"*.\" matches one label.",
            ),
            optional(
                "egress",
                "[\"internet\", \"10.0.0.5:5432\"]",
                "[\"internet\"]",
                "What the namespace may connect to outside the cluster network: \"internet\", \"nodes\", or IPv4 addresses and \
                 networks, each with an optional :PORT.",
            ),
            optional("ports", "[25]", "[]", "The fixed ports of nodes that the namespace's deployers may use."),
            optional(
                "host_processes",
                "True",
                "False",
                "Lets the namespace's deployers run exec(), nix() and gateways without a sandbox. This trusts them with the nodes.",
            ),
            optional(
                "host_network",
                "True",
                "False",
                "Lets the namespace's deployers run containers on the network of a node. This trusts them with the nodes.",
            ),
            optional(
                "privileged",
                "True",
                "False",
                "Lets the namespace's deployers use the host users, groups and capabilities that nodes allow.",
            ),
            optional(
                "prometheus",
                "True",
                "False",
                "Lets the namespace's services use promql(), which can read the metrics of all namespaces.",
            ),
        ],
        example: "namespace(\"team-a\", replicas = 100, cpu = 20, memory = \"40GiB\")",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let (min, max) = Service::PRIORITY_RANGE.into_inner();
        let quota = Quota {
            replicas: call.field("replicas", |arg| arg.integer(0, i64::from(u32::MAX))),
            cpu: call.field("cpu", |arg| arg.cpu()),
            memory: call.field("memory", |arg| arg.bytes()),
            resources: call.field_or("resources", BTreeMap::new(), resources),
            max_priority: call.field_or("max_priority", 0, |arg| arg.integer(min.into(), max.into())),
            packages: call.field("packages", |arg| arg.bytes()),
            taints: call.field("taints", |arg| arg.items(|item| item.text())).into_iter().flatten().collect(),
            volumes: call.field("volumes", |arg| arg.items(network_volume)).into_iter().flatten().collect(),
            domains: call.field("domains", |arg| arg.items(super::route::host)).into_iter().flatten().collect(),
            ports: call.field("ports", |arg| arg.items(port_number)).into_iter().flatten().collect(),
            egress: call
                .field("egress", |arg| arg.items(egress_rule))
                .map(BTreeSet::from_iter)
                .map(Egress)
                .unwrap_or_default(),
            isolation: call.field_or("isolation", Isolation::default(), |arg| {
                arg.choice(&[("namespaces", Isolation::Namespaces), ("vm", Isolation::Vm)])
            }),
            host_processes: call.field_or("host_processes", false, |arg| arg.flag()),
            host_network: call.field_or("host_network", false, |arg| arg.flag()),
            privileged: call.field_or("privileged", false, |arg| arg.flag()),
            prometheus: call.field_or("prometheus", false, |arg| arg.flag()),
            team: None,
        };
        call.session.declarations.borrow_mut().insert(call, name, Declared::Namespace(quota));
        Outcome::Nothing
    },
};

/// Turns the containers of namespaces with `isolation = "vm"` into virtual machines, which tolerate the taints of their namespace.
pub(crate) fn isolate(session: &Session<'_>) {
    let spec = &mut session.declarations.borrow_mut().spec;
    let fleet = session.team.map_or(&*spec, |team| &team.applied);
    let taints: BTreeSet<String> = fleet.machines().flat_map(|machine| machine.taints.clone()).collect();
    let mut users: BTreeMap<(Name, Name), u32> = BTreeMap::new();
    let services = spec.services.values().map(|service| (&service.namespace, &service.unit, service.max_replicas()));
    for (namespace, unit, replicas) in services.chain(spec.jobs.values().map(|job| (&job.namespace, &job.unit, 1))) {
        for volume in unit.shared_volumes().filter_map(|volume| Some((namespace.clone()?, volume.clone()))) {
            let count = users.entry(volume).or_default();
            *count = count.saturating_add(replicas);
        }
    }
    let mut converted = BTreeSet::new();
    let mut convert = |namespace: &Option<Name>, rules: &mut Rules, unit: &mut Unit| {
        let Some(namespace) = namespace else { return };
        let quota = session.team.map_or_else(|| spec.namespaces.get(namespace), |team| team.quota());
        let Some(quota) = quota.filter(|quota| quota.isolation == Isolation::Vm) else { return };
        if rules.tolerate.is_empty() {
            rules.tolerate = quota.taints.intersection(&taints).cloned().collect();
        }
        for volume in unit.volumes.values_mut().filter(|volume| volume.source.is_host()) {
            // Compose files and generated ones share all their volumes, which a disk cannot be.
            volume.shared.take_if(|name| users[&(namespace.clone(), name.clone())] <= 1);
            // It then counts against a quota.
            volume.size.get_or_insert(VmSettings::VOLUME_SIZE);
        }
        if run_as_vm(unit) {
            converted.insert(namespace.clone());
        }
    };
    for service in spec.services.values_mut() {
        let has_default_deadline = service.update.deadline == service.update.deadline_for(&service.unit);
        convert(&service.namespace, &mut service.rules, &mut service.unit);
        if has_default_deadline {
            service.update.deadline = service.update.deadline_for(&service.unit);
        }
    }
    spec.jobs.values_mut().for_each(|job| convert(&job.namespace, &mut job.rules, &mut job.unit));
    let note = |namespace| format!("namespace {namespace} has isolation = \"vm\", so its containers run as VMs");
    session.notes.borrow_mut().extend(converted.into_iter().map(note));
}

/// Returns false if `unit` is no container, or has a VM already.
fn run_as_vm(unit: &mut Unit) -> bool {
    /// The memory in which a distribution's kernel and initrd boot.
    const MIN_MEMORY: Bytes = Bytes::new(256 << 20);
    /// The memory of a container without a limit.
    const DEFAULT_MEMORY: Bytes = Bytes::new(512 << 20);
    let Run::Container(container) = &mut unit.run else { return false };
    if container.vm.is_some() {
        return false;
    }
    container.vm = Some(VmSettings::default());
    if unit.auto_memory().is_none() {
        unit.memory = unit.max_memory().unwrap_or(unit.memory.max(DEFAULT_MEMORY)).max(MIN_MEMORY);
    }
    unit.memory_limit = None;
    true
}

fn egress_rule(arg: &Arg<'_, '_>) -> Option<EgressRule> {
    match arg.text()?.parse::<EgressRule>() {
        Ok(rule) => Some(rule),
        Err(error) => arg.reject(error.to_string(), "write it like \"10.0.0.0/24\" or \"10.0.0.5:5432\"".to_owned()),
    }
}

fn port_number(arg: &Arg<'_, '_>) -> Option<u16> {
    arg.integer(1, u16::MAX.into())
}

fn network_volume(arg: &Arg<'_, '_>) -> Option<VolumeSource> {
    arg.component("a call to nfs() or rbd()", |component| match component {
        Component::Volume(declared) if !declared.volume.source.is_host() => Some(declared.volume.source),
        _ => None,
    })
}
