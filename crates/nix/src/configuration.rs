use std::path::{Path, PathBuf};

use icefield_emit::nix_string;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::call::Call;
use crate::confinement::with_repositories;
use crate::evaluation::check_inputs;
use crate::{Nix, NixError};

/// The properties of a machine that its NixOS configuration in a flake declares.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Configuration {
    /// The Nix system type: `x86_64-linux`.
    pub system: String,
    /// The static IPv4 addresses, sorted by the names of their interfaces.
    pub addresses: Vec<String>,
}

/// The Nix function that extracts the properties. It also works with a partial replacement for NixOS.
const ASK: &str = r#"
configuration:
let
  inherit (configuration) config;
  interfaces = config.networking.interfaces or { };
  addressesOf = name: map (one: one.address) (interfaces.${name}.ipv4.addresses or [ ]);
in
{
  inherit (config.system.build.toplevel) system;
  addresses = builtins.concatMap addressesOf (builtins.attrNames interfaces);
}
"#;

impl Nix {
    /// Returns the names of the NixOS configurations in a flake, in order.
    ///
    /// # Errors
    /// Fails if the flake cannot be evaluated, has no configurations, or uses files of this machine outside of its folder.
    pub fn configuration_names(&self, flake: &str) -> Result<Vec<String>, NixError> {
        let (own, what) = (own_folder(flake), format!("looking at the inputs of {flake}"));
        check_inputs(self, Path::new("/"), flake, &own, self.confinement(Some(&with_repositories(&own)))?, &what)?;
        self.ask(flake, "nixosConfigurations", "builtins.attrNames")
    }

    /// Returns the machine's properties from one of the configurations.
    ///
    /// # Errors
    /// Fails if the configuration cannot be evaluated.
    pub fn configuration(&self, flake: &str, name: &str) -> Result<Configuration, NixError> {
        self.ask(flake, &format!("nixosConfigurations.{}", nix_string(name)), ASK)
    }

    /// Applies a Nix function to an output of a flake, and returns the result.
    fn ask<T: DeserializeOwned>(&self, flake: &str, attribute: &str, function: &str) -> Result<T, NixError> {
        let output = format!("{flake}#{attribute}");
        let what = format!("evaluating {output}");
        let mut command = self.command(["eval", "--json", "--no-write-lock-file", &output, "--apply", function]);
        command.current_dir("/");
        let confinement = self.confinement(Some(&with_repositories(&own_folder(flake))))?;
        let answer = Call::new(command, &*what).confined(confinement).run()?;
        serde_json::from_str(&answer)
            .map_err(|_| NixError::Unreadable { what, answer: answer.chars().take(200).collect() })
    }
}

/// Returns the folder of a flake, if it is on this machine.
fn own_folder(flake: &str) -> Vec<PathBuf> {
    let path = flake.strip_prefix("path:").unwrap_or(flake);
    path.starts_with('/').then(|| path.into()).into_iter().collect()
}
