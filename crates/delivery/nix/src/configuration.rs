use std::path::{Path, PathBuf};

use icefield_emit::nix_string;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::call::Call;
use crate::confinement::with_repositories;
use crate::evaluation::check_inputs;
use crate::scope::search_path_directories;
use crate::source::flake_url;
use crate::{Nix, NixError};

/// The machine properties extracted from a flake's NixOS configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Configuration {
    /// The Nix system type: `x86_64-linux`.
    pub system: String,
    /// The static IPv4 addresses, sorted by the names of their interfaces.
    pub addresses: Vec<String>,
    /// The settings of Colmena, for a node of a hive.
    pub deployment: Option<Deployment>,
}

/// Colmena's options under `deployment`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Deployment {
    /// The host for SSH; `None` for a machine that deploys itself.
    pub target_host: Option<String>,
    /// The user for SSH.
    pub target_user: Option<String>,
    /// The port for SSH.
    pub target_port: Option<u16>,
    /// True if Colmena builds the system on the host.
    pub build_on_target: bool,
    /// The Colmena deployment tags.
    pub tags: Vec<String>,
    /// The names of the secret files that Colmena uploads.
    pub keys: Vec<String>,
}

/// The Nix function that extracts a [`Configuration`].
const EXTRACT_CONFIGURATION: &str = r#"{ config, pkgs, ... }:
with builtins;
let
  scripted = interface: map (one: one.address) interface.ipv4.addresses;
  networkd = network: network.address ++ pkgs.lib.toList (network.networkConfig.Address or [ ])
    ++ map (one: one.Address or "") network.addresses;
  all = concatMap scripted (attrValues config.networking.interfaces or { })
    ++ concatMap networkd (attrValues config.systemd.network.networks or { });
  ipv4 = concatLists (filter isList (map (match "([0-9]+[.][0-9.]+)/?.*") all));
in
{
  inherit (pkgs.stdenv.hostPlatform) system;
  addresses = foldl' (known: one: if elem one known then known else known ++ [ one ]) [ ] ipv4;
  deployment = if config ? deployment.tags then {
    inherit (config.deployment) targetHost targetUser targetPort tags;
    buildOnTarget = config.deployment.buildOnTarget or false;
    keys = attrNames config.deployment.keys;
  } else null;
}"#;

impl Nix {
    /// Returns the names of the configurations in `source`, a flake or the absolute path of a `hive.nix`, as they follow the `#` of
    /// a base. The nodes of a flake's Colmena hive have the prefix `colmena.`, and hide `nixosConfigurations` with the same names.
    ///
    /// # Errors
    /// It cannot be evaluated, or it uses files of this machine outside of its directory without `impure`.
    pub fn configuration_names(&self, source: &str, impure: bool) -> Result<Vec<String>, NixError> {
        if !impure && !Path::new(source).is_file() {
            let own = local_flake_directory(source);
            let what = format!("checking the inputs of {source}");
            check_inputs(self, Path::new("/"), source, &own, self.confinement(Some(&with_repositories(&own)))?, &what)?;
        }
        self.eval_configurations(source, impure, "builtins.attrNames", format!("evaluating {source}"))
    }

    /// Returns the machine's properties from one of the configurations.
    ///
    /// # Errors
    /// Fails if the configuration cannot be evaluated.
    pub fn configuration(&self, source: &str, name: &str, impure: bool) -> Result<Configuration, NixError> {
        self.eval_configurations(
            source,
            impure,
            &format!("all: ({EXTRACT_CONFIGURATION}) all.{}", nix_string(name)),
            format!("evaluating {source}#{name}"),
        )
    }

    /// Applies a Nix function to the set of all configurations, and returns the result.
    fn eval_configurations<T: DeserializeOwned>(
        &self,
        source: &str,
        impure: bool,
        function: &str,
        what: String,
    ) -> Result<T, NixError> {
        let hive = include_str!("../../../../nix/hive.nix");
        let mut command = self.command(["eval", "--json", "--no-write-lock-file"]);
        let mut own = local_flake_directory(source);
        let wrapper = tempfile::tempdir().map_err(NixError::file("create a directory in", std::env::temp_dir()))?;
        if let Some(file) = own.pop_if(|path| path.is_file()) {
            own.extend(file.parent().map(Path::to_owned));
            own.extend(search_path_directories(&std::env::var("NIX_PATH").unwrap_or_default()));
            let all = format!("({hive}) {{ colmena = import (/. + {}); }}", nix_string(source));
            command.args(["--impure", "--expr", &all]);
        } else {
            let url = own.first().map_or_else(|| source.to_owned(), |directory| flake_url(directory));
            let flake = format!(
                r#"{{ inputs.source.url = {}; outputs = {{ source, ... }}: with builtins; let nodes = ({hive}) source; in {{
                  all = removeAttrs source.nixosConfigurations or {{ }} (attrNames nodes)
                    // listToAttrs (map (name: {{ name = "colmena." + name; value = nodes.${{name}}; }}) (attrNames nodes));
                }}; }}"#,
                nix_string(&url)
            );
            std::fs::write(wrapper.path().join("flake.nix"), flake).map_err(NixError::file("write", wrapper.path()))?;
            command.arg("path:.#all").args(impure.then_some("--impure"));
        }
        command.args(["--apply", function]).current_dir(wrapper.path());
        let readable = [with_repositories(&own), vec![wrapper.path().to_owned()]].concat();
        let confinement = if impure { None } else { self.confinement(Some(&readable))? };
        let response = Call::new(command, &*what).confined(confinement).run()?;
        serde_json::from_str(&response)
            .map_err(|_| NixError::InvalidOutput { what, response: response.chars().take(200).collect() })
    }
}

/// Returns the directory of a flake, if it is on this machine.
fn local_flake_directory(flake: &str) -> Vec<PathBuf> {
    let path = flake.strip_prefix("path:").unwrap_or(flake);
    path.starts_with('/').then(|| path.into()).into_iter().collect()
}
