use clap::{Args, Subcommand};
use icefield_api::RotateRequest;
use icefield_spec::Millis;

use crate::args::{ClusterArgs, JsonArgs};
use crate::command_error::CommandError;
use crate::{connect, output, render};

/// Shows or replaces the cluster's certificate authority
#[derive(Debug, Args)]
pub(crate) struct CaArgs {
    #[command(subcommand)]
    command: CaCommand,
}

#[derive(Debug, Subcommand)]
enum CaCommand {
    /// Shows the CAs, and the progress of a rotation
    Status {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Replaces the CA while everything runs
    ///
    /// First every machine learns of the new CA, then each one gets a new certificate from it, then the old one is no
    /// longer trusted. The rotation goes on by itself; `icefield auth ca status` shows which machines it waits for.
    Rotate {
        /// The shortest time for which the new CA is announced. People who are logged in learn of it with their next
        /// command; those who use no command in that time must log in again
        #[arg(long, value_name = "TIME", default_value = "1h", conflicts_with = "finish")]
        spread: Millis,
        /// End the present step without the machines that it waits for: they are locked out, and must join again
        #[arg(long)]
        finish: bool,
        /// With --finish: go on even if that locks machines out
        #[arg(long, requires = "finish")]
        yes: bool,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &CaArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let status = match &arguments.command {
            CaCommand::Status { json } => {
                let status = client.ca().await?;
                if json.json {
                    output::json(&status)?;
                    return Ok(0);
                }
                status
            }
            CaCommand::Rotate { spread, finish, yes } => {
                let locked_out = if *finish && !yes { client.ca().await?.waits_for } else { Vec::new() };
                if !locked_out.is_empty() {
                    let names = locked_out.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                    return Err(CommandError::new(format!("this would lock out {names}"))
                        .hint("start them and the rotation resumes automatically; --yes continues without them, and they must rejoin"));
                }
                let status = client.rotate_ca(&RotateRequest { finish: *finish, spread: *spread }).await?;
                if *finish && status.phase.is_some() {
                    output::print_to_stderr(
                        "the old CA stays trusted until the other machines have new certificates; if `icefield auth ca status` \
                         then waits only for machines that are gone, run this command again\n",
                    );
                }
                status
            }
        };
        output::print(&render::authorities(&status))?;
        Ok(0)
    })
}
