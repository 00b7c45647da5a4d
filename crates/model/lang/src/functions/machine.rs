use std::collections::{BTreeMap, BTreeSet};

use icefield_infra::{CloudMachine, CloudPool, KubernetesPool, KubernetesRole, MachineSize, Subject, Wsl};
use icefield_spec::{Bytes, Cpu, Host, Machine, Name, Node, Pool, PortRange, Reserve};

use super::resource::{reserve, resources};
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::declarations::Declared;
use crate::docs::{FunctionDoc, ParameterDoc, optional, positional};
use crate::report::Report;
use crate::{Diagnostic, Level};

const CPU: ParameterDoc = optional(
    "cpu",
    "4",
    "…",
    "The CPU that is available to replicas: cores, or \"500m\". By default all that the machine has.",
);
const MEMORY: ParameterDoc = optional(
    "memory",
    "\"8GiB\"",
    "…",
    "The memory that is available to replicas. By default the machine's, less a sixteenth and 256MiB.",
);
const POOL_CPU: ParameterDoc = optional(
    "cpu",
    "4",
    "…",
    "The CPU that is available to replicas: cores, or \"500m\". By default that of the cloud's machine type.",
);
const POOL_MEMORY: ParameterDoc = optional(
    "memory",
    "\"8GiB\"",
    "…",
    "The memory that is available to replicas. By default that of the cloud's machine type, less a sixteenth and 256MiB.",
);
const RESOURCES: ParameterDoc = optional(
    "resources",
    "{\"gpu\": 4, \"disk\": \"1TiB\"}",
    "{}",
    "Extended resources that replicas can request, by name: a count, or bytes.",
);
const RESERVE: ParameterDoc = optional(
    "reserve",
    "{\"cpu\": \"500m\", \"memory\": \"512MiB\"}",
    "{}",
    "Capacity to hold back from scheduling: cpu, memory, or extended resources.",
);
const TAINTS: ParameterDoc =
    optional("taints", "[\"gpu\"]", "[]", "Taints, which repel services that do not tolerate them.");
const BASE: ParameterDoc =
    optional("base", "\"std\"", "None", "The base (OS configuration) that the node is built from.");
const LABELS: ParameterDoc = optional(
    "labels",
    "{\"zone\": \"a\"}",
    "{}",
    "Labels that placement rules can refer to. Every node also has the labels \"node\" and \"pool\".",
);
const PORTS: ParameterDoc =
    optional("ports", "\"20000-31999\"", "\"20000-31999\"", "The range for dynamic ports, including both ends.");
const SYSTEM: ParameterDoc = optional("system", "\"aarch64-linux\"", "\"x86_64-linux\"", "The Nix system.");

pub(crate) static NODE: Function = Function {
    doc: FunctionDoc {
        name: "node",
        summary: "Declares one machine by name.",
        parameters: &[
            positional("name", "\"metal-1\"", "The node name: a-z, 0-9 and '-'."),
            optional("address", "\"10.0.0.11\"", "None", "The node's IP address or host name, if known in advance."),
            CPU,
            MEMORY,
            RESOURCES,
            RESERVE,
            TAINTS,
            LABELS,
            BASE,
            PORTS,
            SYSTEM,
            optional("machine", "wsl()", "None", "wsl() if the node is a Windows machine."),
        ],
        example: "node(\"metal-1\", address = \"10.0.0.11\", cpu = 16, memory = \"64GiB\", labels = {\"zone\": \"a\"})",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let address = call.field("address", address);
        let base = call.field("base", |arg| arg.name());
        let node = Node { address, machine: detected(Machine { base, ..machine(call, None) }, call) };
        let wsl = call.field("machine", |arg| {
            arg.component("wsl(); use pool() for cloud machines", |component| match component {
                Component::Wsl(wsl) => Some(wsl),
                _ => None,
            })
        });
        if wsl.is_some() {
            // cpu and memory become the limits of the WSL virtual machine.
            call.require("cpu");
            call.require("memory");
        }
        let mut declarations = call.session.declarations.borrow_mut();
        declarations.infrastructure.all.windows.extend(name.clone().zip(wsl));
        declarations.insert(call, name, Declared::Node(node));
        Outcome::Nothing
    },
};

