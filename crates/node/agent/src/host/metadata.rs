//! Blocks services from the cloud metadata service (IMDS), which holds the machine's credentials and its join token.

use std::sync::Arc;
use std::time::Duration;

use icefield_datapath::REPLICA_INTERFACE_PREFIX;
use icefield_runtime::accounts::{ContainerIds, SERVICE_UIDS, TENANT_REQUESTS_UID};
use icefield_runtime::driver::Drivers;
use icefield_runtime::time::wait_at_most;
use icefield_spec::CLOUD_METADATA_NETWORKS;
use tokio::task::spawn_blocking;

use crate::nftables::{self, TableWatcher};

const TABLE: &str = "icefield_metadata";
/// The interval at which the table is reapplied, in case something has changed its rules.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps the table in place, or deletes it unless `is_blocked`. It stays when the agent exits.
pub(crate) async fn block_metadata_service(drivers: Arc<Drivers>, is_blocked: bool) {
    let mut has_failed = false;
    let mut table = TableWatcher::new(TABLE);
    loop {
        let drivers = Arc::clone(&drivers);
        let written = spawn_blocking(move || nftables::apply(&drivers.host.tool("nft")?, &rules(is_blocked))).await;
        // A machine without nftables has no table to delete.
        if !is_blocked {
            return;
        }
        if let Ok(Err(error)) = written
            && !std::mem::replace(&mut has_failed, true)
        {
            tracing::warn!(%error, "cannot block the cloud metadata service; services can reach it");
        }
        wait_at_most(REFRESH_INTERVAL, table.missing()).await;
    }
}

fn rules(is_blocked: bool) -> String {
    let deletion = format!("table inet {TABLE}\ndelete table inet {TABLE}\n");
    if !is_blocked {
        return deletion;
    }
    let networks = CLOUD_METADATA_NETWORKS.join(", ");
    let users = [TENANT_REQUESTS_UID..=*SERVICE_UIDS.end(), ContainerIds::HOST_ID_RANGE];
    let users = users.map(|range| format!("{}-{}", range.start(), range.end())).join(", ");
    // Google and Azure serve DNS at the same address. The IPv6 addresses are those of AWS, Google and OpenStack.
    format!(
        r#"{deletion}table inet {TABLE} {{
            chain of_services {{
                ip daddr {{ {networks} }} tcp dport != 53 tcp flags & (syn | ack) == syn reject with tcp reset
                ip6 daddr {{ fd00:ec2::254, fd20:ce::254, fe80::a9fe:a9fe }} tcp dport != 53 reject with tcp reset
            }}
            chain programs {{
                type filter hook output priority 0
                meta skuid {{ {users} }} jump of_services
            }}
            chain containers {{
                type filter hook forward priority -1
                iifname "{REPLICA_INTERFACE_PREFIX}*" jump of_services
            }}
        }}
        "#
    )
}
