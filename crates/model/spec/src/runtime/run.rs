use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    BridgeName, Closures, Container, ContainerMount, Image, ImageFiles, Microvm, NixSource, NixosContainer, Package,
    StorePath, VmSettings, Vmm,
};

/// The program that a replica runs.
///
/// Arguments may refer to the replica's variables as `$NAME` or `${NAME}`; see [`crate::replica_variables`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum Run {
    /// A program that is already installed on the node.
    Exec {
        /// The program and its arguments.
        command: Vec<String>,
    },
    /// A program that comes with its own files.
    Package {
        /// The package that contains the workload's files.
        package: Package,
        /// The program, in the package or on the node, and its arguments.
        command: Vec<String>,
    },
    /// A program that Nix builds.
    Nix {
        /// The package: an attribute path in nixpkgs, a flake reference (`"github:o/r#name"`), a Nix file or a Nix expression.
        package: NixSource,
        /// The program within the package, and its arguments.
        command: Vec<String>,
        /// The store paths that `icefield build` fills in.
        #[serde(default, skip_serializing_if = "Closures::is_empty")]
        closures: Closures,
    },
    /// A container with a NixOS system.
    Nixos(Box<NixosContainer>),
    /// A container.
    Container(Box<Container>),
    /// A virtual machine with a system of its own.
    Microvm(Box<Microvm>),
    /// Icefield's own proxy, with the routes in [`crate::Service::gateway`].
    Gateway {},
    /// Icefield's own proxy, for [`crate::Spec::mesh`].
    Mesh {},
}