pub(crate) static POOL: Function = Function {
    doc: FunctionDoc {
        name: "pool",
        summary: "Declares a number of identical machines: pool \"workers\" has the nodes workers-1, workers-2, …",
        parameters: &[
            positional("name", "\"workers\"", "The pool name, which prefixes its node names."),
            optional("count", "20", "1", "The number of machines."),
            POOL_CPU,
            POOL_MEMORY,
            RESOURCES,
            RESERVE,
            TAINTS,
            LABELS,
            optional(
                "base",
                "\"std\"",
                "None",
                "The base (OS configuration) of the pool's nodes, or kubernetes_control_plane().",
            ),
            PORTS,
            optional(
                "system",
                "\"aarch64-linux\"",
                "…",
                "The Nix system: by default that of the cloud's machine type, else x86_64-linux.",
            ),
            optional(
                "machine",
                "hetzner(type = \"cx32\", location = \"fsn1\")",
                "None",
                "The machine provider: hetzner(), aws(), gcp(), azure(), proxmox(), terraform_machine() or wsl().",
            ),
            optional(
                "join",
                "kubernetes(\"k8s.example.com:6443\")",
                "None",
                "kubernetes() to join the machines as Kubernetes workers. Icefield then places no replicas on them.",
            ),
        ],
        example: "pool(\"workers\", count = 20, cpu = 4, memory = \"8GiB\", labels = {\"zone\": \"b\"})",
    },
    call: pool,
};

pub(crate) static WSL: Function = Function {
    doc: FunctionDoc {
        name: "wsl",
        summary: "A Windows machine that runs the agent in WSL 2. Pass it as the machine argument of node() or pool().",
        parameters: &[optional("distribution", "\"shop\"", "\"icefield\"", "The name of the distribution in WSL.")],
        example: "node(\"desk\", cpu = 4, memory = \"8GiB\", machine = wsl())",
    },
    call: |call| {
        let distribution = call.field("distribution", |arg| arg.name()).or_else(|| "icefield".parse().ok());
        Outcome::component(distribution.map(|distribution| Component::Wsl(Wsl { distribution })))
    },
};

fn pool<'v>(call: &mut Call<'_, 'v>) -> Outcome<'v> {
    const ORIGINS: &str = "hetzner(), aws(), gcp(), azure(), proxmox(), terraform_machine() or wsl()";
    let name = call.field("name", |arg| arg.name());
    let count = call.field_or("count", 1, |arg| arg.integer(0, i64::from(u32::MAX)));
    let origin = call.field("machine", |arg| {
        arg.component(ORIGINS, |component| match component {
            Component::Cloud(cloud) => Some((Some(*cloud), None)),
            Component::Wsl(wsl) => Some((None, Some(wsl))),
            _ => None,
        })
    });
    let (cloud, wsl) = origin.unwrap_or_default();
    let size = cloud.as_ref().and_then(|cloud| size(call, cloud));
    let (base, role) = base_and_role(call);
    if size.is_none() && role.is_none() && !["machine", "join", "base"].iter().any(|name| call.broken.contains(name)) {
        call.require("cpu");
        call.require("memory");
    }
    let machine = Machine { base, ..machine(call, size) };
    let of_nodes = ["resources", "reserve", "ports"].into_iter().find(|name| call.has(name));
    if let Some(parameter) = of_nodes.or(wsl.as_ref().map(|_| "machine"))
        && role.is_some()
    {
        let message = format!("this {parameter} = only applies to Icefield nodes, but the pool joins Kubernetes");
        call.session.report(Report::new(call.location(call.step(parameter)), message));
    }
    let mut declarations = call.session.declarations.borrow_mut();
    if let Some(name) = &name {
        let declared = &mut declarations.infrastructure;
        if cloud.is_some() || role.is_some() {
            declared.note(Subject::Pool(name.clone()), call);
        }
        declared.all.pools.extend(cloud.map(|machine| (name.clone(), CloudPool { count, machine })));
        declared.all.windows.extend(wsl.map(|wsl| (name.clone(), wsl)));
    }
    match (role, name) {
        (Some(role), Some(name)) if declarations.count(call) => {
            let Machine { base, system, labels, taints, .. } = machine;
            let pool = KubernetesPool { count, base, system, labels, taints, role };
            if declarations.infrastructure.all.kubernetes.insert(name.clone(), pool).is_some() {
                let message = format!("duplicate pool {:?}", name.as_str());
                call.session.report(Report::new(call.location(call.step("name")), message));
            }
        }
        (Some(_), _) => {}
        (None, name) => declarations.insert(call, name, Declared::Pool(Pool { count, machine })),
    }
    Outcome::Nothing
}

