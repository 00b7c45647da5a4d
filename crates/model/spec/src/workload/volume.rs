use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Name};

/// A persistent volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Volume {
    /// The space that a volume on a node may take. It counts towards the node's resource `disk`, if that is declared. A replica
    /// that exceeds it is stopped while the disk is low.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<Bytes>,
    /// The storage backend.
    #[serde(skip_serializing_if = "VolumeSource::is_host")]
    pub source: VolumeSource,
    /// The name of a local volume that all replicas and jobs of the namespace share if they name it. They run on one node. Without
    /// it, each replica has its own volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared: Option<Name>,
}

/// A name for a service's local volumes that is independent of the service's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NamedVolume {
    /// The volume that has the name. A replica's other volumes go along with it.
    pub volume: Name,
    /// The name, which only one service of a namespace has.
    pub name: Name,
}

/// The storage backend of a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum VolumeSource {
    /// A local directory, which pins the replica to its node.
    #[default]
    Host,
    /// A directory that a server exports by NFS.
    Nfs {
        /// The server's name or address.
        server: String,
        /// The path that the server exports.
        path: String,
        /// The mount options, separated by commas.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        options: String,
        /// True if several replicas may use the volume at once. Otherwise another node gets it only after the previous
        /// replica has certainly released it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        shared: bool,
    },
    /// A Ceph block device. Only one replica can use it at a time.
    Rbd {
        /// The Ceph pool.
        pool: String,
        /// The RBD image name.
        image: String,
        /// The type of the file system on the device.
        #[serde(default = "VolumeSource::ext4", skip_serializing_if = "is_ext4")]
        filesystem: String,
        /// The size with which the image is created on first use, and to which it grows. Without it, the image must exist.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        size: Option<Bytes>,
    },
}

impl VolumeSource {
    /// The part of a name that marks an RBD image which is still being formatted. Agents delete such images, so no volume may name one.
    pub const RBD_DRAFT_INFIX: &str = ".icefield_draft.";

    /// Returns the default type of the file system on a block device.
    pub fn ext4() -> String {
        "ext4".into()
    }

    /// True if the volume is a directory on the node.
    pub const fn is_host(&self) -> bool {
        matches!(self, Self::Host)
    }

    /// True if the volume is on the network and only one replica may use it.
    pub const fn is_exclusive(&self) -> bool {
        match self {
            Self::Host | Self::Nfs { shared: true, .. } => false,
            Self::Nfs { shared: false, .. } | Self::Rbd { .. } => true,
        }
    }

    /// Returns the device to mount: `10.0.0.5:/export/db`, `/dev/rbd/pool/image`. It is empty for a directory on the node.
    pub fn device(&self) -> String {
        match self {
            Self::Host => String::new(),
            Self::Nfs { server, path, .. } if server.contains(':') => format!("[{server}]:{path}"),
            Self::Nfs { server, path, .. } => format!("{server}:{path}"),
            Self::Rbd { pool, image, .. } => format!("/dev/rbd/{pool}/{image}"),
        }
    }

    /// Returns the type of the file system. It is empty for a directory on the node.
    pub fn filesystem(&self) -> &str {
        match self {
            Self::Host => "",
            Self::Nfs { .. } => "nfs",
            Self::Rbd { filesystem, .. } => filesystem,
        }
    }

    /// Returns the mount options. They end in `nosuid,nodev`, which overrides what was declared.
    pub fn options(&self) -> String {
        match self {
            Self::Nfs { options, .. } if !options.is_empty() => format!("{options},nosuid,nodev"),
            _ => "nosuid,nodev".into(),
        }
    }
}

fn is_ext4(filesystem: &str) -> bool {
    filesystem == "ext4"
}
