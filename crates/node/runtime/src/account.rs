use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The Unix account that runs a replica's main process and its health checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The login name.
    pub name: String,
    /// The user ID.
    pub uid: u32,
    /// The ID of its primary group.
    pub gid: u32,
    /// The group of its processes, if the service declares another one than `gid`. The replica's own directories belong to `gid` anyway, so
    /// that nobody else in that group can enter them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<u32>,
    /// The supplementary groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<u32>,
    /// The value of `$HOME`.
    pub home: PathBuf,
    /// A directory with a `passwd` and a `group` file that list the user, if those of the machine do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub names: Option<PathBuf>,
}

impl Account {
    /// True for user ID 0.
    pub const fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// Returns the variables that a login would set.
    pub fn variables(&self) -> [(String, String); 3] {
        let home = self.home.to_string_lossy().into_owned();
        [("HOME", home), ("LOGNAME", self.name.clone()), ("USER", self.name.clone())]
            .map(|(variable, value)| (variable.to_owned(), value))
    }
}
