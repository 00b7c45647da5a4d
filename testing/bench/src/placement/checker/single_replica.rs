use icefield_placement::{Host, Schedulability};

use super::placed::PlacedReplicas;
use super::{Case, Violations};

/// Checks the constraints between one replica and its node: revision, schedulability, labels, taints and pins.
pub(super) fn check(case: &Case<'_>, placed: &PlacedReplicas<'_>, violations: &mut Violations) {
    for replica in &placed.replicas {
        let host = placed.hosts[replica.host];
        let demand = replica.demand;
        let node = &replica.at.node;
        let mut report =
            |what: String| violations.report(|| format!("{}/{} on {node}: {what}", replica.service, replica.index));
        if replica.at.revision != demand.revision {
            report(format!("is of revision {:?} instead of {:?}", replica.at.revision, demand.revision));
        }
        let refused = match host.schedulability {
            Schedulability::Ready => None,
            Schedulability::Suspect => case.cold.then_some("the node is suspect"),
            Schedulability::Full => case.cold.then_some("the node has a full disk"),
            Schedulability::Incompatible => case.cold.then_some("the node cannot read its config"),
            Schedulability::Cordoned => case.cold.then_some("the node is cordoned"),
            Schedulability::Draining => case.cold.then_some("the node is draining"),
            Schedulability::Evicting => Some("the node is draining"),
            Schedulability::Lost => (!demand.survives_loss).then_some("the node is lost"),
        };
        if let Some(refused) = refused {
            report(refused.to_owned());
        }
        for (label, condition) in &demand.rules.require {
            if !condition.admits(host.labels.get(label).map(String::as_str)) {
                report(format!("the node's {label} is not as required"));
            }
        }
        if let Some(taint) = untolerated(host, &demand.rules.tolerate) {
            report(format!("does not tolerate {taint}"));
        }
        if let Some(tie) = demand.pins.get(&replica.index).filter(|tie| *tie != node) {
            report(format!("is pinned to {tie}"));
        }
    }
}

/// Returns a taint of the node that is not tolerated.
pub(super) fn untolerated<'a>(host: &'a Host, tolerate: &[String]) -> Option<&'a String> {
    host.taints.iter().find(|taint| !tolerate.contains(taint))
}
