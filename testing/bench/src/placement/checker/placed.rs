use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use icefield_placement::{Assignment, Demand, Host};
use icefield_spec::{Name, ReplicaIndex, ServiceName};

use super::{Case, Violations};

/// Every placed replica that is desired and whose node exists.
pub(super) struct PlacedReplicas<'a> {
    /// The nodes. Elsewhere they are named by their index in this list.
    pub(super) hosts: Vec<&'a Host>,
    /// The replicas, sorted by service.
    pub(super) replicas: Vec<Replica<'a>>,
    /// The services, each with the range of its replicas in `replicas`.
    pub(super) services: Vec<DesiredService<'a>>,
}

/// A placed replica.
pub(super) struct Replica<'a> {
    pub(super) service: &'a ServiceName,
    pub(super) index: ReplicaIndex,
    pub(super) demand: &'a Demand,
    /// The index of its node.
    pub(super) host: usize,
    pub(super) at: &'a Assignment,
}

/// A desired service.
pub(super) struct DesiredService<'a> {
    pub(super) name: &'a ServiceName,
    pub(super) demands: &'a [Demand],
    pub(super) range: Range<usize>,
    /// True if all its replicas are placed.
    pub(super) whole: bool,
}

impl<'a> PlacedReplicas<'a> {
    pub(super) fn of(&self, service: &DesiredService<'_>) -> &[Replica<'a>] {
        &self.replicas[service.range.clone()]
    }
}

/// Finds the demand and the node of each placed replica. Reports replicas that lack either, and replicas for which the
/// placement contradicts the engine's list of unplaced ones.
pub(super) fn locate<'a>(case: &Case<'a>, violations: &mut Violations) -> PlacedReplicas<'a> {
    let hosts: Vec<&Host> = case.hosts.values().collect();
    let numbers: HashMap<&Name, usize> = case.hosts.keys().enumerate().map(|(number, name)| (name, number)).collect();
    let mut replicas = Vec::with_capacity(case.placement.len());
    let mut services = Vec::new();
    let mut unplaced = unplaced(case, violations);
    for name in case.placement.services().filter(|name| !case.services.contains_key(*name)) {
        for (index, _) in case.placement.service(name.as_str()) {
            violations.report(|| format!("{name}/{index} is placed but not desired"));
        }
    }
    for (name, demands) in case.services {
        let mut wanted = wanted(demands);
        let mut unplaced = unplaced.remove(name).unwrap_or_default();
        let start = replicas.len();
        let count = wanted.len();
        let mut placed = 0;
        for (index, at) in case.placement.service(name.as_str()) {
            let Some(demand) = wanted.remove(&index) else {
                violations.report(|| format!("{name}/{index} is placed but not desired"));
                continue;
            };
            placed += 1;
            if unplaced.remove(&index) {
                violations.report(|| format!("{name}/{index} is placed but reported as unschedulable"));
            }
            match numbers.get(&at.node) {
                Some(host) => replicas.push(Replica { service: name, index, demand, host: *host, at }),
                None => violations.report(|| format!("{name}/{index} is on {}, which does not exist", at.node)),
            }
        }
        for index in wanted.keys().filter(|index| !unplaced.contains(*index)) {
            violations.report(|| format!("{name}/{index} is neither placed nor reported as unschedulable"));
        }
        for index in unplaced.iter().filter(|index| !wanted.contains_key(*index)) {
            violations.report(|| format!("{name}/{index} is reported as unschedulable but is not desired"));
        }
        services.push(DesiredService { name, demands, range: start..replicas.len(), whole: placed == count });
    }
    PlacedReplicas { hosts, replicas, services }
}

/// Returns the replicas that the engine reports as unschedulable, by service.
fn unplaced<'a>(case: &Case<'a>, violations: &mut Violations) -> BTreeMap<&'a ServiceName, BTreeSet<ReplicaIndex>> {
    let mut unplaced: BTreeMap<&ServiceName, BTreeSet<ReplicaIndex>> = BTreeMap::new();
    for reported in case.unplaced {
        let id = &reported.replica;
        if !unplaced.entry(&id.service).or_default().insert(id.index) {
            violations.report(|| format!("{id} is reported as unschedulable twice"));
        }
        if reported.reasons.is_empty() {
            violations.report(|| format!("{id} is reported as unschedulable without a reason"));
        }
        if !case.services.contains_key(&id.service) {
            violations.report(|| format!("{id} is reported as unschedulable but is not desired"));
        }
    }
    unplaced
}

/// Returns the demand for each index. If two demands have the same index, the first one counts.
fn wanted(demands: &[Demand]) -> BTreeMap<ReplicaIndex, &Demand> {
    let mut wanted = BTreeMap::new();
    for demand in demands {
        for index in &demand.indexes {
            wanted.entry(*index).or_insert(demand);
        }
    }
    wanted
}
