use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Closures, ContainerMount, ContainerOptions, ContainerTask, Image, Name, Publish, SecretName, StoredImage,
    VmSettings,
};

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
    /// True for host networking. Otherwise the container has its own address in the cluster network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host_network: bool,
    /// The ports that are published on the node, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub publish: BTreeMap<Name, Publish>,
    /// Mounts, by their path in the container.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, ContainerMount>,
    /// True if `icefield build` gives each `VOLUME` of the image a local volume, unless something is mounted there.
    #[serde(default = "keeps_image_volumes", skip_serializing_if = "Clone::clone")]
    pub image_volumes: bool,
    /// The port whose number `icefield build` replaces by the one that the image exposes for the web, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_port: Option<Name>,
    /// The paths of tmpfs mounts.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tmpfs: BTreeSet<String>,
    /// Host devices to pass through, by path.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub devices: BTreeSet<String>,
    /// True to run a minimal init as PID 1, which forwards signals and reaps zombies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub init: bool,
    /// The host name, capabilities and other runtime options.
    #[serde(default, skip_serializing_if = "ContainerOptions::is_default")]
    pub options: ContainerOptions,
    /// True if the image's `HEALTHCHECK` is not the default readiness check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_healthcheck: bool,
    /// Containers that run to completion, in this order, before all others start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub init_steps: Vec<ContainerTask>,
    /// Containers that start before this one, in this order, and stop after it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<ContainerTask>,
    /// The virtual machine that each replica runs in. Without one, replicas share the kernel of their node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<VmSettings>,
    /// The secret with the login for the registry, in the format of Docker's `config.json`. Nodes never get it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<SecretName>,
    /// The image as the cluster stores it. `icefield build` fills it in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<StoredImage>,
    /// The store paths that `icefield build` fills in for [`Image::Nix`].
    #[serde(default, skip_serializing_if = "Closures::is_empty")]
    pub closures: Closures,
}

const fn keeps_image_volumes() -> bool {
    true
}

impl Container {
    /// Creates a container with the defaults of `image`.
    pub fn new(image: Image) -> Self {
        Self {
            image,
            command: Vec::new(),
            entrypoint: None,
            user: None,
            host_network: false,
            publish: BTreeMap::new(),
            mounts: BTreeMap::new(),
            image_volumes: keeps_image_volumes(),
            image_port: None,
            tmpfs: BTreeSet::new(),
            devices: BTreeSet::new(),
            init: false,
            options: ContainerOptions::default(),
            ignore_healthcheck: false,
            init_steps: Vec::new(),
            sidecars: Vec::new(),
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
