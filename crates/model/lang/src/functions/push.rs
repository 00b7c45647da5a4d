use std::collections::BTreeMap;

use icefield_spec::{AttributePath, Name, PushPolicy};

use super::module::nix_module;
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call_site::Location;
use crate::docs::{FunctionDoc, optional};
use crate::report::Report;

pub(crate) static PUSH: Function = Function {
    doc: FunctionDoc {
        name: "push",
        summary: "Configures `git push` and GitOps deployments: quotas, build limits, and the VMs that run pushed flakes.",
        parameters: &[
            optional("repositories", "5", "20", "The maximum number of repositories per user."),
            optional("storage", "\"200MiB\"", "\"1GiB\"", "The storage quota for each user's pushes."),
            optional("stacks", "10", "50", "The maximum number of stacks per team. Each branch has one."),
            optional("build_time", "\"10m\"", "\"30m\"", "The build timeout."),
            optional("build_memory", "\"2GiB\"", "\"4GiB\"", "The memory limit of a build."),
            optional("build_disk", "\"5GiB\"", "\"20GiB\"", "The disk quota for each team's builds."),
            optional("build_processes", "256", "1024", "The maximum number of processes and threads in a build."),
            optional(
                "customise",
                "nix_text(\"vm\", \"{ }\")",
                "None",
                "A NixOS module that is added to every pushed virtual machine.",
            ),
            optional(
                "reserved",
                "[\"networking.firewall\"]",
                "…",
                "The NixOS options that a pushed flake may not set; by default those for boot loaders, file systems and interfaces.",
            ),
            optional("vm_cpu", "2", "1", "The default CPU of the VM that runs a pushed flake."),
            optional("vm_memory", "\"1GiB\"", "\"512MiB\"", "The default memory of the VM that runs a pushed flake."),
            optional(
                "vm_disk",
                "\"10GiB\"",
                "\"4GiB\"",
                "The default size of the root disk of the VM that runs a pushed flake.",
            ),
            optional("vm_backup", "True", "False", "True to back up those VMs by default, unless they are on Ceph."),
            optional(
                "vm_pool",
                "\"vms\"",
                "None",
                "The Ceph pool for the disks of new VMs, which can then restart on any node. Each team may use the images \
                 TEAM.NAME in it.",
            ),
            optional("vm_pool_quota", "\"1TiB\"", "\"100GiB\"", "The total size of each team's images in vm_pool."),
            optional(
                "vm_ports",
                "{\"ssh\": 22}",
                "{\"http\": 80, \"ssh\": 22}",
                "The exposed ports of the VM that runs a pushed flake.",
            ),
        ],
        example: "push(storage = \"200MiB\", build_time = \"10m\")",
    },
    call: |call| {
        let usual = PushPolicy::default();
        let number = |arg: &Arg<'_, '_>| arg.integer(0, 1_000_000);
        let policy = PushPolicy {
            repositories: call.field_or("repositories", usual.repositories, number),
            storage: call.field_or("storage", usual.storage, |arg| arg.bytes()),
            stacks: call.field_or("stacks", usual.stacks, number),
            build_time: call.field_or("build_time", usual.build_time, |arg| arg.millis()),
            build_memory: call.field_or("build_memory", usual.build_memory, |arg| arg.bytes()),
            build_disk: call.field_or("build_disk", usual.build_disk, |arg| arg.bytes()),
            build_processes: call.field_or("build_processes", usual.build_processes, number),
            customise: call.field("customise", nix_module),
            reserved: call.field_or("reserved", usual.reserved, |arg| arg.items(option)),
            vm_cpu: call.field_or("vm_cpu", usual.vm_cpu, |arg| arg.cpu()),
            vm_memory: call.field_or("vm_memory", usual.vm_memory, |arg| arg.bytes()),
            vm_disk: call.field_or("vm_disk", usual.vm_disk, |arg| arg.size()),
            vm_backup: call.field_or("vm_backup", usual.vm_backup, |arg| arg.flag()),
            vm_pool: call.field("vm_pool", |arg| arg.text()),
            vm_pool_quota: call.field_or("vm_pool_quota", usual.vm_pool_quota, |arg| arg.size()),
            vm_ports: call.field_or("vm_ports", usual.vm_ports, port_numbers),
        };
        if call.session.declarations.borrow_mut().spec.push.replace(Box::new(policy)).is_some() {
            let report = Report::new(Location::callee(&call.site), "push() was already called");
            call.session.report(report.help("merge the calls".to_owned()));
        }
        Outcome::Nothing
    },
};

/// Reads the name of a NixOS option.
fn option(arg: &Arg<'_, '_>) -> Option<String> {
    let text = arg.text()?;
    match text.parse::<AttributePath>() {
        Ok(_) => Some(text),
        Err(error) => arg.reject(format!("invalid option name {text:?}: {error}"), None),
    }
}

fn port_numbers(arg: &Arg<'_, '_>) -> Option<BTreeMap<Name, u16>> {
    let entries = arg.entries(|name, value| value.key(name).as_name(name).zip(value.integer(1, u16::MAX.into())))?;
    Some(entries.into_iter().map(|(_, port)| port).collect())
}
