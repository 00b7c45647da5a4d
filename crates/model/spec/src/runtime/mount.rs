use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, Package};

/// The source of a directory or file in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum ContainerMount {
    /// One of the unit's volumes.
    Volume(VolumeMount),
    /// A directory or file of the project.
    Bind(BindMount),
    /// A directory that the containers of a replica share. It is empty whenever the replica starts.
    Scratch {
        /// The name by which the containers refer to it.
        name: Name,
    },
    /// Packaged files, mounted read-only.
    Package {
        /// The package to mount.
        package: Package,
    },
    /// A host path. Only allowed for units that run as root.
    Node {
        /// The host path to mount.
        path: String,
        /// True to mount it read-write.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        writable: bool,
    },
}

/// A mount of one of the unit's volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeMount {
    /// The volume's key.
    pub volume: Name,
    /// True to mount it read-only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// A relative path within the volume to mount instead of all of it. A missing one is created as a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subpath: Option<String>,
    /// True to fill a new local volume with the image's files at the mount point.
    #[serde(default = "seeds_by_default", skip_serializing_if = "Clone::clone")]
    pub seed: bool,
}

/// A mount of a directory or file of the project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BindMount {
    /// The path, relative to the project directory; `.` is that directory itself.
    pub path: String,
    /// True to mount it read-only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Patterns of the names and paths that are not uploaded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// True if the project's version wins where both the project and a container have changed a file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrite: bool,
    /// The uploaded files, which `icefield build` fills in. Without them, only the nodes of `icefield dev` can mount the path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload: Option<BindUpload>,
}

impl BindMount {
    /// Returns the key of the volume that a writable bind gets on a cluster.
    pub fn volume_key(&self) -> Name {
        crate::volume_key(BindUpload::VOLUME_PREFIX, &self.path)
    }
}

impl crate::Unit {
    /// Iterates over the binds of all containers.
    pub fn binds(&self) -> impl Iterator<Item = &BindMount> {
        self.run.containers().flat_map(|container| container.mounts.values()).filter_map(|mount| match mount {
            ContainerMount::Bind(bind) => Some(bind),
            _ => None,
        })
    }

    /// Iterates over the mounts of the volume `key`: each path in a container, with the part of the volume that is mounted there.
    pub fn mounts_of<'a>(&'a self, key: &'a Name) -> impl Iterator<Item = (&'a str, PathBuf)> {
        self.run.containers().flat_map(|container| &container.mounts).filter_map(move |(target, mount)| {
            let (volume, root, subpath) = match mount {
                ContainerMount::Volume(mount) => (&mount.volume, "", &mount.subpath),
                ContainerMount::Bind(BindMount { upload: Some(upload), .. }) => {
                    (upload.volume.as_ref()?, BindUpload::FILES_DIR, &upload.subpath)
                }
                _ => return None,
            };
            (volume == key).then(|| (target.as_str(), [root].into_iter().chain(subpath.as_deref()).collect()))
        })
    }
}

/// The files of a [`BindMount`] on a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BindUpload {
    /// The project's files.
    pub package: Package,
    /// The relative path of the mounted file or directory within the package; absent for all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subpath: Option<String>,
    /// The key of the volume with a writable copy of the package; absent if no container writes to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<Name>,
}

impl ContainerMount {
    /// Returns the package that a node needs for this mount.
    pub const fn package(&self) -> Option<&Package> {
        match self {
            Self::Package { package } | Self::Bind(BindMount { upload: Some(BindUpload { package, .. }), .. }) => {
                Some(package)
            }
            _ => None,
        }
    }

    /// Returns the [`Self::package`] for replacing it.
    pub const fn package_mut(&mut self) -> Option<&mut Package> {
        match self {
            Self::Package { package } | Self::Bind(BindMount { upload: Some(BindUpload { package, .. }), .. }) => {
                Some(package)
            }
            _ => None,
        }
    }
}

impl BindUpload {
    /// The directory within the volume of a writable bind that containers see.
    pub const FILES_DIR: &str = "files";
    /// The prefix of the keys and names of the volumes that `icefield build` adds for binds.
    pub const VOLUME_PREFIX: &str = "bind-";
}

impl VolumeMount {
    /// Creates a writable mount of a whole volume, seeded from the image.
    pub const fn new(volume: Name) -> Self {
        Self { volume, read_only: false, subpath: None, seed: seeds_by_default() }
    }

    /// True if it is read-only, or only a part of the volume.
    pub const fn is_restricted(&self) -> bool {
        self.read_only || self.subpath.is_some()
    }
}

const fn seeds_by_default() -> bool {
    true
}
