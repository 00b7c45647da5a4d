//! Installs and upgrades Icefield on any Linux machine with systemd.
//!
//! Everything is a script for a [`Shell`], so it is the same on this machine and by SSH.

mod host_facts;
mod nixos;
mod packages;
mod plan;
mod replace;
mod restore;
mod shell;
mod unit;

pub use self::host_facts::{HostFacts, Program};
pub use self::plan::{FirstStart, Installation, Step};
pub use self::replace::BinaryUpgrade;
pub use self::restore::BackupSource;
pub use self::shell::{InvalidSshUrl, Shell, SshTarget};
pub use self::unit::Unit;

/// The path of the installed binary.
pub const PROGRAM: &str = "/usr/local/bin/icefield";
/// The path of a binary that a package manager has installed.
const PACKAGED_BINARY: &str = "/usr/bin/icefield";
/// The server's data directory.
pub const SERVER_DATA: &str = "/var/lib/icefield/server";
/// The agent's data directory.
pub const AGENT_DATA: &str = "/var/lib/icefield/agent";
/// The server's port.
pub const SERVER_PORT: u16 = 7700;
/// The git endpoint's SSH port. HTTPS uses the next port.
pub const GIT_PORT: u16 = 7722;
/// The agent's API port. Its cache uses the next port.
pub const AGENT_PORT: u16 = 7701;
