use clap::Args;
use icefield_api::ConditionKind;
use icefield_api::operations::PromoteCluster;
use icefield_command::CommandError;

use crate::args::ClusterArgs;
use crate::commands::apply::confirmed;
use crate::{connect, output};

/// Lets a cluster that was restored on new machines take the place of the original
///
/// Until then it is a standby, which only reads the backups. Promote it once the original is gone for good, and never in a rehearsal.
#[derive(Debug, Args)]
pub(crate) struct PromoteClusterArgs {
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &PromoteClusterArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let runtime = connect::runtime()?;
    let status = runtime.block_on(client.status(None, connect::NO_WAIT))?;
    if !status.conditions.iter().any(|condition| condition.kind == ConditionKind::Standby) {
        return output::line(&format!("the cluster at {} is not a standby", status.api)).map(|()| 0);
    }
    output::line(&format!(
        "the cluster at {} will write to the original's backups, delete old snapshots, and take over its NFS and Ceph volumes",
        status.api
    ))?;
    if !arguments.yes && !confirmed("Is the original cluster gone for good?")? {
        return Err(CommandError::new("nothing was changed"));
    }
    runtime.block_on(client.call(PromoteCluster, [], &()))?;
    output::line("promoted the cluster; backups and alerts have resumed")?;
    Ok(0)
}
