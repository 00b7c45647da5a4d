//! Blocks services from the cloud metadata service (IMDS), which holds the machine's credentials and its join token.

use icefield_datapath::{REPLICA_INTERFACE_PREFIX, TABLE};
use icefield_runtime::accounts::{ContainerIds, SERVICE_UIDS};
use icefield_spec::CLOUD_METADATA_NETWORKS;

/// Returns the section of the node's ruleset.
pub(crate) fn metadata_rules() -> String {
    let networks = CLOUD_METADATA_NETWORKS.join(", ");
    let users = [SERVICE_UIDS, ContainerIds::HOST_ID_RANGE];
    let users = users.map(|range| format!("{}-{}", range.start(), range.end())).join(", ");
    // Google and Azure serve DNS at the same address. The IPv6 addresses are those of AWS, Google and OpenStack.
    format!(
        r#"table inet {TABLE} {{
            chain metadata {{
                ip daddr {{ {networks} }} tcp dport != 53 tcp flags & (syn | ack) == syn reject with tcp reset
                ip6 daddr {{ fd00:ec2::254, fd20:ce::254, fe80::a9fe:a9fe }} tcp dport != 53 reject with tcp reset
            }}
            chain metadata_output {{
                type filter hook output priority -1
                meta skuid {{ {users} }} jump metadata
            }}
            chain metadata_forward {{
                type filter hook forward priority -1
                iifname "{REPLICA_INTERFACE_PREFIX}*" jump metadata
            }}
        }}
        "#
    )
}
