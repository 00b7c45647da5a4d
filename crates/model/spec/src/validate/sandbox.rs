//! Checks of containers and virtual machines.

use super::Check;
use crate::{
    Bytes, Container, ContainerMount, Image, ImageFiles, ImageReference, Microvm, Package, StoredImage, Unit,
    VmSettings, Vmm, is_env_name,
};

/// The maximum number of volumes and mounted packages of a virtual machine. Each is a disk, and each disk takes one of a few interrupts.
const MAX_DISKS: usize = 12;
/// The minimum memory for a container to start, and for a VM to boot.
const MIN_CONTAINER_MEMORY: Bytes = Bytes::new(16 << 20);
const MIN_VM_MEMORY: Bytes = Bytes::new(64 << 20);
/// The longest addition to a kernel's command line, in bytes. The whole line has at most 2,048.
const MAX_CMDLINE_LEN: usize = 1_500;

fn min_memory(unit: &Unit) -> Bytes {
    unit.auto_memory().map_or(unit.memory, |bounds| bounds.min)
}

impl Check<'_> {
    pub(super) fn container(&mut self, path: &str, unit: &Unit, container: &Container) {
        let at = format!("{path}.run");
        self.image(&at, container);
        let entrypoint = container.entrypoint.as_deref().unwrap_or_default();
        let words = [entrypoint, &container.command].concat();
        if !words.is_empty() || container.entrypoint.is_some() || matches!(container.image, Image::Nix { .. }) {
            self.command(&at, &words, unit);
        }
        self.container_user(&at, unit, container);
        self.container_options(&at, unit, container);
        self.container_tasks(path, unit, container);
        if let Some(health) = container.stored.as_ref().and_then(|stored| stored.health.as_ref()) {
            self.health(&at, unit, health);
        }
        self.check_published_ports(&at, unit, &container.publish);
        if container.host_network && !container.publish.is_empty() {
            self.report(&at, "a container with host networking cannot publish ports").help =
                Some("remove publish, and have the program listen on $PORT_NAME; or remove network".into());
        }
        self.container_mounts(&at, unit, container);
        match &container.vm {
            Some(vm) => self.container_in_vm(path, unit, container, vm),
            None if min_memory(unit) < MIN_CONTAINER_MEMORY => {
                self.report(format!("{path}.memory"), format!("a container needs at least {MIN_CONTAINER_MEMORY}"));
            }
            None => {}
        }
    }

    fn image(&mut self, at: &str, container: &Container) {
        match &container.image {
            Image::Registry(name) => {
                if let Err(error) = name.parse::<ImageReference>() {
                    self.report(at, error.to_string());
                }
            }
            Image::Archive { archive } => self.project_path(at, archive),
            Image::Dockerfile(dockerfile) => {
                dockerfile.context.iter().chain(&dockerfile.file).for_each(|path| self.project_path(at, path));
                if dockerfile.text.as_ref().map_or(dockerfile.context.is_none(), |_| dockerfile.file.is_some()) {
                    self.report(at, "dockerfile() needs a context or a text, and cannot have both a text and a file");
                }
                if let Some(name) = dockerfile.args.keys().find(|name| !is_env_name(name)) {
                    self.report(at, format!("invalid build argument name {name:?}"));
                }
            }
            Image::Nix { nix } => self.nix_source(at, nix),
        }
        if container.credentials.is_some() && !matches!(container.image, Image::Registry(_)) {
            self.report(at, "credentials only apply to registry images").help =
                Some("remove credentials; builds use those from `podman login`".into());
        }
        container.stored.iter().for_each(|stored| self.stored_image(at, stored));
    }

    fn stored_image(&mut self, at: &str, stored: &StoredImage) {
        let is_whole = |files: &ImageFiles| {
            files.layers.len() <= ImageFiles::MAX_LAYERS && files.paths().all(crate::StorePath::is_package)
        };
        if !ImageReference::is_digest(&stored.digest)
            || stored.systems.len() > 16
            || !stored.systems.values().all(is_whole)
        {
            self.report(at, "invalid stored image: expected the output of `icefield build`");
        }
    }

    fn container_user(&mut self, at: &str, unit: &Unit, container: &Container) {
        let Some(user) = &container.user else { return };
        let is_name = |name: &str| {
            (1..=64).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
        };
        if !user.splitn(2, ':').all(is_name) {
            self.report(at, format!("invalid container user {user:?}")).help =
                Some("write it like \"nginx\", \"1000\" or \"1000:1000\"".into());
        }
        if let Some(own) = unit.user.as_ref().filter(|own| !own.is_root()) {
            self.report(at, format!("cannot run as both container user {user} and host user {own}")).help =
                Some("remove the service's user, so that container users are separate from host users".into());
        }
    }

    fn container_in_vm(&mut self, path: &str, unit: &Unit, container: &Container, vm: &VmSettings) {
        let at = format!("{path}.run");
        if container.host_network {
            self.report(&at, "a VM cannot use host networking").help = Some("remove network".into());
        }
        if matches!(container.image, Image::Nix { .. }) {
            self.report(&at, "a closure without an image cannot have isolation = \"vm\"").help =
                Some("write NixOS modules that run it, and give them to microvm()".into());
        }
        if unit.process.privileges().next().is_some() {
            self.report(format!("{path}.process"), "groups and capabilities of the host do not apply in a VM").help =
                Some("remove groups and capabilities; root has all capabilities inside the VM".into());
        }
        if vm.snapshot && (vm.vmm != Vmm::Qemu || !unit.volumes.is_empty()) {
            self.report(&at, "a snapshot needs QEMU, and a service without volumes").help =
                Some("remove snapshot".into());
        }
        let packages = container
            .mounts
            .values()
            .filter(|mount| matches!(mount, ContainerMount::Package { .. } | ContainerMount::Bind(_)));
        self.vm(path, unit, vm, packages.count());
    }

    pub(super) fn microvm(&mut self, path: &str, unit: &Unit, machine: &Microvm) {
        let at = format!("{path}.run");
        let has_files = machine.kernel.is_some() || machine.initrd.is_some() || machine.root.is_some();
        match (machine.is_nixos(), has_files) {
            (false, false) => {
                self.report(&at, "at least one module is needed").help =
                    Some("add a NixOS module, or set the kernel and root arguments".into());
            }
            (false, true) if machine.kernel.is_none() || (machine.root.is_none() && machine.initrd.is_none()) => {
                self.report(&at, "a guest without modules needs a kernel, and a root or an initrd");
            }
            (true, true) => {
                self.report(&at, "NixOS modules bring their own kernel and root").help =
                    Some("remove either the modules, or kernel, initrd and root".into());
            }
            _ => {}
        }
        machine.nixpkgs.iter().for_each(|nixpkgs| self.flake_reference(&at, nixpkgs));
        let packages = [&machine.kernel, &machine.initrd, &machine.root].into_iter().flatten();
        packages.for_each(|package: &Package| self.package(&at, package));
        if machine.cmdline.len() > MAX_CMDLINE_LEN || machine.cmdline.contains(char::is_control) {
            self.report(&at, format!("cmdline must be one line of at most {MAX_CMDLINE_LEN} bytes"));
        }
        if machine
            .ready
            .as_ref()
            .is_some_and(|text| !(1..=200).contains(&text.len()) || text.contains(char::is_control))
        {
            self.report(&at, "ready must be a single line of at most 200 bytes");
        }
        if machine.mac.is_some() && machine.bridge.is_none() {
            self.report(&at, "mac only applies to a microVM on a bridge").help =
                Some("set bridge, or remove mac".into());
        }
        if machine.bridge.is_some() && !unit.ports.is_empty() {
            self.report(&at, "a microVM on a bridge cannot have ports: the cluster does not know its address").help =
                Some("remove ports, and use a command as the health check".into());
        }
        if machine.persistent && !machine.is_nixos() {
            self.report(&at, "only a NixOS guest can have a persistent root").help =
                Some("remove persistent, and keep the data in a volume".into());
        } else if machine.persistent && !unit.volumes.contains_key(Microvm::STATE_VOLUME) {
            self.report(&at, "a persistent guest needs the volume \"state\"");
        }
        if machine.vm.snapshot {
            self.report(&at, "only a container with isolation = \"vm\" can start from a snapshot");
        }
        self.check_published_ports(&at, unit, &machine.publish);
        self.vm(path, unit, &machine.vm, 0);
    }

    /// Checks what all virtual machines have in common. `packages` is the number of its disks besides the root and the volumes.
    fn vm(&mut self, path: &str, unit: &Unit, vm: &VmSettings, packages: usize) {
        let at = format!("{path}.run");
        if let Some(user) = &unit.user {
            let message = format!("a VM has its own users, so it cannot run as host user {user}");
            self.report(format!("{path}.user"), message).help =
                Some("remove the service's user, and set the user in the guest's modules or in container()".into());
        }
        if min_memory(unit) < MIN_VM_MEMORY {
            self.report(format!("{path}.memory"), format!("a VM needs at least {MIN_VM_MEMORY} to boot"));
        }
        if vm.vcpus.is_some_and(|vcpus| !(1..=VmSettings::MAX_VCPUS).contains(&vcpus)) {
            self.report(&at, format!("a VM must have from 1 to {} vcpus", VmSettings::MAX_VCPUS));
        }
        if unit.volumes.len() + packages > MAX_DISKS {
            self.report(&at, format!("a virtual machine has at most {MAX_DISKS} volumes and mounted directories"));
        }
        let mut shared = unit
            .volumes
            .iter()
            .filter(|(_, one)| one.shared.is_some() || !one.source.is_host() && !one.source.is_exclusive());
        if let Some((name, _)) = shared.next() {
            let message = format!("the volume {name} would be a disk, which two virtual machines cannot share");
            self.report(&at, message).help = Some("give it to one service with one replica".into());
        }
    }
}
