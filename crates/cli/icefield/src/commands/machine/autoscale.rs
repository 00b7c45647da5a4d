use clap::Args;
use icefield_command::CommandError;
use icefield_fleet::autoscaler::{Autoscaler, AutoscalerConfig};
use icefield_spec::{Millis, Name};

use crate::args::ClusterArgs;
use crate::{connect, daemon, output};

/// Autoscales the machines of a pool
///
/// Runs until interrupted. The pool's count is the maximum size. Keeps enough capacity for all replicas, including those forecast within a
/// machine's startup time. Machines are drained before termination; those with volumes, a singleton or a running job are kept. Both
/// commands run in `sh` with $ICEFIELD_NODE, and must be idempotent.
#[derive(Debug, Args)]
pub(crate) struct AutoscaleArgs {
    /// The pool
    pool: Name,
    /// The command that starts a machine, whose agent joins with $ICEFIELD_JOIN_TOKEN
    #[arg(long, value_name = "COMMAND")]
    start: String,
    /// The command that terminates a machine
    #[arg(long, value_name = "COMMAND")]
    stop: String,
    /// The minimum number of machines
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    min: u32,
    /// The delay before an unneeded machine is terminated
    #[arg(long, value_name = "TIME", default_value = "10m")]
    scale_down_delay: Millis,
    /// The initial estimate of a machine's startup time, used until it has been measured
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
