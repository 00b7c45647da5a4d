//! The settings of containers and virtual machines that files for Nix and systemd can express. Such a container pulls its image
//! itself, and shares the network of its node.

use icefield_spec::{Container, ContainerMount, Image, Microvm, Name, Run, Unit, VmSettings};

use crate::network::is_remapped;

/// Returns the name of a container's image, with its digest if that was pinned. It is empty for an image that no registry has.
pub(crate) fn image(container: &Container) -> String {
    match (&container.image, &container.stored) {
        (Image::Registry(name), Some(stored)) if !name.contains('@') => format!("{name}@{}", stored.digest),
        (Image::Registry(name), _) => name.clone(),
        _ => String::new(),
    }
}

/// Returns a container's explicitly mounted volumes, with their mount points.
pub(crate) fn mounted_volumes(unit: &Unit) -> Vec<(&Name, &str)> {
    let Run::Container(container) = &unit.run else { return Vec::new() };
    let volumes = container.mounts.iter().filter_map(|(path, mount)| match mount {
        ContainerMount::Volume(mount) => Some((&mount.volume, path.as_str())),
        _ => None,
    });
    volumes.collect()
}

/// Returns the first setting of a container that these files cannot express.
pub(crate) fn unsupported_container_setting(unit: &Unit, container: &Container) -> Option<&'static str> {
    let options = &container.options;
    first([
        (!matches!(container.image, Image::Registry(_)), "an image that is in no registry"),
        (container.vm.is_some(), "isolation = \"vm\""),
        (container.credentials.is_some(), "credentials"),
        (
            container.publish.iter().any(|(name, publish)| is_remapped(&unit.ports, name, *publish)),
            "a port that is published under another number or on loopback",
        ),
        (container.tasks().next().is_some(), "sidecars or init_steps"),
        // These would act on the node's network.
        (options.sysctls.keys().any(|name| name.starts_with("net.")), "a network sysctl"),
        (options.cap_add.iter().any(|capability| capability.name() == "NET_ADMIN"), "NET_ADMIN in cap_add"),
    ])
    .or_else(|| container.mounts.values().find_map(unsupported_mount))
}

const fn unsupported_mount(mount: &ContainerMount) -> Option<&'static str> {
    match mount {
        ContainerMount::Package { .. } => Some("a mounted directory()"),
        ContainerMount::Bind(_) => Some("a bind()"),
        ContainerMount::Scratch { .. } => Some("a scratch()"),
        ContainerMount::Volume(mount) if mount.is_restricted() => Some("a mount() with read_only or subpath"),
        ContainerMount::Volume(_) | ContainerMount::Node { .. } => None,
    }
}

/// Returns the first setting of a virtual machine that these files cannot express.
pub(crate) fn unsupported_microvm_setting(machine: &Microvm) -> Option<&'static str> {
    first([
        (machine.kernel.is_some(), "a custom kernel"),
        (machine.nixpkgs.is_some(), "a custom nixpkgs"),
        (!machine.cmdline.is_empty(), "a cmdline"),
        (machine.persistent, "a persistent root (the default without persistent = False)"),
        (machine.bridge.is_some(), "a bridge"),
        (VmSettings { boot_timeout: None, ..machine.vm } != VmSettings::default(), "a vmm or vcpus"),
    ])
}

fn first<const N: usize>(settings: [(bool, &'static str); N]) -> Option<&'static str> {
    settings.into_iter().find(|(is_declared, _)| *is_declared).map(|(_, setting)| setting)
}
