use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Capability, FileMode, Limit, LimitedResource, Privilege, SystemGroup};

/// The execution environment of a process, other than its user. Command health checks share it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ProcessSettings {
    /// The primary group. Defaults to the user's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<SystemGroup>,
    /// Supplementary groups, in addition to the user's groups on the node.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<SystemGroup>,
    /// The working directory: absolute, or relative to the replica's directory and created if missing. It may use variables as `$NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workdir: Option<String>,
    /// The umask.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub umask: Option<FileMode>,
    /// Per-process rlimits. They cannot exceed the agent's own.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<LimitedResource, Limit>,
    /// The nice value, from 0 to 19.
    #[serde(skip_serializing_if = "is_zero")]
    pub nice: u8,
    /// True if it can write only to its own directories and volumes, `/dev`, `/proc`, `/sys`, and its own `/tmp` if it has one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_only_root: bool,
    /// True for a private `/tmp` and `/var/tmp`, emptied at each start.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub private_tmp: bool,
    /// The capabilities that it has, besides the one that a declared port below 1024 needs. A program of root has all
    /// capabilities if none is declared.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub capabilities: BTreeSet<Capability>,
}

impl ProcessSettings {
    /// The highest value of [`Self::nice`].
    pub const MAX_NICE: u8 = 19;

    /// True if nothing was declared.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the groups and capabilities, which the node's operator must allow.
    pub fn privileges(&self) -> impl Iterator<Item = Privilege> {
        let groups = self.group.iter().chain(&self.groups).cloned().map(Privilege::Group);
        groups.chain(self.capabilities.iter().copied().map(Privilege::Capability))
    }

    /// Returns the names of the settings that only root can give to a process.
    pub fn root_only_settings(&self) -> Vec<&'static str> {
        let settings = [
            ("group", self.group.is_some()),
            ("groups", !self.groups.is_empty()),
            ("capabilities", !self.capabilities.is_empty()),
            ("read_only_root", self.read_only_root),
            ("private_tmp", self.private_tmp),
        ];
        settings.into_iter().filter(|(_, is_declared)| *is_declared).map(|(name, _)| name).collect()
    }
}

fn is_zero(number: &u8) -> bool {
    *number == 0
}
