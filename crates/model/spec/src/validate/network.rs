//! Checks of the cluster network, of aliases and of published ports.

use std::collections::BTreeMap;

use super::Check;
use crate::{ClusterNetwork, DOMAIN, Name, Publish, Service, ServiceDns, Unit};

impl Check<'_> {
    pub(super) fn network(&mut self) {
        let Some(network) = self.spec.network else { return };
        let range = network.range;
        let is_unicast = matches!(range.addr().octets()[0], 1..=126 | 128..=223) && !range.addr().is_link_local();
        if !ClusterNetwork::PREFIX_LENGTHS.contains(&range.prefix_len()) || !is_unicast {
            self.report("network.range", format!("invalid range {range}: expected unicast addresses, from /8 to /20"));
        } else if range != range.trunc() {
            self.report("network.range", format!("the range {range} has host bits set")).help =
                Some(format!("did you mean {}?", range.trunc()));
        } else if self.spec.node_count() > network.subnet_count().into() {
            self.report("network.range", format!("{range} has subnets for only {} nodes", network.subnet_count()))
                .help = Some("use a shorter prefix".into());
        }
        if network.mtu.is_some_and(|mtu| !ClusterNetwork::MTUS.contains(&mtu)) {
            self.report("network.mtu", "the MTU must be from 576 to 9000");
        }
    }

    pub(super) fn service_dns(&mut self, path: &str, service: &Service) {
        let ServiceDns { aliases, virtual_ports, headless, .. } = &service.dns;
        if aliases.len().max(virtual_ports.len()) > ServiceDns::MAX_ENTRIES {
            self.report(path, format!("a service has at most {} aliases and virtual ports", ServiceDns::MAX_ENTRIES));
            return;
        }
        for alias in aliases.iter().filter(|alias| !is_alias(alias)) {
            self.report(format!("{path}.aliases"), format!("invalid alias {alias:?}")).help =
                Some(format!("use letters, digits, '-', '_' and '.', outside the domain .{DOMAIN}"));
        }
        let at = format!("{path}.virtual_ports");
        if *headless && !virtual_ports.is_empty() {
            self.report(&at, "a headless service has no virtual address, and so no virtual ports");
        }
        for port in virtual_ports.values().filter(|port| !service.unit.ports.contains_key(*port)) {
            self.unknown_port(&at, port).help =
                self.suggestion(port.as_str(), service.unit.ports.keys().map(Name::as_str));
        }
    }

    pub(super) fn check_published_ports(&mut self, at: &str, unit: &Unit, publish: &BTreeMap<Name, Publish>) {
        for (port, publish) in publish {
            if !unit.ports.contains_key(port) {
                let near = self.suggestion(port.as_str(), unit.ports.keys().map(Name::as_str));
                self.report(at, format!("cannot publish undeclared port {:?}", port.as_str())).help =
                    near.or_else(|| {
                        Some(format!("declare the port that the program listens on: ports = {{\"{port}\": 80}}"))
                    });
            } else if publish.loopback && unit.public.contains(port) {
                self.report(at, format!("the port {:?} is public, but published on loopback only", port.as_str()));
            }
        }
        if unit.run.has_own_network() && unit.ports.values().any(|port| port.number() == Some(0)) {
            self.report(at, "invalid port 0: must be from 1 to 65535");
        }
    }
}

/// True for a DNS name. Unlike host names, Compose's service names may have underscores.
fn is_alias(alias: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_reserved = alias.rsplit_once('.').is_some_and(|(_, domain)| domain.eq_ignore_ascii_case(DOMAIN));
    alias.len() <= 253 && alias.split('.').all(is_label) && !is_reserved
}
