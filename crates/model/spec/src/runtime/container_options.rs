use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Capability};

/// The capabilities that give a container in a user namespace no power outside of it.
const ADDABLE_CAPABILITIES: [&str; 22] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "IPC_OWNER",
    "KILL",
    "LEASE",
    "MKNOD",
    "NET_ADMIN",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
    "SYS_NICE",
    "SYS_PTRACE",
    "SYS_RESOURCE",
];

/// The sysctls below `kernel.` that belong to an IPC namespace.
const IPC_SYSCTLS: [&str; 8] = ["msgmax", "msgmnb", "msgmni", "sem", "shmall", "shmmax", "shmmni", "shm_rmid_forced"];

/// The runtime options of a container, named as in Docker Compose.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ContainerOptions {
    /// The host name, instead of the replica's name. Only the replica itself resolves it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// Entries of `/etc/hosts`: for each name an IP address, or `host-gateway` for the node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extra_hosts: BTreeMap<String, String>,
    /// The size of `/dev/shm`, instead of 64 MiB. Its content counts as the replica's memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shm_size: Option<Bytes>,
    /// Kernel parameters of the container's network and IPC namespaces.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctls: BTreeMap<String, String>,
    /// Capabilities besides the default ones. They take precedence over `cap_drop`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_add: BTreeSet<Capability>,
    /// Capabilities to remove from the default ones.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_drop: BTreeSet<Capability>,
    /// True if the standard streams are a pseudoterminal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tty: bool,
    /// True if reading the standard input blocks, instead of reaching its end.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stdin_open: bool,
}

impl ContainerOptions {
    /// The value in [`Self::extra_hosts`] that stands for the node.
    pub const HOST_GATEWAY: &str = "host-gateway";

    /// True if nothing was declared.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// True if [`Self::cap_add`] may contain `capability`. The node's operator must allow all others.
    pub fn may_add(capability: Capability) -> bool {
        ADDABLE_CAPABILITIES.contains(&capability.name())
    }

    /// True if `name` is a well-formed sysctl that affects only the container.
    pub fn is_namespaced_sysctl(name: &str) -> bool {
        let is_word = |word: &str| {
            !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
        };
        if name.len() > 200 || !name.split('.').all(is_word) {
            return false;
        }
        match name.strip_prefix("kernel.") {
            Some(rest) => IPC_SYSCTLS.contains(&rest),
            None => name.starts_with("net.") || name.starts_with("fs.mqueue."),
        }
    }
}
