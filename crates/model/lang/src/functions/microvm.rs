use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use icefield_spec::{Microvm, Package, Run, VmSettings, Vmm};

use super::container::relative_file;
use super::module::nix_module;
use super::network::{PUBLISH, published};
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, ParameterDoc, optional, optional_positional};

/// The parameters that [`vm_settings`] reads.
pub(super) const VM_PARAMETERS: [ParameterDoc; 3] = [
    optional("vmm", "\"firecracker\"", "\"qemu\"", "The VMM: \"qemu\" or \"firecracker\"."),
    optional("vcpus", "2", "None", "The number of vCPUs; by default the service's cpu, rounded up."),
    optional("boot_timeout", "\"30s\"", "\"2m\"", "How long to wait for the guest to become ready."),
];

pub(crate) static MICROVM: Function = Function {
    doc: FunctionDoc {
        name: "microvm",
        summary: "Runs a microVM from NixOS modules, or from any kernel and root file system. The service's memory sizes the VM, and its \
         console goes to the log.",
        parameters: &[
            optional_positional("modules", "[nix_file(\"guest.nix\")]", "[]", "The NixOS modules of the guest."),
            optional(
                "nixpkgs",
                "\"github:NixOS/nixpkgs/nixos-26.05\"",
                "None",
                "The nixpkgs for the modules, or a NixOS configuration to add them to: \".#web\".",
            ),
            optional("kernel", "\"vmlinuz\"", "None", "The kernel: a file, or fetch()."),
            optional("initrd", "\"initrd.img\"", "None", "The initramfs: a file, or fetch()."),
            optional(
                "root",
                "\"root.ext4\"",
                "None",
                "The root file system: a file with a raw disk, directory(), or fetch(). Each start gets a fresh copy.",
            ),
            optional(
                "persistent",
                "False",
                "None",
                "A NixOS guest keeps its root file system, with its SSH host keys, on the volume \"state\", unless this is False.",
            ),
            optional("cmdline", "\"init=/sbin/init\"", "\"\"", "Extra kernel parameters."),
            optional(
                "ready",
                "\"login:\"",
                "\"icefield: ready\"",
                "The text on the console that shows that the guest is ready.",
            ),
            PUBLISH,
            optional(
                "bridge",
                "\"br0\"",
                "None",
                "A bridge of the host to join instead of the cluster network. The node's agent must allow it (--allow-bridge).",
            ),
            optional(
                "mac",
                "\"02:00:00:12:34:56\"",
                "None",
                "The MAC address of replica 0 on the bridge; further replicas count up. By default each replica has a stable one.",
            ),
            VM_PARAMETERS[0],
            VM_PARAMETERS[1],
            VM_PARAMETERS[2],
        ],
        example: "microvm([nix_file(\"guest.nix\")], publish = {\"http\": 8080})",
    },
    call: |call| {
        let from = call.site.call.filename().to_owned();
        let mut machine = Microvm {
            modules: call.field_or("modules", Vec::new(), |arg| arg.items(nix_module)),
            nixpkgs: call.field("nixpkgs", |arg| arg.text()),
            kernel: call.field("kernel", |arg| boot_file(arg, &from)),
            initrd: call.field("initrd", |arg| boot_file(arg, &from)),
            root: call.field("root", |arg| boot_file(arg, &from)),
            cmdline: call.field_or("cmdline", String::new(), |arg| arg.text()),
            ready: call.field("ready", |arg| arg.text()),
            publish: call.field_or("publish", BTreeMap::new(), published),
            bridge: call.field("bridge", parsed),
            mac: call.field("mac", parsed),
            vm: vm_settings(call),
            ..Microvm::default()
        };
        machine.persistent = call.field_or("persistent", machine.is_nixos(), |arg| arg.flag());
        Outcome::component(call.broken.is_empty().then(|| Component::Run(Run::Microvm(Box::new(machine)))))
    },
};

/// Reads the [`VM_PARAMETERS`].
pub(super) fn vm_settings(call: &mut Call<'_, '_>) -> VmSettings {
    VmSettings {
        vmm: call.field_or("vmm", Vmm::default(), |arg| arg.choice(&Vmm::ALL)),
        vcpus: call.field("vcpus", |arg| arg.integer(1, VmSettings::MAX_VCPUS.into())),
        boot_timeout: call.field("boot_timeout", |arg| arg.millis()).filter(|time| *time != VmSettings::BOOT_TIMEOUT),
        snapshot: false,
    }
}

fn parsed<T: FromStr<Err: Display>>(arg: &Arg<'_, '_>) -> Option<T> {
    match arg.text()?.parse::<T>() {
        Ok(value) => Some(value),
        Err(error) => arg.reject(error.to_string(), None),
    }
}

/// Reads a kernel, an initrd or a root. A path is relative to the file `from`.
fn boot_file(arg: &Arg<'_, '_>, from: &str) -> Option<Package> {
    if arg.value().unpack_str().is_some() {
        return relative_file(arg, from).map(|path| Package::File { path });
    }
    arg.component("the path of a file, or directory() or fetch()", |component| match component {
        Component::Package(package) => Some(package),
        _ => None,
    })
}
