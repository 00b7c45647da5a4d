use std::collections::{BTreeMap, HashMap};

use icefield_spec::{Affinity, ServiceName};

use super::Violations;
use super::domains::{Domain, Domains};
use super::placed::{DesiredService, PlacedReplicas, Replica};
use super::spread::count;

/// Checks the rules `affinity` and `anti_affinity`. They hold even if only one of the two services declares them, and
/// whichever was placed first.
pub(super) fn check(placed: &PlacedReplicas<'_>, domains: &mut Domains<'_>, violations: &mut Violations) {
    let mut neighbours = Neighbours::new(placed);
    for service in &placed.services {
        for demand in service.demands {
            let own = || placed.of(service).iter().filter(|replica| std::ptr::eq(replica.demand, demand));
            for company in &demand.rules.affinity {
                let domain = domains.over(&company.label);
                affinity(service, own(), company, &domain, neighbours.near(company, &domain), violations);
            }
            for company in &demand.rules.anti_affinity {
                let domain = domains.over(&company.label);
                anti_affinity(service, own(), company, &domain, neighbours.near(company, &domain), violations);
            }
        }
    }
}

/// The number of replicas that a service has in each domain of a label. It is counted once for each pair of them that a
/// rule names.
struct Neighbours<'a> {
    placed: &'a PlacedReplicas<'a>,
    services: HashMap<&'a ServiceName, &'a DesiredService<'a>>,
    counts: HashMap<(ServiceName, String), BTreeMap<usize, usize>>,
}

impl<'a> Neighbours<'a> {
    fn new(placed: &'a PlacedReplicas<'a>) -> Self {
        let services = placed.services.iter().map(|service| (service.name, service)).collect();
        Self { placed, services, counts: HashMap::new() }
    }

    fn near(&mut self, company: &Affinity, domain: &Domain) -> &BTreeMap<usize, usize> {
        let key = (company.service.clone(), company.label.clone());
        self.counts.entry(key).or_insert_with(|| {
            let replicas = self.services.get(&company.service).map_or(&[][..], |service| self.placed.of(service));
            count(replicas, domain)
        })
    }
}

/// Checks that each replica has one of the other service in its domain. If the other service is itself, all must be in
/// one domain.
fn affinity<'a>(
    service: &DesiredService<'_>,
    own: impl Iterator<Item = &'a Replica<'a>>,
    company: &Affinity,
    domain: &Domain,
    near: &BTreeMap<usize, usize>,
    violations: &mut Violations,
) {
    for replica in own {
        if !domain.of(replica.host).is_some_and(|domain| near.contains_key(&domain)) {
            let Replica { service, index, at, .. } = replica;
            violations.report(|| {
                format!("{service}/{index} on {}: no {} in its {}", at.node, company.service, company.label)
            });
        }
    }
    if company.service == *service.name && near.len() > 1 {
        violations.report(|| format!("{} is in {} of {}, not all in one", service.name, near.len(), company.label));
    }
}

/// Checks that no replica has one of the other service in its domain. If the other service is itself, no two may share
/// one.
fn anti_affinity<'a>(
    service: &DesiredService<'_>,
    own: impl Iterator<Item = &'a Replica<'a>>,
    company: &Affinity,
    domain: &Domain,
    near: &BTreeMap<usize, usize>,
    violations: &mut Violations,
) {
    let itself = usize::from(company.service == *service.name);
    for replica in own {
        let there = domain.of(replica.host).and_then(|domain| near.get(&domain)).copied().unwrap_or(0);
        if there > itself {
            let Replica { service, index, at, .. } = replica;
            violations.report(|| {
                format!("{service}/{index} on {}: {} is in its {}", at.node, company.service, company.label)
            });
        }
    }
}
