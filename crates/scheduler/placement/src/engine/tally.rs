use std::collections::BTreeMap;

use super::column::LabelColumns;
use super::id::{DomainId, LabelId, NodeId};
use super::id_map::CountMap;
use super::subset::ReplicaSubset;

/// The replica counts of one service across all revisions, by node and by domain.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tally {
    /// The total number of placed replicas.
    pub(crate) total: u32,
    /// The number of replicas in the parallel set.
    beside: u32,
    by_node: CountMap,
    /// The per-node counts of the parallel set.
    parallel_by_node: CountMap,
    /// The per-domain counts, with one slot per label and replica subset that a rule uses.
    by_label: Vec<Slot>,
}

/// The per-domain counts for one label and replica subset.
#[derive(Debug, Clone)]
struct Slot {
    label: LabelId,
    subset: ReplicaSubset,
    counts: CountMap,
    /// Present while the smallest count is cached.
    histogram: Option<CountHistogram>,
}

/// A histogram of the eligible domains by replica count, which gives the minimum without a scan.
#[derive(Debug, Clone)]
pub(crate) struct CountHistogram {
    eligible: Vec<bool>,
    /// The number of domains, by replica count.
    domains: BTreeMap<u32, u32>,
}

impl CountHistogram {
    fn new(eligible: Vec<bool>, counts: &CountMap) -> Self {
        let mut histogram = Self { eligible, domains: BTreeMap::new() };
        for (domain, _) in histogram.eligible.clone().into_iter().enumerate().filter(|(_, eligible)| *eligible) {
            *histogram.domains.entry(counts.get(domain as u32)).or_default() += 1;
        }
        histogram
    }

    fn min_count(&self) -> u32 {
        self.domains.first_key_value().map_or(0, |(count, _)| *count)
    }

    fn update(&mut self, domain: DomainId, before: u32, after: u32) {
        if !self.eligible.get(domain.at()).copied().unwrap_or(false) {
            return;
        }
        if let Some(domains) = self.domains.get_mut(&before) {
            *domains -= 1;
            if *domains == 0 {
                self.domains.remove(&before);
            }
        }
        *self.domains.entry(after).or_default() += 1;
    }
}

impl Tally {
    /// Returns the number of replicas on `node`.
    pub(crate) fn count_on_node(&self, node: NodeId) -> u32 {
        self.by_node.get(node.0)
    }

    /// Returns the nodes that have replicas, with their counts, in arbitrary order.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (NodeId, u32)> {
        self.by_node.iter().map(|(node, count)| (NodeId(node), count))
    }

    /// Returns the number of replicas in `domain`, as counted by `slot`.
    pub(crate) fn count_in_domain(&self, slot: usize, domain: DomainId) -> u32 {
        self.by_label[slot].counts.get(domain.0)
    }

    /// Returns the number of domains that have any replica, as counted by `slot`.
    pub(crate) fn domains(&self, slot: usize) -> usize {
        self.by_label[slot].counts.len()
    }

    /// Returns the domains that have any replica, with their counts, as counted by `slot`, in no particular order.
    pub(crate) fn counts(&self, slot: usize) -> impl Iterator<Item = (DomainId, u32)> {
        self.by_label[slot].counts.iter().map(|(domain, count)| (DomainId(domain), count))
    }

    /// Returns the smallest count of any `eligible` domain. It is cached once [`Self::cache_min_count`] was called.
    pub(crate) fn min_count(&self, slot: usize, eligible: impl FnOnce() -> Vec<bool>) -> u32 {
        let slot = &self.by_label[slot];
        match &slot.histogram {
            Some(histogram) => histogram.min_count(),
            None => CountHistogram::new(eligible(), &slot.counts).min_count(),
        }
    }

    /// Caches the smallest count of any `eligible` domain and keeps it up to date.
    pub(crate) fn cache_min_count(&mut self, slot: usize, eligible: Vec<bool>) {
        let slot = &mut self.by_label[slot];
        slot.histogram = Some(CountHistogram::new(eligible, &slot.counts));
    }

    /// Drops the caches of [`Self::cache_min_count`].
    pub(crate) fn drop_caches(&mut self) {
        self.by_label.iter_mut().for_each(|slot| slot.histogram = None);
    }

    /// Returns the number of placed replicas in a subset.
    pub(crate) fn subset_total(&self, subset: ReplicaSubset) -> u32 {
        match subset {
            ReplicaSubset::All => self.total,
            ReplicaSubset::Main => self.total - self.beside,
            ReplicaSubset::Parallel => self.beside,
        }
    }

    /// Returns the number of a subset's replicas on `node`.
    fn subset_on_node(&self, node: NodeId, subset: ReplicaSubset) -> u32 {
        let all = self.by_node.get(node.0);
        let beside = self.parallel_by_node.get(node.0);
        match subset {
            ReplicaSubset::All => all,
            ReplicaSubset::Main => all - beside,
            ReplicaSubset::Parallel => beside,
        }
    }

    /// Returns the slot for this label and subset, if any.
    pub(crate) fn slot(&self, label: LabelId, subset: ReplicaSubset) -> Option<usize> {
        self.by_label.iter().position(|slot| slot.label == label && slot.subset == subset)
    }

    /// Returns the slot for this label and subset, creating it on first use.
    pub(crate) fn count_by(&mut self, label: LabelId, subset: ReplicaSubset, columns: &LabelColumns) -> usize {
        if let Some(known) = self.slot(label, subset) {
            return known;
        }
        let mut counts = CountMap::default();
        for (node, _) in self.nodes() {
            if let Some(domain) = columns.get(label).domain(node) {
                for _ in 0..self.subset_on_node(node, subset) {
                    counts.add(domain.0);
                }
            }
        }
        self.by_label.push(Slot { label, subset, counts, histogram: None });
        self.by_label.len() - 1
    }

    pub(crate) fn add(&mut self, node: NodeId, beside: bool, columns: &LabelColumns) {
        self.total += 1;
        self.by_node.add(node.0);
        if beside {
            self.beside += 1;
            self.parallel_by_node.add(node.0);
        }
        for slot in self.by_label.iter_mut().filter(|slot| slot.subset.counts(beside)) {
            if let Some(domain) = columns.get(slot.label).domain(node) {
                let after = slot.counts.add(domain.0);
                if let Some(histogram) = &mut slot.histogram {
                    histogram.update(domain, after - 1, after);
                }
            }
        }
    }

    pub(crate) fn subtract(&mut self, node: NodeId, beside: bool, columns: &LabelColumns) {
        self.total -= 1;
        self.by_node.subtract(node.0);
        if beside {
            self.beside -= 1;
            self.parallel_by_node.subtract(node.0);
        }
        for slot in self.by_label.iter_mut().filter(|slot| slot.subset.counts(beside)) {
            if let Some(domain) = columns.get(slot.label).domain(node) {
                let after = slot.counts.subtract(domain.0);
                if let Some(histogram) = &mut slot.histogram {
                    histogram.update(domain, after + 1, after);
                }
            }
        }
    }
}
