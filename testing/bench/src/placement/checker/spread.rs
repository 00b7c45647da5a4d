use std::collections::{BTreeMap, BTreeSet, HashSet};

use icefield_placement::{Demand, Host, Schedulability};
use icefield_spec::Spread;

use super::domains::{Domain, Domains};
use super::placed::{DesiredService, PlacedReplicas, Replica};
use super::{Case, Violations, single_replica};

/// Checks the rules that count a service's replicas: one per node, and the limits of a spread.
pub(super) fn check(
    case: &Case<'_>,
    placed: &PlacedReplicas<'_>,
    domains: &mut Domains<'_>,
    violations: &mut Violations,
) {
    for service in &placed.services {
        let replicas = placed.of(service);
        let demands = || service.demands.iter().filter(|demand| !demand.indexes.is_empty());
        if demands().any(|demand| demand.one_per_node) {
            one_per_node(service, replicas, violations);
        }
        for demand in demands() {
            for spread in &demand.rules.spread {
                let domain = domains.over(&spread.label);
                let counts = count(replicas, &domain);
                let of = Limits { service, spread, domain: &domain, counts: &counts };
                of.max(replicas, violations);
                of.min_domains(replicas.len(), violations);
                if case.cold && service.whole {
                    of.max_skew(&placed.hosts, demand, violations);
                }
            }
        }
    }
}

fn one_per_node(service: &DesiredService<'_>, replicas: &[Replica<'_>], violations: &mut Violations) {
    let mut nodes = HashSet::new();
    for replica in replicas {
        if !nodes.insert(replica.host) {
            violations.report(|| {
                format!(
                    "{}/{} is not the only replica of its service on {}",
                    service.name, replica.index, replica.at.node
                )
            });
        }
    }
}

/// Returns the number of replicas in each domain.
pub(super) fn count(replicas: &[Replica<'_>], domain: &Domain) -> BTreeMap<usize, usize> {
    let mut counts = BTreeMap::new();
    for value in replicas.iter().filter_map(|replica| domain.of(replica.host)) {
        *counts.entry(value).or_default() += 1;
    }
    counts
}

struct Limits<'a> {
    service: &'a DesiredService<'a>,
    spread: &'a Spread,
    domain: &'a Domain,
    counts: &'a BTreeMap<usize, usize>,
}

impl Limits<'_> {
    fn max(&self, replicas: &[Replica<'_>], violations: &mut Violations) {
        let Some(max) = self.spread.max else { return };
        let name = self.service.name;
        let label = &self.spread.label;
        for replica in replicas.iter().filter(|replica| self.domain.of(replica.host).is_none()) {
            violations.report(|| format!("{name}/{} is on {}, which has no {label}", replica.index, replica.at.node));
        }
        for count in self.counts.values().filter(|count| **count > max as usize) {
            violations.report(|| format!("{name} has {count} replicas in one {label}, more than {max}"));
        }
    }

    fn min_domains(&self, placed: usize, violations: &mut Violations) {
        let Some(least) = self.spread.min_domains else { return };
        // If only a part of the service is placed, it cannot be in more domains than it has replicas.
        let least = if self.service.whole { least as usize } else { placed.min(least as usize) };
        if placed > 0 && self.counts.len() < least {
            let name = self.service.name;
            let label = &self.spread.label;
            violations.report(|| format!("{name} is in {} of {label}, fewer than {least}", self.counts.len()));
        }
    }

    /// Checks the skew over the domains that have a node on which a replica of `demand` could run, if the node were
    /// empty.
    fn max_skew(&self, hosts: &[&Host], demand: &Demand, violations: &mut Violations) {
        let Some(skew) = self.spread.max_skew else { return };
        let admitted = hosts.iter().enumerate().filter(|(_, host)| admits(host, demand));
        let open: BTreeSet<usize> = admitted.filter_map(|(host, _)| self.domain.of(host)).collect();
        let count = |domain: &usize| self.counts.get(domain).copied().unwrap_or(0);
        let most = open.iter().map(count).max().unwrap_or(0);
        let fewest = open.iter().map(count).min().unwrap_or(0);
        if most - fewest > skew as usize {
            let name = self.service.name;
            let label = &self.spread.label;
            violations.report(|| {
                format!("{name} has {most} replicas in one {label} and {fewest} in another, a skew above {skew}")
            });
        }
    }
}

fn admits(host: &Host, demand: &Demand) -> bool {
    let value = |label: &String| host.labels.get(label).map(String::as_str);
    host.schedulability == Schedulability::Ready
        && demand.rules.require.iter().all(|(label, condition)| condition.admits(value(label)))
        && single_replica::untolerated(host, &demand.rules.tolerate).is_none()
}
