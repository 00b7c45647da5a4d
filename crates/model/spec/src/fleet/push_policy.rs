use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Cpu, Millis, Name, NixModule, VolumeSource};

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
    /// The default CPU time of a flake's machine.
    pub vm_cpu: Cpu,
    /// The default memory of a flake's machine.
    pub vm_memory: Bytes,
    /// The default size of the root disk of a flake's machine.
    pub vm_disk: Bytes,
    /// True if machines on local disks are backed up by default.
    pub vm_backup: bool,
    /// The Ceph pool for the root disks of new machines. Each team may use the images `TEAM.NAME` in it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vm_pool: Option<String>,
    /// The maximum total size of the images that one team declares in that pool.
    pub vm_pool_quota: Bytes,
    /// The ports of a flake's machine that can be reached from outside, with their numbers in the guest.
    pub vm_ports: BTreeMap<Name, u16>,
}

impl PushPolicy {
    /// The default of [`Self::reserved`]: the options by which a guest boots and reaches its network.
    pub const DEFAULT_RESERVED_OPTIONS: [&str; 5] =
        ["boot.loader", "fileSystems", "swapDevices", "networking.interfaces", "networking.defaultGateway"];

    /// Returns the size of `source` if it is an image of `team` in [`Self::vm_pool`], which needs no other grant.
    pub fn own_image_size(&self, team: &str, source: &VolumeSource) -> Option<Bytes> {
        let VolumeSource::Rbd { pool, image, filesystem, size } = source else { return None };
        // Names contain no dots, so no team can spell an image of another. An image outlives every record of its environment.
        let (owner, name) = image.split_once('.')?;
        let is_own = self.vm_pool.as_ref() == Some(pool) && owner == team && Name::new(name).is_ok();
        // Another driver could take the contents of the tenant's files for a file system.
        size.filter(|_| is_own && filesystem == "ext4")
    }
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
            vm_disk: Bytes::new(4 << 30),
            vm_backup: false,
            vm_pool: None,
            vm_pool_quota: Bytes::new(100 << 30),
            vm_ports: [("ssh", 22), ("http", 80)].into_iter().filter_map(port).collect(),
        }
    }
}
