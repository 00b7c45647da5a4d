use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{Health, Millis, Share, StorePath, Strategy, TimeSync, Update, Wait};

/// The configuration that all nodes of a pool share: packages, time synchronisation, NixOS options and modules.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Base {
    /// Packages of nixpkgs by attribute path (`"htop"`, `"python3Packages.requests"`).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub packages: Vec<String>,
    /// The source that the nodes synchronise their clocks with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<TimeSync>,
    /// NixOS options by attribute path (`"networking.firewall.allowedTCPPorts"`), with JSON values. As in Nix, names with
    /// dots are in quotes: `services.nginx.virtualHosts."example.com".root`.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub nixos: Map<String, Value>,
    /// NixOS modules, written in Nix.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub modules: Vec<NixModule>,
    /// The nixpkgs to use instead of the one that `icefield build` uses by default: a path or a flake reference.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nixpkgs: Option<String>,
    /// A NixOS configuration in a flake to start from, written as for `nixos-rebuild --flake`: `".#web"` is `nixosConfigurations.web` of
    /// the flake in the project directory. The flake brings its own nixpkgs. A node of a Colmena hive is `".#colmena.web"`, or
    /// `"./hive.nix#web"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flake: Option<String>,
    /// A non-NixOS root file system to build images from: a tar archive or a directory, relative to the project directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<String>,
    /// The format of the image that the nodes boot from; one of [`Base::IMAGE_FORMATS`]. It gives the system its file systems and
    /// its boot loader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// True if something else deploys the nodes' system, so that Icefield neither builds nor activates it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unmanaged: bool,
    /// The store path of the NixOS system that was built from this base, and that the nodes switch to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system: Option<StorePath>,
    /// The strategy for moving nodes from one system to the next. [`Base::update`] has the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update: Option<Update>,
    /// A command that checks a node after it has switched to a new system, in addition to its replicas' health checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// The policy for rebooting nodes into a new system.
    #[serde(skip_serializing_if = "RebootPolicy::is_default")]
    pub reboot: RebootPolicy,
    /// The drivers that the agent has on [`Self::system`]. The build fills them in.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub drivers: Vec<String>,
}

/// The policy for rebooting a node into a new system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RebootPolicy {
    /// It reboots if the kernel, the initrd or a switch inhibitor has changed.
    #[default]
    Auto,
    /// It reboots for every new system.
    Always,
    /// It only switches, as with `nixos-rebuild switch`. A new kernel waits until somebody reboots it.
    Never,
}

impl RebootPolicy {
    /// True for [`Self::Auto`].
    pub fn is_default(&self) -> bool {
        *self == Self::Auto
    }

    /// True if a node reboots into a system, which `is_needed` if a switch cannot activate all of it.
    pub const fn reboots(self, is_needed: bool) -> bool {
        match self {
            Self::Auto => is_needed,
            Self::Always => true,
            Self::Never => false,
        }
    }
}

/// Splits `FLAKE#NAME` into the flake and the name of one of its NixOS configurations.
pub(crate) fn configuration(reference: &str) -> Option<(&str, &str)> {
    let (flake, name) = reference.split_once('#')?;
    let name = name.strip_prefix("nixosConfigurations.").unwrap_or(name);
    let unquoted = name.strip_prefix('"').and_then(|name| name.strip_suffix('"')).unwrap_or(name);
    Some((if flake.is_empty() { "." } else { flake }, unquoted))
}

impl Base {
    /// The formats of images.
    pub const IMAGE_FORMATS: [&str; 8] =
        ["qcow2", "raw", "amazon", "azure", "google", "openstack", "vmware", "netboot"];

    /// Returns true if its nodes are to run a NixOS system that has not been built yet.
    pub const fn needs_build(&self) -> bool {
        self.root.is_none() && !self.unmanaged && self.system.is_none()
    }

    /// Returns the flake to start from and the name of the configuration in it, which may contain dots.
    pub fn configuration(&self) -> Option<(&str, &str)> {
        self.flake.as_deref().and_then(configuration)
    }

    /// Returns the declared update strategy. By default one node is updated first, then the others one at a time, and
    /// each must be healthy for 30 seconds.
    pub fn update(&self) -> Update {
        self.update.clone().unwrap_or(Update {
            kind: Strategy::Canary { share: Share::Count(1), wait: Wait::Hold(Millis::default()) },
            max_unavailable: 1,
            max_surge: 0,
            prefer_surge: false,
            healthy_for: Millis::new(30_000),
            first_healthy_for: Millis::default(),
            deadline: Millis::new(600_000),
            rollback: true,
            traffic: None,
            analysis: Default::default(),
        })
    }
}

/// A NixOS module. The spec contains its text, so the spec's revision changes with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NixModule {
    /// The module's name: the name of the file that it came from.
    pub name: String,
    /// The module's source, written in Nix.
    pub text: String,
    /// The path of its file, relative to the project directory. With one, the module may refer to other files there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_is_named_with_and_without_where_it_is() {
        let configuration = |flake: &str| {
            let base = Base { flake: Some(flake.into()), ..Base::default() };
            base.configuration().map(|(flake, name)| (flake.to_owned(), name.to_owned()))
        };
        let expected = |flake: &str| Some((flake.to_owned(), "a.example".to_owned()));
        assert_eq!(configuration("#a.example"), expected("."));
        assert_eq!(configuration("github:o/r#\"a.example\""), expected("github:o/r"));
        assert_eq!(configuration("./x#nixosConfigurations.a.example"), expected("./x"));
        assert_eq!(configuration("./x"), None);
    }
}
