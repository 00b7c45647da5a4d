//! The owner of a node's nftables table. Nothing else changes it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use icefield_datapath::TABLE;
use serde::{Deserialize, Serialize};

use crate::data::record::{self, Durability};
use crate::driver::DriverHost;
use crate::driver::sandbox::query_tool;

const NFT_TIMEOUT: Duration = Duration::from_secs(30);

/// A part of a [`Ruleset`]. Each has its own chains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    /// The cluster network: address translation and the policy.
    Network,
    /// The redirection to the mesh proxy.
    Mesh,
    /// The firewall of a node with a public address.
    Firewall,
    /// The block of the cloud's metadata service.
    Metadata,
    /// The firewall of a floating IP.
    FloatingIp(IpAddr),
}

/// All nftables rules of a node. Each change replaces the whole table in one transaction.
///
/// The sections are saved in the agent's tmpfs. So the next agent keeps all of them while it computes their new versions, and a reboot
/// forgets them together with the kernel. Any process may use it. All methods block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ruleset {
    nft: PathBuf,
    file: PathBuf,
}

#[derive(Default, Serialize, Deserialize)]
struct SavedRuleset {
    sections: BTreeMap<String, String>,
    /// False after a failed restore, when the kernel may not have them.
    is_loaded: bool,
}

impl Ruleset {
    /// Returns the ruleset of the host's network namespace. The agent's private directory must be open.
    ///
    /// # Errors
    /// `nft` is not installed.
    pub fn of(host: &DriverHost) -> io::Result<Self> {
        Ok(Self { nft: find_nft(host)?, file: host.dirs.private().join("ruleset.json") })
    }

    /// Replaces or removes a section. `rules` is an `nft` script that adds to the table [`TABLE`].
    ///
    /// # Errors
    /// nft fails, and the table stays as it was; or the sections cannot be saved.
    pub fn set(&self, section: Section, rules: Option<String>) -> io::Result<()> {
        let (_lock, mut saved) = match self.lock() {
            // Without the directory, there is no section to remove.
            Err(error) if error.kind() == io::ErrorKind::NotFound && rules.is_none() => return Ok(()),
            locked => locked?,
        };
        let key = format!("{section:?}");
        if saved.sections.get(&key) == rules.as_ref() && (saved.is_loaded || rules.is_none()) {
            return Ok(());
        }
        saved.sections.remove(&key);
        saved.sections.extend(rules.map(|rules| (key, rules)));
        load(&self.nft, saved.sections.values())?;
        self.save(&SavedRuleset { is_loaded: true, ..saved })
    }

    /// Loads all sections again, which undoes the changes of other programs.
    ///
    /// # Errors
    /// nft fails.
    pub fn restore(&self) -> io::Result<()> {
        let (_lock, saved) = self.lock()?;
        if saved.sections.is_empty() {
            return Ok(());
        }
        let loaded = load(&self.nft, saved.sections.values());
        if saved.is_loaded != loaded.is_ok() {
            self.save(&SavedRuleset { is_loaded: loaded.is_ok(), ..saved })?;
        }
        loaded
    }

    fn lock(&self) -> io::Result<(File, SavedRuleset)> {
        // Anybody who can read the file could lock it.
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(self.file.with_extension("lock"))?;
        lock.lock()?;
        Ok((lock, record::read_or_warn(&self.file).unwrap_or_default()))
    }

    fn save(&self, saved: &SavedRuleset) -> io::Result<()> {
        record::write(&self.file, saved, Durability::ThisBoot).map_err(io::Error::other)
    }
}

pub(super) fn find_nft(host: &DriverHost) -> io::Result<PathBuf> {
    host.tool("nft").map_err(|_| io::Error::other("nft is not installed (Debian: apt install nftables)"))
}

/// Replaces the table of the current network namespace by `sections`.
pub(super) fn load<'a>(nft: &Path, sections: impl IntoIterator<Item = &'a String>) -> io::Result<()> {
    let rules: String = sections.into_iter().flat_map(|section| [section, "\n"]).collect();
    // A flush keeps the hooks registered, so no packet slips through between two versions.
    let clear = if rules.is_empty() { "delete" } else { "flush" };
    let script = format!("table inet {TABLE}\n{clear} table inet {TABLE}\n{rules}");
    query_tool(Command::new(nft).args(["-f", "-"]), script.as_bytes(), NFT_TIMEOUT).map(drop)
}

#[cfg(test)]
mod system {
    use icefield_lab::{Hosts, require};

    use super::*;

    #[test]
    fn sections_are_replaced_together_and_a_bad_one_changes_nothing() {
        require::root();
        let hosts = Hosts::new(1).unwrap();
        Hosts::enter(&hosts.namespace(1)).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let ruleset = Ruleset { nft: require::program("nft"), file: directory.path().join("ruleset.json") };
        let nft = |command: &str| String::from_utf8(Command::new("nft").arg(command).output().unwrap().stdout).unwrap();
        let rule = |chain: &str, port: &str| {
            Some(format!("table inet {TABLE} {{ chain {chain} {{ tcp dport {port} drop; }}; }}"))
        };
        let ports = || ["1001", "1002", "1003"].map(|port| nft("list ruleset").contains(port));

        ruleset.set(Section::Mesh, rule("a", "1001")).unwrap();
        ruleset.set(Section::Network, rule("b", "1002")).unwrap();
        ruleset.set(Section::Mesh, rule("a", "1003")).unwrap();
        ruleset.set(Section::Network, rule("b", "no-such-port")).unwrap_err();
        assert_eq!(ports(), [false, true, true]);

        nft("flush ruleset");
        Ruleset { nft: "/bin/false".into(), ..ruleset.clone() }.restore().unwrap_err();
        ruleset.set(Section::Mesh, rule("a", "1003")).unwrap();
        assert_eq!(ports(), [false, true, true]);
        nft("flush ruleset");
        ruleset.restore().unwrap();
        assert_eq!(ports(), [false, true, true]);

        ruleset.set(Section::Mesh, None).unwrap();
        assert_eq!(ports(), [false, true, false]);
        ruleset.set(Section::Network, None).unwrap();
        assert_eq!(nft("list ruleset"), "");
    }
}
