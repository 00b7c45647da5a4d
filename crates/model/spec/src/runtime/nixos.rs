use std::collections::BTreeMap;
use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Closures, Health, Millis, Name, NixModule, Probe, Publish};

/// A whole NixOS system in a container, with its own systemd, users and network.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NixosContainer {
    /// The NixOS modules.
    pub modules: Vec<NixModule>,
    /// The nixpkgs to use instead of the default: a path or a flake reference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nixpkgs: Option<String>,
    /// The ports that are published on the node, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub publish: BTreeMap<Name, Publish>,
    /// True if each start has an empty root file system. Otherwise that is on the volume `state`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
    /// The store paths that `icefield build` fills in. Each has the program `init`.
    #[serde(default, skip_serializing_if = "Closures::is_empty")]
    pub closures: Closures,
}

impl NixosContainer {
    /// The key of the volume with the root file system.
    pub const STATE_VOLUME: &str = "state";

    /// The default memory limit, which includes systemd and the journal.
    pub const DEFAULT_MEMORY: Bytes = Bytes::new(512 << 20);

    /// The default time for a shutdown. It exceeds the 120 seconds that NixOS gives PostgreSQL.
    pub const DEFAULT_STOP_GRACE: Millis = Millis::new(150_000);

    /// Returns the readiness check that each such container has in addition to a declared one: it has booted. The command also lists the
    /// units that do not work.
    pub fn unit_check() -> &'static Health {
        static CHECK: LazyLock<Health> = LazyLock::new(|| Health {
            interval: Millis::new(5_000),
            timeout: Millis::new(30_000),
            threshold: 2,
            ..Health::new(Probe::Exec { command: vec!["/run/icefield/check-units".into()] })
        });
        &CHECK
    }
}

/// The settings of a NixOS system that only a reboot changes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct BootSettings {
    /// The kernel, its modules and parameters, the initrd, and the version of the interface to init, by file name.
    pub parts: BTreeMap<String, String>,
    /// The option `system.switch.inhibitors`.
    pub inhibitors: BTreeMap<String, String>,
}

impl BootSettings {
    /// Returns the names of the settings for which a change to `next` needs a reboot. As in `switch-to-configuration`, an inhibitor
    /// counts only if both systems have it.
    pub fn reboot_reasons(&self, next: &Self) -> Vec<String> {
        let parts = next.parts.iter().filter(|(name, value)| self.parts.get(*name) != Some(value));
        let inhibitors =
            next.inhibitors.iter().filter(|(name, value)| self.inhibitors.get(*name).is_some_and(|own| own != *value));
        parts.chain(inhibitors).map(|(name, _)| name.clone()).collect()
    }
}
