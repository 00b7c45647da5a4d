use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Closures, Image, Name, Package, StoredImage, VmSettings};

/// An OCI container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Container {
    /// The source of the file system.
    pub image: Image,
    /// The command to run instead of the image's own. It follows the entry point.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// The entry point, instead of the image's own. The image's command is then omitted, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// The user within the container, instead of the image's own: `USER` or `USER:GROUP`, by name or number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// True for host networking. Otherwise the container has its own network namespace, with forwarded ports.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host_network: bool,
    /// Container ports by name, where they differ from the host ports.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub publish: BTreeMap<Name, u16>,
    /// Mounts, by their path in the container.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, ContainerMount>,
    /// The paths of tmpfs mounts.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tmpfs: BTreeSet<String>,
    /// Host devices to pass through, by path.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub devices: BTreeSet<String>,
    /// True to run a minimal init as PID 1, which forwards signals and reaps zombies.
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

impl Container {
    /// Creates a container with the defaults of `image`.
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
