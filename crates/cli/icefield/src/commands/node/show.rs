use std::fmt::Write as _;

use clap::Args;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_emit::{EmitError, Emitter, File, Target};
use icefield_spec::Name;

use crate::commands::compile::targets;
use crate::{connect, output};

/// Shows the whole configuration of a node
///
/// Without --target, prints the node's current generation as JSON, as its agent receives it. With --target, prints the files that `icefield
/// compile` writes, with the store paths of all build results. Each file starts with a header line.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// The node
    node: Name,
    /// Show it as the files of this format
    #[arg(long, value_parser = targets())]
    target: Option<Target>,
}

pub(crate) fn run(client: &Client, arguments: &ShowArgs) -> Result<u8, CommandError> {
    let node = &arguments.node;
    let (spec, generation) = connect::runtime()?.block_on(async {
        let spec = client.spec().await?;
        let generation = client.node_config(node, None, connect::NO_WAIT).await?;
        Ok::<_, CommandError>((spec, generation))
    })?;
    let (Some(spec), Some(generation)) = (spec, generation) else {
        return Err(
            CommandError::new(format!("node {node} has no generation")).hint("`icefield node list` shows the nodes")
        );
    };
    let Some(target) = arguments.target else {
        output::json(&generation)?;
        return Ok(0);
    };
    let plans = [generation.config];
    let [plan] = &plans;
    let inexpressible = |error: EmitError| {
        CommandError::new(error.to_string()).hint(format!("`icefield node show {node}` prints the full config as JSON"))
    };
    let emitter = Emitter::new(target, &spec, &plans, icefield_template::render).map_err(inexpressible)?;
    let own = emitter.node(plan).map_err(inexpressible)?;
    let shared = emitter.shared().map_err(inexpressible)?;
    let belongs_to_node = |file: &File| match file.path.split_once('/') {
        Some(("services", rest)) => plan.replicas.keys().any(|id| belongs_to(rest, &id.service.file_name())),
        Some(("bases", rest)) => plan.base.as_ref().is_some_and(|base| belongs_to(rest, base.as_str())),
        Some(("endpoints", _)) => false,
        _ => file.path != "flake.nix",
    };
    let (common, shared): (Vec<File>, Vec<File>) =
        shared.into_iter().filter(belongs_to_node).partition(|file| file.path == "icefield.nix");
    let own = own.into_iter().filter(|file| !file.path.ends_with(".json"));
    let mut text = String::new();
    // Files that are the same for every node come last.
    for file in own.chain(shared).chain(common) {
        let _ = writeln!(text, "### {}\n{}", file.path, file.text);
    }
    output::content(&text)?;
    Ok(0)
}

/// Returns true if a path belongs to the service or base `name`: `web.nix`, `web.1234.nix`, `web/module.nix`.
fn belongs_to(path: &str, name: &str) -> bool {
    path.strip_prefix(name).is_some_and(|rest| rest.starts_with(['.', '/']))
}
