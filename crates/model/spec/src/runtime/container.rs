use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Closures, Image, Name, Package, StoredImage, VmSettings};

/// A program that runs from an image, with a file system of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Container {
    /// The source of the file system.
    pub image: Image,
    /// The command to run instead of the image's own. It follows the entry point.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// The entry point, instead of the image's own. The image's command is then left out, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// The user within the container, instead of the image's own: `USER` or `USER:GROUP`, by name or number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// True if the container shares the network of its node. Otherwise it has its own, and its ports are forwarded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host_network: bool,
    /// The number that a port has within the container, if it is not the one that the port has on the node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub publish: BTreeMap<Name, u16>,
    /// The directories that come from outside of the image, by their path in the container.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, ContainerMount>,
    /// The paths of empty directories in memory.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tmpfs: BTreeSet<String>,
    /// The devices of the node that the container can use, by their paths.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub devices: BTreeSet<String>,
    /// True if a small init is the first process. It passes signals on, and reaps orphans.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub init: bool,
    /// The virtual machine that each replica runs in. Without one, replicas share the kernel of their node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<VmSettings>,
    /// The secret with the login for the registry, in the format of Docker's `config.json`. Nodes never get it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<Name>,
    /// The image as the cluster stores it. `icefield build` fills it in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<StoredImage>,
    /// The store paths that `icefield build` fills in for [`Image::Nix`].
    #[serde(default, skip_serializing_if = "Closures::is_empty")]
    pub closures: Closures,
}

/// The source of a directory in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum ContainerMount {
    /// One of the unit's volumes.
    Volume {
        /// The volume's name.
        volume: Name,
    },
    /// Files that come with the declaration. They are read-only.
    Package {
        /// The files.
        package: Package,
    },
    /// A file or directory of the node. Only a unit that runs as root can have one.
    Node {
        /// Its path on the node.
        path: String,
        /// True if the container may change it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        writable: bool,
    },
}

impl Container {
    /// Creates a container that runs `image` as the image says.
    pub const fn new(image: Image) -> Self {
        Self {
            image,
            command: Vec::new(),
            entrypoint: None,
            user: None,
            host_network: false,
            publish: BTreeMap::new(),
            mounts: BTreeMap::new(),
            tmpfs: BTreeSet::new(),
            devices: BTreeSet::new(),
            init: false,
            vm: None,
            credentials: None,
            stored: None,
            closures: Closures::new(),
        }
    }

    /// True if the image has to be pulled or built, and sent to the cluster.
    pub const fn lacks_image(&self) -> bool {
        self.stored.is_none() && !matches!(self.image, Image::Nix { .. })
    }
}
