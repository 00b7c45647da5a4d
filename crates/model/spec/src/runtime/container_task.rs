use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Container, ContainerOptions, Name, Run, SecretVariable, Unit};

/// A sidecar or an init step. It shares the network, the volumes, the files and the resources of its replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ContainerTask {
    /// The name in logs and messages, unique within the unit.
    pub name: Name,
    /// The container. Settings of the whole replica, such as its network, must have their defaults.
    pub container: Container,
    /// Environment variables, instead of the unit's. Their values may refer to the replica's variables as `$NAME`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Environment variables whose values contain secrets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_env: BTreeMap<String, SecretVariable>,
    /// The working directory, instead of the image's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workdir: Option<String>,
}

impl ContainerTask {
    /// The maximum number of sidecars and init steps of a unit, together.
    pub const MAX_PER_UNIT: usize = 16;

    /// Returns the name of a setting of `container` that only a main container can have, if there is one.
    pub fn unsupported_setting(container: &Container) -> Option<&'static str> {
        let ContainerOptions { hostname, extra_hosts, shm_size, sysctls, .. } = &container.options;
        let settings = [
            ("sidecars", !container.sidecars.is_empty()),
            ("init_steps", !container.init_steps.is_empty()),
            ("network", container.host_network),
            ("publish", !container.publish.is_empty()),
            ("image_port", container.image_port.is_some()),
            ("isolation", container.vm.is_some()),
            ("hostname", hostname.is_some()),
            ("extra_hosts", !extra_hosts.is_empty()),
            ("shm_size", shm_size.is_some()),
            ("sysctls", !sysctls.is_empty()),
        ];
        settings.into_iter().find(|(_, is_set)| *is_set).map(|(name, _)| name)
    }

    /// Returns `unit` as this task sees it: with the task's container, variables and working directory.
    pub fn as_unit(&self, unit: &Unit) -> Unit {
        let mut own = unit.clone();
        let host_network = matches!(&unit.run, Run::Container(main) if main.host_network);
        own.run = Run::Container(Box::new(Container { host_network, ..self.container.clone() }));
        own.env.clone_from(&self.env);
        own.secret_env.clone_from(&self.secret_env);
        own.process.workdir.clone_from(&self.workdir);
        own.env_secrets = false;
        own.stop = None;
        own
    }
}

impl Container {
    /// Returns the init steps, then the sidecars.
    pub fn tasks(&self) -> impl Iterator<Item = &ContainerTask> {
        self.init_steps.iter().chain(&self.sidecars)
    }
}

impl Run {
    /// Returns the init steps, then the sidecars. Only a container has any.
    pub fn tasks(&self) -> impl Iterator<Item = &ContainerTask> {
        self.main_container().into_iter().flat_map(Container::tasks)
    }

    /// Returns all OCI containers of a replica: the main one, then those of its [`Self::tasks`].
    pub fn containers(&self) -> impl Iterator<Item = &Container> {
        self.main_container().into_iter().chain(self.tasks().map(|task| &task.container))
    }

    /// Calls `change` for each of the [`Self::containers`].
    pub fn for_each_container_mut(&mut self, mut change: impl FnMut(&mut Container)) {
        let Self::Container(main) = self else { return };
        change(main);
        for task in main.init_steps.iter_mut().chain(&mut main.sidecars) {
            change(&mut task.container);
        }
    }

    fn main_container(&self) -> Option<&Container> {
        match self {
            Self::Container(container) => Some(container),
            _ => None,
        }
    }
}
