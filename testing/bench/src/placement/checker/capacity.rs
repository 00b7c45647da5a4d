use std::collections::BTreeMap;

use super::Violations;
use super::placed::PlacedReplicas;

/// The sum of what the replicas of one node need. The numbers are wide enough that no sum overflows.
#[derive(Default, Clone)]
struct Use<'a> {
    cpu: u128,
    memory: u128,
    resources: BTreeMap<&'a str, u128>,
}

/// Checks that the replicas of each node fit into its CPU, memory and other resources, less its reserve.
pub(super) fn check(placed: &PlacedReplicas<'_>, violations: &mut Violations) {
    let mut used = vec![Use::default(); placed.hosts.len()];
    for replica in &placed.replicas {
        let sum = &mut used[replica.host];
        let demand = replica.demand;
        sum.cpu += u128::from(demand.cpu.millis());
        sum.memory += u128::from(demand.memory.get());
        for (resource, amount) in &demand.resources {
            *sum.resources.entry(resource).or_default() += u128::from(amount.get());
        }
    }
    for (host, used) in placed.hosts.iter().zip(&used) {
        let reserve = &host.reserve;
        let mut judge = |what: &str, used: u128, has: u64, kept: u64| {
            let free = u128::from(has.saturating_sub(kept));
            if used > free {
                violations.report(|| format!("{what} of {}: {used} used of {free}", host.name));
            }
        };
        judge("cpu", used.cpu, host.cpu.millis(), reserve.cpu.millis());
        judge("memory", used.memory, host.memory.get(), reserve.memory.get());
        for (resource, used) in &used.resources {
            let has = host.resources.get(*resource).map_or(0, |amount| amount.get());
            let kept = reserve.resources.get(*resource).map_or(0, |amount| amount.get());
            judge(resource, *used, has, kept);
        }
    }
}
