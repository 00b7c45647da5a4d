use crate::{BitSet, Link, Problem, Traffic};

/// The rules of a service. Each rule has the indexes of the tallies that it reads. A tally counts a service's replicas by domain.
#[derive(Debug, Default)]
pub(crate) struct ServiceRules {
    /// The number of the service's replicas.
    pub(crate) size: u32,
    /// The tallies that count the service's replicas, each with its label.
    pub(crate) tallies: Vec<Tally>,
    pub(crate) limits: Vec<Bound>,
    pub(crate) min_domains: Vec<Bound>,
    pub(crate) skews: Vec<SkewRule>,
    pub(crate) evens: Vec<Step>,
    /// Affinity: each replica of this service needs one of the other service in its domain.
    pub(crate) near: Vec<Pair>,
    /// Reverse affinity: each replica of the other service needs one of this service in its domain.
    pub(crate) reverse_affinity: Vec<Pair>,
    pub(crate) apart: Vec<Pair>,
    /// All replicas of the service must be in one domain.
    pub(crate) self_affinity: Vec<Tally>,
    /// The traffic with other services, whichever of the two declares it.
    pub(crate) flows: Vec<Flow>,
}

/// [`Traffic`] as one of its two services sees it.
#[derive(Debug)]
pub(crate) struct Flow {
    pub(crate) pair: Pair,
    pub(crate) own: i64,
    pub(crate) theirs: i64,
}

/// A reference to a service's replica counts per domain of one topology label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) tally: usize,
    pub(crate) label: u32,
}

/// The limit of a spread constraint: the maximum replicas per topology domain, or the minimum number of domains.
#[derive(Debug)]
pub(crate) struct Bound {
    pub(crate) tally: usize,
    pub(crate) label: u32,
    pub(crate) bound: u32,
}

/// A cost for each replica that is already in the domain.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) tally: usize,
    pub(crate) label: u32,
    pub(crate) step: i64,
}

/// A max-skew constraint over the eligible domains.
#[derive(Debug)]
pub(crate) struct SkewRule {
    /// The index of this rule's histogram in the state.
    pub(crate) histogram: usize,
    pub(crate) tally: usize,
    pub(crate) label: u32,
    pub(crate) skew: u32,
    pub(crate) eligible: BitSet,
    pub(crate) domains: u32,
}

/// Two services linked by a rule over a topology label.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    pub(crate) label: u32,
    /// The index of this service's per-domain replica counts.
    pub(crate) own: usize,
    /// The index of the other service's per-domain replica counts.
    pub(crate) theirs: usize,
    /// The other service.
    pub(crate) service: usize,
}

impl ServiceRules {
    /// True if a rule links this service with `other`.
    pub(crate) fn is_linked_with(&self, other: usize) -> bool {
        [&self.near, &self.reverse_affinity, &self.apart].into_iter().flatten().any(|pair| pair.service == other)
            || self.flows.iter().any(|flow| flow.pair.service == other)
    }

    /// Returns the tally of the service's replicas over the label, and creates it on first use.
    fn tally(&mut self, label: u32, tallies: &mut Vec<(u32, u32)>) -> usize {
        if let Some(found) = self.tallies.iter().find(|tally| tally.label == label) {
            return found.tally;
        }
        tallies.push((label, self.size));
        self.tallies.push(Tally { tally: tallies.len() - 1, label });
        tallies.len() - 1
    }
}

/// Compiles the rules of all services.
pub(super) fn all(problem: &Problem, sizes: &[u32], tallies: &mut Vec<(u32, u32)>) -> Vec<ServiceRules> {
    let mut all: Vec<ServiceRules> =
        sizes.iter().map(|size| ServiceRules { size: *size, ..ServiceRules::default() }).collect();
    let mut histograms = 0;
    for (rules, service) in all.iter_mut().zip(&problem.services) {
        for limit in &service.limits {
            let tally = rules.tally(limit.label, tallies);
            rules.limits.push(Bound { tally, label: limit.label, bound: limit.max });
        }
        for min in &service.min_domains {
            let tally = rules.tally(min.label, tallies);
            rules.min_domains.push(Bound { tally, label: min.label, bound: min.count });
        }
        for skew in &service.max_skew {
            let tally = rules.tally(skew.label, tallies);
            let eligible = skew.domains.iter().copied().collect();
            let label = skew.label;
            let domains = skew.domains.len() as u32;
            rules.skews.push(SkewRule { histogram: histograms, tally, label, skew: skew.skew, eligible, domains });
            histograms += 1;
        }
        for even in &service.even {
            let tally = rules.tally(even.label, tallies);
            rules.evens.push(Step { tally, label: even.label, step: even.step });
        }
    }
    for (index, service) in problem.services.iter().enumerate() {
        service.near.iter().for_each(|link| add_affinity(&mut all, index, link, tallies));
        service.apart.iter().for_each(|link| add_anti_affinity(&mut all, index, link, tallies));
        service.traffic.iter().for_each(|traffic| add_traffic(&mut all, index, traffic, tallies));
    }
    all
}

fn add_traffic(all: &mut [ServiceRules], service: usize, traffic: &Traffic, tallies: &mut Vec<(u32, u32)>) {
    let other = traffic.service as usize;
    let label = traffic.label;
    let own = all[service].tally(label, tallies);
    let theirs = all[other].tally(label, tallies);
    let pair = Pair { label, own, theirs, service: other };
    all[service].flows.push(Flow { pair, own: traffic.own, theirs: traffic.theirs });
    let pair = Pair { label, own: theirs, theirs: own, service };
    all[other].flows.push(Flow { pair, own: traffic.theirs, theirs: traffic.own });
}

fn add_affinity(all: &mut [ServiceRules], service: usize, link: &Link, tallies: &mut Vec<(u32, u32)>) {
    let other = link.service as usize;
    let label = link.label;
    let own = all[service].tally(label, tallies);
    if other == service {
        all[service].self_affinity.push(Tally { tally: own, label });
    } else {
        let theirs = all[other].tally(label, tallies);
        all[service].near.push(Pair { label, own, theirs, service: other });
        all[other].reverse_affinity.push(Pair { label, own: theirs, theirs: own, service });
    }
}

/// Adds the rule to both services, since it applies both ways. It is added once, however often it is declared.
fn add_anti_affinity(all: &mut [ServiceRules], service: usize, link: &Link, tallies: &mut Vec<(u32, u32)>) {
    let other = link.service as usize;
    let label = link.label;
    let own = all[service].tally(label, tallies);
    let theirs = all[other].tally(label, tallies);
    for (holder, own, theirs, service) in [(service, own, theirs, other), (other, theirs, own, service)] {
        let pair = Pair { label, own, theirs, service };
        if !all[holder].apart.contains(&pair) {
            all[holder].apart.push(pair);
        }
    }
}
