use clap::{Args, Subcommand};
use icefield_api::RotateRequest;
use icefield_command::CommandError;
use icefield_spec::Millis;

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Shows or rotates the cluster's certificate authority (CA)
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
    /// Prints the certificates of the CAs as PEM, for programs that connect to the servers
    Export,
    /// Rotates the CA without downtime
    ///
    /// First the new CA is distributed to every machine, then all certificates are reissued, and finally the old CA is distrusted. The
    /// rotation proceeds automatically; `icefield auth ca status` shows which machines it is waiting for.
    Rotate {
        /// The minimum time to distribute the new CA. Logged-in users receive it with their next command; those who run none in that time
        /// must log in again
        #[arg(long, value_name = "TIME", default_value = "1h", conflicts_with = "finish")]
        spread: Millis,
        /// Finish the current phase without the machines that it is waiting for: they are locked out and must rejoin
        #[arg(long)]
        finish: bool,
        /// With --finish: proceed even if machines get locked out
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
            CaCommand::Export => {
                output::line(client.trust().await?.bundle.to_pem().trim_end())?;
                return Ok(0);
            }
            CaCommand::Rotate { spread, finish, yes } => {
                let locked_out = if *finish && !yes { client.ca().await?.waits_for } else { Vec::new() };
                if !locked_out.is_empty() {
                    let names = locked_out.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                    return Err(CommandError::new(format!("this would lock out {names}"))
                        .hint("start those machines and the rotation resumes automatically; --yes continues without them, and they must \
                         rejoin"));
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