impl Run {
    /// Returns the name of this workload kind.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Exec { .. } => "exec",
            Self::Package { .. } => "package",
            Self::Nix { .. } => "nix",
            Self::Nixos(_) => "nixos",
            Self::Container(_) => "container",
            Self::Microvm(_) => "microvm",
            Self::Gateway {} => "gateway",
            Self::Mesh {} => "mesh",
        }
    }

    /// Returns the name of the agent's driver that runs this.
    pub fn driver(&self) -> &'static str {
        match (self, self.vm().map(|vm| vm.vmm)) {
            (Self::Container(_), Some(Vmm::Qemu)) => "container-qemu",
            (Self::Container(_), Some(Vmm::Firecracker)) => "container-firecracker",
            (_, Some(Vmm::Qemu)) => "microvm-qemu",
            (_, Some(Vmm::Firecracker)) => "microvm-firecracker",
            (_, None) => self.kind(),
        }
    }

    /// Describes the prerequisites of a driver; `None` if every agent has it.
    pub fn driver_requirements(driver: &str) -> Option<&'static str> {
        Some(match driver {
            "gateway" | "mesh" => "a newer version",
            "nix" => "Nix",
            "nixos" => "root, Nix and Podman",
            "container" => "Podman (Debian: apt install podman slirp4netns)",
            "microvm-qemu" => "QEMU, mke2fs and ip (Debian: apt install qemu-system-x86 e2fsprogs iproute2)",
            "microvm-firecracker" => "Firecracker, /dev/kvm, mke2fs and ip",
            "container-qemu" => {
                "Podman, QEMU, mke2fs, ip, and a readable kernel (the running one in /boot, or $ICEFIELD_GUEST_KERNEL)"
            }
            "container-firecracker" => {
                "Podman, Firecracker, /dev/kvm, mke2fs, ip, and a readable kernel (the running one in /boot, or $ICEFIELD_GUEST_KERNEL)"
            }
            _ => return None,
        })
    }

    /// Returns the settings of the virtual machine that each replica has, if it has one.
    pub fn vm(&self) -> Option<&VmSettings> {
        match self {
            Self::Container(container) => container.vm.as_ref(),
            Self::Microvm(machine) => Some(&machine.vm),
            _ => None,
        }
    }

    /// Returns the bridge of the host that a microVM joins instead of the cluster network.
    pub fn bridge(&self) -> Option<&BridgeName> {
        match self {
            Self::Microvm(machine) => machine.bridge.as_ref(),
            _ => None,
        }
    }

    /// True if the program has a file system of its own: it runs in a container or a virtual machine.
    pub const fn is_sandboxed(&self) -> bool {
        matches!(self, Self::Nixos(_) | Self::Container(_) | Self::Microvm(_))
    }

    /// Returns the NixOS modules that this is built from.
    pub fn modules(&self) -> &[crate::NixModule] {
        match self {
            Self::Nixos(system) => &system.modules,
            Self::Microvm(machine) => &machine.modules,
            _ => &[],
        }
    }

    /// Returns the command, or an empty slice if this kind has none.
    pub fn command(&self) -> &[String] {
        match self {
            Self::Exec { command } | Self::Package { command, .. } | Self::Nix { command, .. } => command,
            Self::Container(container) => &container.command,
            Self::Nixos(_) | Self::Microvm(_) | Self::Gateway {} | Self::Mesh {} => &[],
        }
    }

    /// Returns the store paths of the build, or `None` if Nix does not build this.
    pub fn closures(&self) -> Option<&Closures> {
        match self {
            Self::Nix { closures, .. } => Some(closures),
            Self::Nixos(system) => Some(&system.closures),
            Self::Container(container) if matches!(container.image, Image::Nix { .. }) => Some(&container.closures),
            Self::Microvm(machine) if machine.is_nixos() => Some(&machine.closures),
            _ => None,
        }
    }

    /// Returns the store paths of the build for filling in, or `None` if Nix does not build this.
    pub fn closures_mut(&mut self) -> Option<&mut Closures> {
        self.closures()?;
        match self {
            Self::Nix { closures, .. } => Some(closures),
            Self::Nixos(system) => Some(&mut system.closures),
            Self::Container(container) => Some(&mut container.closures),
            Self::Microvm(machine) => Some(&mut machine.closures),
            Self::Exec { .. } | Self::Package { .. } | Self::Gateway {} | Self::Mesh {} => None,
        }
    }

    /// Returns the packages that the spec refers to. The parts of an image are not among them.
    pub fn packages(&self) -> Vec<&Package> {
        match self {
            Self::Package { package, .. } => vec![package],
            Self::Container(_) => {
                let mounts = self.containers().flat_map(|container| container.mounts.values());
                let packages = mounts.filter_map(ContainerMount::package);
                packages.collect()
            }
            Self::Microvm(machine) => [&machine.kernel, &machine.initrd, &machine.root].into_iter().flatten().collect(),
            Self::Exec { .. } | Self::Nix { .. } | Self::Nixos(_) | Self::Gateway {} | Self::Mesh {} => Vec::new(),
        }
    }

    /// Returns the [`Self::packages`] for replacing them.
    pub fn packages_mut(&mut self) -> Vec<&mut Package> {
        match self {
            Self::Package { package, .. } => vec![package],
            Self::Container(container) => {
                let tasks = container.init_steps.iter_mut().chain(&mut container.sidecars);
                let of_tasks = tasks.flat_map(|task| task.container.mounts.values_mut());
                let packages = container.mounts.values_mut().chain(of_tasks).filter_map(ContainerMount::package_mut);
                packages.collect()
            }
            Self::Microvm(machine) => {
                [&mut machine.kernel, &mut machine.initrd, &mut machine.root].into_iter().flatten().collect()
            }
            Self::Exec { .. } | Self::Nix { .. } | Self::Nixos(_) | Self::Gateway {} | Self::Mesh {} => Vec::new(),
        }
    }

    /// Returns the closure or package with the program for nodes of `system`. `None` if it has none, or that is not built yet.
    pub fn store_path_for_system(&self, system: &str) -> Option<&StorePath> {
        match self {
            Self::Package { package, .. } => package.stored(),
            _ => self.closures()?.get(system),
        }
    }

    /// Returns the paths that nodes of `system` must have to run this.
    pub fn store_paths_for_system(&self, system: &str) -> impl Iterator<Item = &StorePath> {
        let packages = self.packages().into_iter().filter_map(Package::stored);
        let images: Vec<&ImageFiles> = self.images().filter_map(|systems| systems.get(system)).collect();
        let image = images.into_iter().flat_map(ImageFiles::paths);
        packages.chain(image).chain(self.closures().and_then(|closures| closures.get(system)))
    }

    /// Returns the paths that nodes of any system must have to run this.
    pub fn paths(&self) -> impl Iterator<Item = &StorePath> {
        let packages = self.packages().into_iter().filter_map(Package::stored);
        let images = self.images().flat_map(BTreeMap::values).flat_map(ImageFiles::paths);
        packages.chain(images).chain(self.closures().into_iter().flat_map(Closures::values))
    }

    /// Returns those of the [`Self::paths`] that are packages in the cluster, rather than Nix closures.
    pub fn stored_packages(&self) -> impl Iterator<Item = &StorePath> {
        self.paths().filter(|path| path.is_package())
    }

    /// Returns the system types that all of its images and closures exist for; `None` if it has none, and so runs on any.
    pub fn systems(&self) -> Option<BTreeSet<String>> {
        let closures = self.closures().filter(|closures| !closures.is_empty());
        let of_closures = closures.map(|closures| closures.keys().cloned().collect());
        let of_images = self.images().map(|systems| systems.keys().cloned().collect::<BTreeSet<_>>());
        of_images.chain(of_closures).reduce(|common, next| &common & &next)
    }

    fn images(&self) -> impl Iterator<Item = &BTreeMap<String, ImageFiles>> {
        self.containers().filter_map(|container| Some(&container.stored.as_ref()?.systems))
    }
}