/// Reads a pool's base and Kubernetes role.
fn base_and_role(call: &mut Call<'_, '_>) -> (Option<Name>, Option<KubernetesRole>) {
    let base = call.field("base", |arg| match arg.is_component() {
        true => arg.component("the name of a base, or kubernetes_control_plane()", |component| match component {
            Component::Kubernetes(role @ KubernetesRole::ControlPlane(_), base) => Some((base, Some(role))),
            _ => None,
        }),
        false => arg.name().map(|name| (Some(name), None)),
    });
    let (base, plane) = base.unwrap_or_default();
    let worker = call.field("join", |arg| match plane {
        Some(_) => arg.reject("a control plane cannot join another cluster", None),
        None => arg.component("kubernetes()", |component| match component {
            Component::Kubernetes(role @ KubernetesRole::Worker { .. }, _) => Some(role),
            _ => None,
        }),
    });
    (base, plane.or(worker))
}

/// Looks up the machine type. An unknown one is an error, unless the pool gives its size: clouds add types all the time.
fn size(call: &mut Call<'_, '_>, cloud: &CloudMachine) -> Option<MachineSize> {
    let unknown = match cloud.size()? {
        Ok(size) => return Some(size),
        Err(unknown) => unknown,
    };
    let message = format!("unknown machine type {:?} for this cloud", cloud.kind());
    let near = unknown.near.map(|near| format!("did you mean {near:?}?"));
    if call.has("cpu") && call.has("memory") {
        call.session.diagnose(Diagnostic { level: Level::Warning, help: near, ..Diagnostic::error(message) });
    } else {
        let help = near.into_iter().chain(["if the type exists, set cpu and memory on the pool".to_owned()]);
        let report = Report::new(call.location(call.step("machine")), message);
        call.session.report(report.help(help.collect::<Vec<_>>().join(" ")));
        call.broken.push("machine");
    }
    None
}

/// Reads a machine without its base. `size` gives the defaults.
fn machine(call: &mut Call<'_, '_>, size: Option<MachineSize>) -> Machine {
    let cpu = call.field_or("cpu", size.map_or(Cpu::from_millis(1000), MachineSize::cpu), |arg| arg.cpu());
    let memory = call.field_or("memory", size.map_or(Bytes::new(1 << 30), MachineSize::memory), |arg| arg.bytes());
    let system = if size.is_some_and(|size| size.is_arm) { "aarch64-linux" } else { Machine::DEFAULT_SYSTEM };
    let taints = call.field_or("taints", Vec::new(), |arg| arg.items(|item| item.text()));
    Machine {
        resources: call.field_or("resources", BTreeMap::new(), resources),
        reserve: call.field_or("reserve", Reserve::default(), reserve),
        taints: BTreeSet::from_iter(taints),
        labels: call.field_or("labels", Vec::new(), |arg| arg.entries(|_, value| value.text())).into_iter().collect(),
        ports: call.field_or("ports", PortRange::default(), ports),
        system: call.field_or("system", system.to_owned(), |arg| arg.text()),
        ..Machine::new(cpu, memory)
    }
}

/// Leaves the CPU and memory that `call` does not declare to the node's agent. Until it reports them, a large machine is assumed, so that
/// `check` and `plan` reject nothing that may fit.
fn detected(mut machine: Machine, call: &Call<'_, '_>) -> Machine {
    if !call.has("cpu") {
        machine = Machine { detect_cpu: true, cpu: Cpu::from_millis(256_000), ..machine };
    }
    if !call.has("memory") {
        machine = Machine { detect_memory: true, memory: Bytes::new(1 << 40), ..machine };
    }
    machine
}

fn ports(arg: &Arg<'_, '_>) -> Option<PortRange> {
    if arg.value().get_type() == "int" {
        let help = "write the first and the last port in quotes: \"20000-31999\"";
        return arg.reject("a port range needs a first and a last port", help.to_owned());
    }
    match arg.text()?.parse::<PortRange>() {
        Ok(range) => Some(range),
        Err(error) => arg.reject(error.to_string(), None),
    }
}

fn address(arg: &Arg<'_, '_>) -> Option<String> {
    let text = arg.text()?;
    match Host::new(&text) {
        Ok(host) => Some(host.to_string()),
        Err(_) => {
            let help = "write the address or host name alone, like \"10.0.0.11\" or \"db1.example.org\"";
            arg.reject(format!("invalid address {text:?}"), help.to_owned())
        }
    }
}
