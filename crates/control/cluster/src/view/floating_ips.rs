//! The status and the conditions of floating IPs. Only the reports of a gateway's own nodes count.

use std::net::IpAddr;

use icefield_api::Severity::{Page, Ticket};
use icefield_api::{Condition, ConditionKind, FloatingIpReport, FloatingIpStatus, ServiceStatus};
use icefield_spec::{Name, ServiceName};

use crate::State;
use crate::observe::Observations;

/// Returns the status of a service's floating IP; `None` if it has none, or a node has not reported to this leader yet.
pub(super) fn status(state: &State, seen: &Observations, name: &ServiceName) -> Option<FloatingIpStatus> {
    let address = state.floating_ip(name)?.address;
    let reports = reports(state, seen, name, address)?;
    let holders = reports.into_iter().filter(|(_, report)| report.held).map(|(node, _)| node).collect();
    Some(FloatingIpStatus { address, holders })
}

/// Returns the most urgent problem of a service's floating IP.
pub(super) fn condition(state: &State, seen: &Observations, service: &ServiceStatus) -> Option<Condition> {
    let FloatingIpStatus { address, holders } = service.floating_ip.as_ref()?;
    let name = &service.name;
    let new = |severity, problem: &str| {
        let message = format!("the floating IP {address} of {name} {problem}");
        Condition::new(ConditionKind::FloatingIpFailing, severity, format!("service/{name}"), message)
    };
    if holders.len() > 1 {
        let holders: Vec<&str> = holders.iter().map(Name::as_str).collect();
        let condition = new(Page, &format!("has several holders: {}", holders.join(", ")));
        return Some(condition.hint("allow VRRP (IP protocol 112) between these nodes"));
    }
    let mut reports = reports(state, seen, name, *address)?;
    reports.sort_by_key(|(_, report)| !report.held);
    match reports.iter().find_map(|(node, report)| Some((node, report.error.as_ref()?))) {
        Some((node, error)) if holders.is_empty() || holders.contains(node) => {
            Some(new(Page, &format!("is failing on {node}: {error}")))
        }
        Some((node, error)) => Some(new(Ticket, &format!("cannot move to {node}: {error}"))),
        None if holders.is_empty() => Some(
            new(Page, "has no holder among the reachable nodes")
                .hint("check the gateway's replicas, and the logs of their agents"),
        ),
        None => None,
    }
}

fn reports<'a>(
    state: &State,
    seen: &'a Observations,
    name: &ServiceName,
    address: IpAddr,
) -> Option<Vec<(Name, &'a FloatingIpReport)>> {
    let mut reports = Vec::new();
    for node in state.vrrp_peers(name) {
        if state.nodes.get(&node).is_some_and(|record| !record.lost) {
            let report = seen.node(node.as_str())?.floating_ips.iter().find(|report| report.address == address);
            reports.extend(report.map(|report| (node, report)));
        }
    }
    Some(reports)
}
