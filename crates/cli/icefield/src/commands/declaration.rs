use icefield_command::client::{in_force};
use icefield_command::{CommandError};
use clap::{Args, Subcommand};
use icefield_api::{ApplyRequest, Declaration};
use icefield_spec::{DeclarationName, Spec};

use super::apply::{confirmed};
use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Lists or removes the declarations of teams
///
/// A cluster has the fleet's declaration, and one for each team, repository or branch. `git push` and `icefield apply -d NAME`
/// create them.
#[derive(Debug, Args)]
pub(crate) struct DeclarationsArgs {
    #[command(subcommand)]
    command: DeclarationCommand,
}

#[derive(Debug, Subcommand)]
enum DeclarationCommand {
    /// Lists the declarations with their services and jobs
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Stops everything that a declaration has. Its volumes, secrets and branch stay
    Remove {
        /// The declaration
        name: DeclarationName,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &DeclarationsArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let spec = in_force(&client).await?;
        match &arguments.command {
            DeclarationCommand::List { json } if json.json => {
                output::json(&serde_json::json!({"schema": icefield_api::SCHEMA, "declared_by": spec.declared_by}))?;
            }
            DeclarationCommand::List { .. } => output::print(&render::declarations(&spec.declared_by))?,
            DeclarationCommand::Remove { name, yes } => {
                if !spec.declared_by.values().any(|owner| owner == name) {
                    return Err(CommandError::new(format!("there is no declaration {name}"))
                        .hint("`icefield declaration list` shows them"));
                }
                let declaration = Some(Declaration::new(name.clone()));
                let mut request =
                    ApplyRequest { declaration, ..ApplyRequest::whatever_is_there(Spec::empty(spec.cluster)) };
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
