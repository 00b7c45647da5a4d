//! The agent's side of a supervisor: the directory through which they communicate.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::process::Stdio;

use icefield_api::{FloatingIpReport, Line};
use icefield_datapath::Netlink;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::data::{DataDir, private};
use icefield_runtime::driver::DriverHost;
use icefield_runtime::network::{Ruleset, Section};
use icefield_runtime::process::lock_holder;
use tokio::process::Command;

use super::{FloatingIpConfig, FloatingIpError, SHIM_COMMAND, is_assigned};

/// The file with the [`FloatingIpConfig`]. Once it is deleted, the supervisor releases the address and exits.
pub(super) const CONFIG: &str = "config.json";
/// The file with the supervisor's current error message, or `null`.
pub(super) const ERROR: &str = "error.json";
/// The file that a running supervisor has locked.
pub(super) const LOCK: &str = "lock";

/// The directory of a floating IP. Its existence marks the address as ours to remove. It is on tmpfs, so a reboot clears both.
pub(crate) struct FloatingIpDir {
    pub(crate) address: IpAddr,
    path: PathBuf,
}

impl FloatingIpDir {
    pub(crate) fn new(dirs: &DataDir, address: IpAddr) -> Self {
        Self { address, path: dirs.floating_ips().join(address.to_string()) }
    }

    /// Returns the directories that exist.
    pub(crate) fn list(dirs: &DataDir) -> Vec<Self> {
        let entries = fs::read_dir(dirs.floating_ips()).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some(Self::new(dirs, entry.file_name().to_str()?.parse().ok()?))).collect()
    }

    /// Writes the supervisor's config, if it has changed.
    pub(crate) fn configure(&self, dirs: &DataDir, config: &FloatingIpConfig) -> Result<(), FloatingIpError> {
        if !rustix::process::geteuid().is_root() {
            return Err(FloatingIpError::NotRoot);
        }
        // keepalived would take the address away, and with it perhaps the operator's access.
        if config.peers.contains(&self.address) || (!self.path.exists() && is_assigned(self.address)?) {
            return Err(FloatingIpError::AddressInUse);
        }
        // Only the minority stays out, so that one node cannot stop the election.
        let ipv4_peers = config.peers.iter().filter(|peer| peer.is_ipv4()).count();
        if config.node_address.is_ipv4() != (2 * ipv4_peers >= config.peers.len()) {
            return Err(FloatingIpError::MixedFamilies);
        }
        let file = self.path.join(CONFIG);
        if record::read_or_warn::<FloatingIpConfig>(&file).as_ref() != Some(config) {
            private::open(dirs, false)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
            record::write(&file, config, Durability::ThisBoot)?;
        }
        Ok(())
    }

    /// Starts a supervisor, if there is a config and none is running.
    pub(crate) fn ensure_supervisor(&self, shim: &[OsString]) -> Result<(), FloatingIpError> {
        if self.path.join(CONFIG).exists() && !self.has_supervisor()? {
            let (program, arguments) = shim.split_first().ok_or_else(|| io::Error::other("no shim is configured"))?;
            let mut command = Command::new(program);
            command.args(arguments).arg(SHIM_COMMAND).arg(fs::canonicalize(&self.path)?);
            // Without NOTIFY_SOCKET, keepalived cannot speak to systemd for the agent. Tokio reaps the dropped child.
            command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).process_group(0).spawn()?;
        }
        Ok(())
    }

    /// Returns the report for the servers. The agent's own `error` takes precedence over the supervisor's.
    pub(crate) fn report(&self, error: Option<FloatingIpError>) -> FloatingIpReport {
        let recorded = || record::read_or_warn::<Option<String>>(&self.path.join(ERROR)).flatten();
        FloatingIpReport {
            address: self.address,
            held: self.path.exists() && is_assigned(self.address).unwrap_or(false),
            error: error.map(|error| error.to_string()).or_else(recorded).map(Line::from),
        }
    }

    /// Tells the supervisor to exit. A call after it has exited deletes the directory.
    pub(crate) fn remove(&self, host: &DriverHost) -> io::Result<()> {
        record::delete(&self.path.join(CONFIG)).map_err(io::Error::other)?;
        if self.has_supervisor()? {
            return Ok(());
        }
        // A supervisor that was killed has not cleaned up.
        Netlink::open()?.delete_address_everywhere(self.address)?;
        icefield_fs::untrusted::remove_tree(&self.path)?;
        Ruleset::of(host)?.set(Section::FloatingIp(self.address), None)
    }

    fn has_supervisor(&self) -> io::Result<bool> {
        Ok(lock_holder(&self.path.join(LOCK))?.is_some())
    }
}
