use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BridgeName, Closures, MacAddress, Millis, Name, NixModule, Package, Publish};

/// A virtual machine with a system of its own: either NixOS modules, or a kernel with a root file system.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Microvm {
    /// The NixOS modules of the guest.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub modules: Vec<NixModule>,
    /// The nixpkgs to use instead of the one that `icefield build` uses by default: a path or a flake reference. With
    /// `#NAME`, the modules are added to that NixOS configuration of the flake.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nixpkgs: Option<String>,
    /// The store paths that `icefield build` fills in for the modules.
    #[serde(skip_serializing_if = "Closures::is_empty")]
    pub closures: Closures,
    /// The kernel, as a package of one file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kernel: Option<Package>,
    /// The initramfs, as a single-file package.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub initrd: Option<Package>,
    /// The root file system: a package of one file, which is a raw disk, or a package with the files of the root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<Package>,
    /// True if the root file system of a NixOS guest is on the volume `state` instead of in memory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub persistent: bool,
    /// Extra kernel parameters.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cmdline: String,
    /// The text on the console that shows that the guest is ready, if not [`Microvm::DEFAULT_READY_MARKER`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready: Option<String>,
    /// The ports that are published on the node, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub publish: BTreeMap<Name, Publish>,
    /// The bridge of the host that the guest joins instead of the cluster network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bridge: Option<BridgeName>,
    /// The MAC address of replica 0 on the bridge; further replicas count up. By default it is derived from the names of the cluster and
    /// the replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mac: Option<MacAddress>,
    /// The settings of the machine.
    #[serde(skip_serializing_if = "VmSettings::is_default")]
    pub vm: VmSettings,
}

impl Microvm {
    /// The key of the volume with a persistent root file system.
    pub const STATE_VOLUME: &str = crate::NixosContainer::STATE_VOLUME;

    /// Returns true if Nix builds the guest, from modules or from a flake's configuration.
    pub fn is_nixos(&self) -> bool {
        !self.modules.is_empty() || self.configuration().is_some()
    }

    /// The text that a guest writes to its console when it is ready, unless it declares another one.
    pub const DEFAULT_READY_MARKER: &str = "icefield: ready";

    /// Returns the flake and the name of its NixOS configuration, if the guest is one.
    pub fn configuration(&self) -> Option<(&str, &str)> {
        self.nixpkgs.as_deref().and_then(crate::fleet::base::configuration)
    }
}

/// The settings of a virtual machine. Its memory is that of the unit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct VmSettings {
    /// The virtual machine monitor.
    pub vmm: Vmm,
    /// The number of vCPUs. By default, it is the unit's `cpu`, rounded up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vcpus: Option<u8>,
    /// The maximum time from the start until the guest is ready, if not [`VmSettings::BOOT_TIMEOUT`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub boot_timeout: Option<Millis>,
    /// True if replicas resume a snapshot of the booted kernel. They then share the layout of its memory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub snapshot: bool,
}

impl VmSettings {
    /// The default of [`Self::boot_timeout`]: two minutes, which is enough without KVM.
    pub const BOOT_TIMEOUT: Millis = Millis::new(120_000);
    /// The size of a volume's disk, unless the volume declares one.
    pub const VOLUME_SIZE: crate::Bytes = crate::Bytes::new(1 << 30);
    /// The maximum number of vCPUs. Firecracker allows no more.
    pub const MAX_VCPUS: u8 = 32;

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A virtual machine monitor: the program that runs a virtual machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Vmm {
    /// QEMU, with KVM if the node has it, and by emulation if not.
    #[default]
    Qemu,
    /// Firecracker, which needs KVM.
    Firecracker,
}

impl Vmm {
    /// All monitors, by name.
    pub const ALL: [(&'static str, Self); 2] = [("qemu", Self::Qemu), ("firecracker", Self::Firecracker)];
}
