use clap::Args;
use icefield_command::CommandError;
use icefield_fleet::autoscaler::{Autoscaler, AutoscalerConfig};
use icefield_spec::{Millis, Name};

use crate::args::ClusterArgs;
use crate::{connect, daemon, output};

/// Starts and ends the machines of a pool as the load needs them
///
/// Runs until it is ended. The pool's count is the most machines. It keeps room for all replicas, and for those that forecasts expect
/// before a new machine would be ready. A machine is drained before it is ended, and one with volumes, a singleton or a running job
/// stays. Both commands are run by `sh` with $ICEFIELD_NODE, and may be run again for the same node.
#[derive(Debug, Args)]
pub(crate) struct AutoscaleArgs {
    /// The pool
    pool: Name,
    /// The command that starts a machine, whose agent joins with $ICEFIELD_JOIN_TOKEN
    #[arg(long, value_name = "COMMAND")]
    start: String,
    /// The command that ends a machine
    #[arg(long, value_name = "COMMAND")]
    stop: String,
    /// The fewest machines
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    min: u32,
    /// The time for which a machine stays after it was last needed
    #[arg(long, value_name = "TIME", default_value = "10m")]
    scale_down_delay: Millis,
    /// The time that a machine takes to join, until one was measured
    #[arg(long, value_name = "TIME", default_value = "5m")]
    startup_time: Millis,
}

pub(super) fn run(cluster: &ClusterArgs, arguments: AutoscaleArgs) -> Result<(), CommandError> {
    let AutoscaleArgs { pool, start, stop, min, scale_down_delay, startup_time } = arguments;
    let config = AutoscalerConfig { pool, start, stop, min, scale_down_delay, startup_time };
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        Autoscaler::open(client, config, &output::Terminal).await?.run(daemon::shutdown_signal()).await
    })
}
