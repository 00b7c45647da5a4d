use clap::{Args, Subcommand};
use icefield_api::{ApplyRequest, Stack};
use icefield_command::CommandError;
use icefield_command::client::applied_spec;
use icefield_spec::{Spec, StackName};

use super::apply::confirmed;
use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Lists or removes stacks, which teams apply separately
///
/// A cluster has the fleet's stack, and one for each team, repository or branch. `git push` and `icefield apply -s NAME`
/// create them.
#[derive(Debug, Args)]
pub(crate) struct StacksArgs {
    #[command(subcommand)]
    command: StackCommand,
}

#[derive(Debug, Subcommand)]
enum StackCommand {
    /// Lists the stacks with their services and jobs
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Stops a stack's services and jobs. Its volumes, secrets and branch are kept
    Remove {
        /// The stack
        name: StackName,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &StacksArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let spec = applied_spec(&client).await?;
        match &arguments.command {
            StackCommand::List { json } if json.json => {
                output::json(&serde_json::json!({"schema": icefield_api::SCHEMA, "declared_by": spec.declared_by}))?;
            }
            StackCommand::List { .. } => output::print(&render::stacks(&spec.declared_by))?,
            StackCommand::Remove { name, yes } => {
                if !spec.declared_by.values().any(|owner| owner == name) {
                    return Err(CommandError::new(format!("stack {name} not found"))
                        .hint("list stacks with `icefield stack list`"));
                }
                let stack = Some(Stack::new(name.clone()));
                let mut request = ApplyRequest { stack, ..ApplyRequest::unconditional(Spec::empty(spec.cluster)) };
                let report = client.plan(&request).await?;
                output::print(&render::plan(&report))?;
                if !yes && !confirmed(&format!("Remove {name}?"))? {
                    return Err(CommandError::new("not removed"));
                }
                request.expect = report.basis.map(|basis| icefield_api::PlanBasis { plan: None, ..basis });
                client.apply(&request).await?;
                output::line(&format!("{name} is removed"))?;
            }
        }
        Ok(0)
    })
}
