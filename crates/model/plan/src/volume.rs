//! The identity of volumes, and what a node config says about them.

use std::fmt;
use std::str::FromStr;

use icefield_spec::{Name, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::VolumeOwner;

/// The identity of a volume: `vol-` and 16 hexadecimal digits. All copies of a volume have it, whichever service uses them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub struct VolumeId(u64);

/// An error parsing a [`VolumeId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid volume ID: expected one like vol-3f9a0c41d27be856")]
pub struct InvalidVolumeId;

impl VolumeId {
    /// Derives an ID from a value that no other volume is created with.
    pub fn derive(unique: &impl Serialize) -> Self {
        let hash = Revision::of(unique).to_string();
        Self(
            hash.chars()
                .filter_map(|digit| digit.to_digit(16))
                .take(16)
                .fold(0, |id, digit| id << 4 | u64::from(digit)),
        )
    }
}

impl FromStr for VolumeId {
    type Err = InvalidVolumeId;

    fn from_str(text: &str) -> Result<Self, InvalidVolumeId> {
        let digits = text.strip_prefix("vol-").ok_or(InvalidVolumeId)?;
        let id = Self(u64::from_str_radix(digits, 16).map_err(|_| InvalidVolumeId)?);
        // The ID is used as a directory name, so only the canonical form is accepted.
        if id.to_string() == text { Ok(id) } else { Err(InvalidVolumeId) }
    }
}

impl TryFrom<String> for VolumeId {
    type Error = InvalidVolumeId;

    fn try_from(text: String) -> Result<Self, InvalidVolumeId> {
        text.parse()
    }
}

impl From<VolumeId> for String {
    fn from(id: VolumeId) -> Self {
        id.to_string()
    }
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "vol-{:016x}", self.0)
    }
}

/// Orders the copies of a volume. A copy gets a higher epoch than all others before anything writes to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Epoch(u64);

impl Epoch {
    /// The epoch of a new volume.
    pub const FIRST: Self = Self(1);

    /// Returns the epoch with this number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the following epoch.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The copy of a volume that a replica must start on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedVolume {
    /// The volume's ID.
    pub id: VolumeId,
    /// The epoch that the copy on the node's disk must have.
    pub epoch: Epoch,
    /// The step that gives the copy this epoch. The replica waits until the servers have recorded its success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preparation: Option<Preparation>,
}

/// An idempotent step that brings a copy to its planned epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Preparation {
    /// Creates an empty volume. This is the only way in which a replica gets one.
    Create,
    /// Resumes the use of a copy whose move was aborted.
    Resume {
        /// The epoch that the copy had before the move.
        from: Epoch,
    },
    /// Accepts whatever data the volume's directory has, because an operator has chosen it.
    Adopt,
}

/// A volume that another node copies from this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeSend {
    /// The volume's owner.
    pub owner: VolumeOwner,
    /// The volume's key in the replica's `volumes` map.
    pub key: Name,
    /// The copy that this node must have.
    pub original: PlannedVolume,
    /// The only node that may copy the volume.
    pub to: Name,
    /// The epoch of the copy, which also identifies the move.
    pub epoch: Epoch,
    /// True once the replicas that use the volume must stay stopped, so that the last changes can be copied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cutover: bool,
}

/// A volume that this node copies from another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeFetch {
    /// The source node.
    pub from: Name,
    /// The URL of that node's agent.
    pub url: String,
    /// The epoch of the copy, which also identifies the move.
    pub epoch: Epoch,
    /// The volume's owner.
    pub owner: VolumeOwner,
    /// The volume's key in the replica's `volumes` map.
    pub key: Name,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_one_spelling_and_is_no_path() {
        let id = VolumeId::derive(&"db");
        assert_ne!(id, VolumeId::derive(&"web"));
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in ["", "vol-", "vol-1", "vol-+000000000000001", "vol-000000000000000A", "../vol-0000000000000001"] {
            assert_eq!(bad.parse::<VolumeId>(), Err(InvalidVolumeId), "{bad:?}");
        }
    }
}
