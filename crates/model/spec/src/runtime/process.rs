use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Capability, FileMode, Limit, LimitedResource, Privilege, SystemGroup};

/// The surroundings of a program besides its user. Health checks by command have the same.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ProcessSettings {
    /// The group of its processes, and of the files that they create. By default, it is that of the user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<SystemGroup>,
    /// Further groups, besides those that the user has on the node.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<SystemGroup>,
    /// The directory that it starts in: an absolute path, or one below the replica's own directory, which is created if it does
    /// not exist. It may refer to the replica's variables as `$NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workdir: Option<String>,
    /// The permission bits that new files do not get.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub umask: Option<FileMode>,
    /// The limits of each process. None can be higher than that of the node's agent.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<LimitedResource, Limit>,
    /// The amount by which its processes give way to others, from 0 to 19.
    #[serde(skip_serializing_if = "is_zero")]
    pub nice: u8,
    /// True if it can write only to its own directories and volumes, `/dev`, `/proc`, `/sys`, and its own `/tmp` if it has one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_only_root: bool,
    /// True if `/tmp` and `/var/tmp` are directories of its own, which are empty at each start.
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
    pub fn of_root(&self) -> Vec<&'static str> {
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
