use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Cpu, Millis, Name, NixModule};

/// Quotas and limits for `git push` and GitOps deployments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PushPolicy {
    /// The maximum number of repositories that one user may create.
    pub repositories: u32,
    /// The storage quota per user, across all repositories.
    pub storage: Bytes,
    /// The maximum number of stacks per team. Each branch has one.
    pub stacks: u32,
    /// The build timeout.
    pub build_time: Millis,
    /// The memory limit of a build, across all its processes.
    pub build_memory: Bytes,
    /// The disk quota for a repository's builds, including their cache.
    pub build_disk: Bytes,
    /// The maximum number of processes and threads of a build.
    pub build_processes: u32,
    /// The NixOS module that is added to every pushed virtual machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub customise: Option<NixModule>,
    /// The NixOS options that a pushed flake may not set.
    pub reserved: Vec<String>,
    /// The CPU time of a flake's machine.
    pub vm_cpu: Cpu,
    /// The memory of a flake's machine.
    pub vm_memory: Bytes,
    /// The size of the volume `data` of a flake's machine, if it gets one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vm_disk: Option<Bytes>,
    /// The ports of a flake's machine that can be reached from outside, with their numbers in the guest.
    pub vm_ports: BTreeMap<Name, u16>,
}

impl PushPolicy {
    /// The default of [`Self::reserved`]: the options by which a guest boots and reaches its network.
    pub const DEFAULT_RESERVED_OPTIONS: [&str; 5] =
        ["boot.loader", "fileSystems", "swapDevices", "networking.interfaces", "networking.defaultGateway"];
}

impl Default for PushPolicy {
    fn default() -> Self {
        let port = |(name, number)| Some((Name::new(name).ok()?, number));
        Self {
            repositories: 20,
            storage: Bytes::new(1 << 30),
            stacks: 50,
            build_time: Millis::new(30 * 60_000),
            build_memory: Bytes::new(4 << 30),
            build_disk: Bytes::new(20 << 30),
            build_processes: 1_024,
            customise: None,
            reserved: Self::DEFAULT_RESERVED_OPTIONS.map(str::to_owned).into(),
            vm_cpu: Cpu::from_millis(1_000),
            vm_memory: Bytes::new(512 << 20),
            vm_disk: None,
            vm_ports: [("ssh", 22), ("http", 80)].into_iter().filter_map(port).collect(),
        }
    }
}
