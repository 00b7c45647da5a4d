use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use icefield_clock::{CHRONY_ADDRESS, ClockConfig, SEGMENT_PATH};
use icefield_emit::CHRONY_SOCKET;

/// The address of the local chronyd.
#[derive(Debug, Args)]
pub(crate) struct ChronyArgs {
    /// The address of chronyd's command port, used to read the clock error
    #[arg(long, env = "ICEFIELD_CHRONY", value_name = "ADDRESS:PORT", default_value = CHRONY_ADDRESS, help_heading = "Clock")]
    pub(crate) chrony: SocketAddr,
}

/// The options of an agent for its machine's clock.
#[derive(Debug, Args)]
pub(crate) struct ClockArgs {
    #[command(flatten)]
    chrony: ChronyArgs,
    /// The chrony socket to which the agent sends samples from a time receiver
    #[arg(long, env = "ICEFIELD_CHRONY_SOCKET", value_name = "PATH", default_value = CHRONY_SOCKET, help_heading = "Clock")]
    chrony_socket: PathBuf,
    /// Publish the clock error bound in this file, for ClockBound clients
    #[arg(long, env = "ICEFIELD_CLOCKBOUND", value_name = "PATH", default_value = SEGMENT_PATH, help_heading = "Clock")]
    clockbound: PathBuf,
}

impl ClockArgs {
    pub(crate) fn config(self) -> ClockConfig {
        ClockConfig { chrony: self.chrony.chrony, socket: self.chrony_socket, segment: self.clockbound }
    }
}
