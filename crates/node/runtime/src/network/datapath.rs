//! Changes of the node's datapath. They run in a process of their own, because one with threads cannot enter a user namespace.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use icefield_datapath::{DatapathConfig, DatapathReport};
use serde::{Deserialize, Serialize};

use super::ruleset::{find_nft, load};
use super::{NodeNamespace, Ruleset, Section};
use crate::driver::DriverHost;
use crate::driver::sandbox::query_tool;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The network namespace of a node.
#[derive(Serialize, Deserialize)]
enum Target {
    Host(Ruleset),
    /// It has no other rules than those of the cluster network.
    Private {
        namespace: NodeNamespace,
        nft: PathBuf,
    },
}

/// Applies `config` in `namespace`, or else in the host's network namespace. It blocks.
///
/// # Errors
/// See [`icefield_datapath::apply`].
pub fn apply_datapath(
    host: &DriverHost,
    namespace: Option<&NodeNamespace>,
    config: &DatapathConfig,
) -> io::Result<DatapathReport> {
    let target = match namespace {
        Some(namespace) => Target::Private { namespace: namespace.clone(), nft: find_nft(host)? },
        None => Target::Host(Ruleset::of(host)?),
    };
    let (program, arguments) = host.shim.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.args(arguments).args(["network", "datapath"]).env_clear().env("PATH", &host.tool_path).current_dir("/");
    let output = query_tool(&mut command, &serde_json::to_vec(&(target, config))?, TIMEOUT)?;
    serde_json::from_str::<Result<_, String>>(&output)?.map_err(io::Error::other)
}

/// Runs as `shim network datapath`: reads the request from stdin, and writes the result to stdout.
pub(super) fn run() -> io::Result<()> {
    let apply = || {
        let (target, config): (Target, DatapathConfig) = serde_json::from_str(&io::read_to_string(io::stdin())?)?;
        let rules = || icefield_datapath::network_rules(&config).map_err(io::Error::other);
        match target {
            Target::Host(ruleset) => ruleset.set(Section::Network, Some(rules()?))?,
            Target::Private { namespace, nft } => {
                namespace.enter()?;
                load(&nft, [&rules()?])?;
            }
        }
        icefield_datapath::apply(&config).map_err(io::Error::other)
    };
    serde_json::to_writer(io::stdout(), &apply().map_err(|error| error.to_string()))?;
    io::stdout().flush()
}
