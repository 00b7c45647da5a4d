//! The nftables table, as a pure function of the config. `nat` chooses a packet's destination, and `policy` then decides if its
//! sender may go there. `egress` has the part of the policy for destinations outside the cluster network.

mod egress;
mod nat;
mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use icefield_spec::Protocols;

pub(crate) use self::egress::DENIED_SET;
pub use self::egress::{BuildAccess, NodeAddresses, build_rules};
use crate::{DatapathConfig, TABLE};

/// Returns the script that adds the rules to the table. `is_router` is true if the host forwards for others, too.
pub(crate) fn script(config: &DatapathConfig, is_router: bool) -> String {
    let mut table = Table::default();
    nat::add_chains(&mut table, config);
    policy::add_chains(&mut table, config);
    let range = config.network.settings.range;
    // With br_netfilter, this hook also sees the frames within a bridge, which are not routed.
    let foreign = (!is_router).then(|| {
        format!(
            r#"meta iifkind "bridge" meta oifkind "bridge" accept
        ct state related accept
        ip saddr != {range} ip daddr != {range} drop"#
        )
    });
    table.chain("foreign_traffic", ["type filter hook forward priority 0".to_owned()].into_iter().chain(foreign));
    table.script()
}

/// The text of the chains. Those of services are numbered, so that the empty ones that a flush leaves are used again.
#[derive(Default)]
struct Table(String);

impl Table {
    fn script(self) -> String {
        format!("table inet {TABLE} {{\n{}}}\n", self.0)
    }

    /// Adds a chain. An element of `rules` may have several lines, or none.
    fn chain(&mut self, name: &str, rules: impl IntoIterator<Item = String>) {
        self.0 += &format!("chain {name} {{\n");
        for lines in rules {
            self.0.extend(lines.lines().flat_map(|line| ["  ", line.trim(), "\n"]));
        }
        self.0 += "}\n";
    }
}

/// Returns the rule that `rule` makes of an anonymous set. nft rejects an empty set, and the rule would match nothing, so it is empty then.
fn with_set(elements: impl IntoIterator<Item = impl Display>, rule: impl FnOnce(String) -> String) -> String {
    let elements: BTreeSet<String> = elements.into_iter().map(|element| element.to_string()).collect();
    if elements.is_empty() { String::new() } else { rule(format!("{{ {} }}", Vec::from_iter(elements).join(", "))) }
}

/// Like [`with_set`], for an anonymous map.
fn with_map(map: &BTreeMap<impl Display, String>, rule: impl FnOnce(String) -> String) -> String {
    with_set(map.iter().map(|(key, value)| format!("{key} : {value}")), rule)
}

/// The rules that refuse a packet, so that its sender does not wait.
const REJECT: &str = "meta l4proto tcp reject with tcp reset\nreject";

/// The selector for the keys that [`port_keys`] returns.
const PORT: &str = "meta l4proto . th dport";

/// Returns `tcp . 53` and `udp . 53`, or one of them.
fn port_keys(protocols: Protocols, number: u16) -> impl Iterator<Item = String> {
    let names: &[&str] = match protocols {
        Protocols::Both => &["tcp", "udp"],
        Protocols::Tcp => &["tcp"],
        Protocols::Udp => &["udp"],
    };
    names.iter().map(move |name| format!("{name} . {number}"))
}
