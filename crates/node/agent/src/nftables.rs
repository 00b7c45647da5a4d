//! Keeps the node's [`Ruleset`] in the kernel.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use icefield_datapath::TABLE;
use icefield_runtime::data::private;
use icefield_runtime::driver::{DriverHost, Drivers};
use icefield_runtime::network::{Ruleset, Section};
use icefield_runtime::time::wait_at_most;
use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};
use tokio::io::unix::AsyncFd;
use tokio::task::spawn_blocking;

use crate::host::metadata_rules;

// From linux/netlink.h, linux/netfilter.h and linux/netfilter/{nfnetlink,nf_tables}.h.
const NLM_F_REQUEST: u16 = 1;
const NLMSG_ERROR: u16 = 2;
const NFPROTO_INET: u8 = 1;
const NFNLGRP_NFTABLES: u32 = 7;
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFT_MSG_GETTABLE: u16 = 1;
const NFTA_TABLE_NAME: u16 = 1;

/// The interval at which the changes of other programs are undone.
const RESTORE_INTERVAL: Duration = Duration::from_secs(10);

/// Restores the rules that the previous agent has left, and sets those for the metadata service. It blocks.
pub(crate) fn restore(host: &DriverHost, blocks_metadata: bool) {
    let restored = match Ruleset::of(host) {
        Ok(ruleset) => private::open(&host.dirs, false).map_err(io::Error::other).and_then(|()| {
            let restored = ruleset.restore();
            ruleset.set(Section::Metadata, blocks_metadata.then(metadata_rules)).and(restored)
        }),
        Err(error) if blocks_metadata => Err(error),
        // A machine without nftables has no rules.
        Err(_) => Ok(()),
    };
    if let Err(error) = restored {
        tracing::warn!(throttled = true, %error, "cannot restore the nftables rules; services may reach what they should not");
    }
}

/// Calls [`restore`] periodically, and as soon as the table is deleted. The table stays when the agent exits.
pub(crate) async fn keep_restoring(drivers: Arc<Drivers>, blocks_metadata: bool) {
    let mut table = TableWatcher::new(TABLE);
    loop {
        wait_at_most(RESTORE_INTERVAL, table.missing()).await;
        let drivers = Arc::clone(&drivers);
        if spawn_blocking(move || restore(&drivers.host, blocks_metadata)).await.is_err() {
            return;
        }
    }
}

/// Detects the deletion of a table of the family `inet`, as by the `nft flush ruleset` in a reload of the host's firewall.
struct TableWatcher {
    table: &'static str,
    /// Opened on first use, since it needs `CAP_NET_ADMIN`.
    notifications: Option<AsyncFd<OwnedFd>>,
    has_warned: bool,
}

impl TableWatcher {
    const fn new(table: &'static str) -> Self {
        Self { table, notifications: None, has_warned: false }
    }

    /// Waits until the table is missing. It checks on first use and once after each change of the ruleset, so a caller that fails to
    /// restore the table does not spin. After an error it waits forever. It is cancel-safe.
    async fn missing(&mut self) {
        let Err(error) = self.try_missing().await else { return };
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(%error, table = self.table, "cannot watch the nftables table; restoring it only periodically");
        }
        std::future::pending::<()>().await;
    }

    async fn try_missing(&mut self) -> io::Result<()> {
        loop {
            if let Some(socket) = &self.notifications {
                socket.readable().await?.clear_ready();
                // A large transaction overflows the socket, so the notifications cannot tell which tables are left.
                while matches!(rustix::io::read(socket, &mut [0_u8; 1]), Ok(_) | Err(Errno::NOBUFS)) {}
            } else {
                let socket = netfilter_socket()?;
                bind(&socket, &SocketAddrNetlink::new(0, 1 << (NFNLGRP_NFTABLES - 1)))?;
                #[expect(
                    deprecated,
                    reason = "sound for an OwnedFd, which stays what it is; the replacement is unsafe"
                )]
                let socket = AsyncFd::new(socket)?;
                self.notifications = Some(socket);
            }
            if !table_exists(self.table)? {
                return Ok(());
            }
        }
    }
}

fn netfilter_socket() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(NETFILTER))?)
}

/// Asks the kernel directly: running `nft` after each change would be costly on a host whose other rules change often.
fn table_exists(table: &str) -> io::Result<bool> {
    /// The size of `nlmsghdr` and `nfgenmsg`, and also of `nlmsghdr` and an error code.
    const HEADERS: usize = 20;
    let attribute_length = 4 + table.len() + 1;
    let length = HEADERS + attribute_length.next_multiple_of(4);
    let mut request = Vec::from((length as u32).to_ne_bytes());
    request.extend(((NFNL_SUBSYS_NFTABLES << 8) | NFT_MSG_GETTABLE).to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    // A socket with one request needs no sequence number or port ID.
    request.extend([0_u8; 8]);
    request.extend([NFPROTO_INET, 0, 0, 0]);
    request.extend((attribute_length as u16).to_ne_bytes());
    request.extend(NFTA_TABLE_NAME.to_ne_bytes());
    request.extend(table.bytes());
    request.resize(length, 0);

    let socket = netfilter_socket()?;
    rustix::io::write(&socket, &request)?;
    // The kernel has queued its response before `write` returns.
    let mut response = [0_u8; HEADERS];
    rustix::io::read(&socket, &mut response)?;
    if u16::from_ne_bytes([response[4], response[5]]) != NLMSG_ERROR {
        return Ok(true);
    }
    let code = i32::from_ne_bytes([response[16], response[17], response[18], response[19]]);
    let error = io::Error::from_raw_os_error(-code);
    if error.kind() == io::ErrorKind::NotFound { Ok(false) } else { Err(error) }
}

#[cfg(test)]
mod system {
    use icefield_lab::{Hosts, require};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_flushed_table_is_reported_once_and_a_replaced_one_never() {
        const QUIET: Duration = Duration::from_millis(100);
        require::root();
        let program = require::program("nft");
        let script = tempfile::NamedTempFile::new().unwrap();
        let nft = |rules: &str| {
            std::fs::write(&script, rules).unwrap();
            assert!(std::process::Command::new(&program).arg("-f").arg(script.path()).status().unwrap().success());
        };
        let hosts = Hosts::new(1).unwrap();
        Hosts::enter(&hosts.namespace(1)).unwrap();
        let mut watcher = TableWatcher::new("watched");
        watcher.try_missing().await.unwrap();

        // The larger table overflows the socket.
        for count in [1, 4_000] {
            let rules = "accept\n".repeat(count);
            let table = format!("table inet watched {{\nchain all_rules {{\n{rules}}}\n}}\n");
            nft(&format!("table inet watched\ndelete table inet watched\n{table}"));
            timeout(QUIET, watcher.try_missing()).await.unwrap_err();
            nft("flush ruleset\n");
            watcher.try_missing().await.unwrap();
            timeout(QUIET, watcher.try_missing()).await.unwrap_err();
        }
    }
}
