use clap::Args;
use icefield_api::PastGeneration;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_plan::GenerationNumber;
use icefield_spec::Name;
use serde_json::json;

use crate::args::JsonArgs;
use crate::{connect, output, render};

/// Compares two configurations (generations) of a node
///
/// Shows the differences of its system, replicas, packages and sizes. Agents keep their last twenty generations. The packages
/// of a system are known as long as it is in the node's store.
#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    /// The node
    node: Name,
    /// The number of the first generation; `icefield describe NODE` and `icefield events` show the numbers
    #[arg(value_name = "GEN1")]
    old: GenerationNumber,
    /// The number of the second generation
    #[arg(value_name = "GEN2")]
    new: GenerationNumber,
    #[command(flatten)]
    json: JsonArgs,
}

pub(crate) fn run(client: &Client, arguments: &DiffArgs) -> Result<u8, CommandError> {
    let (old, new) = connect::runtime()?.block_on(fetch_both(client, arguments))?;
    let plans = icefield_plan::diff(&old.generation.config, &new.generation.config);
    if arguments.json.json {
        let size = |one: &PastGeneration| one.closure.as_ref().map(|closure| closure.values().sum::<u64>());
        output::json(&json!({
            "schema": old.schema,
            "node": arguments.node,
            "config": plans,
            "closures": [old.closure, new.closure],
            "sizes": [size(&old), size(&new)],
        }))?;
    } else {
        output::print(&render::generation_diff(&old, &new, &plans))?;
    }
    Ok(0)
}

async fn fetch_both(client: &Client, arguments: &DiffArgs) -> Result<(PastGeneration, PastGeneration), CommandError> {
    let old = client.node_generation(&arguments.node, arguments.old).await?;
    let new = client.node_generation(&arguments.node, arguments.new).await?;
    Ok((old, new))
}
