use std::sync::Arc;

use icefield_spec::ServiceName;

use super::affinity::AffinityRule;
use super::anti_affinity::AntiAffinityRule;
use super::max_skew::MaxSkew;
use super::min_domains::MinDomains;
use super::spread_max::SpreadMax;
use super::traffic::Traffic;
use crate::Demand;
use crate::engine::{LabelId, ReplicaSubset, ServiceId, State};

/// The rules that all replicas of a service share, whatever their revision.
///
/// A limit that one demand sets counts the replicas of the service's other demands too, so it must apply to them as
/// well. Otherwise the order in which replicas arrive would decide whether it is kept.
#[derive(Default)]
pub(crate) struct ServiceRules {
    spreads: [Spreads; 2],
    pub(super) has_parallel_set: bool,
    pub(super) near: Vec<AffinityRule>,
    pub(super) apart: Vec<AntiAffinityRule>,
    pub(super) traffic: Vec<Traffic>,
    pub(super) one_per_node: bool,
    referenced: Vec<ServiceId>,
}

/// The spread constraints of either the main or the parallel set of replicas.
#[derive(Default)]
pub(super) struct Spreads {
    pub(super) limits: Vec<SpreadMax>,
    pub(super) skews: Vec<MaxSkew>,
    pub(super) domains: Vec<MinDomains>,
}

impl Spreads {
    fn add(&mut self, state: &mut State, service: ServiceId, subset: ReplicaSubset, demand: &Demand) {
        for spread in &demand.rules.spread {
            if spread.max.is_none() && spread.max_skew.is_none() && spread.min_domains.is_none() {
                continue;
            }
            let label = state.world.columns.intern(&spread.label, &state.world.nodes);
            let slot = state.count_by(service, subset, label);
            if let Some(max) = spread.max {
                match self.limits.iter_mut().find(|limit| limit.has_label(label)) {
                    Some(limit) => limit.lower(max),
                    None => self.limits.push(SpreadMax::new(service, label, slot, max)),
                }
            }
            if let Some(skew) = spread.max_skew {
                match self.skews.iter_mut().find(|known| known.has_label(label)) {
                    Some(known) => known.lower(skew),
                    None => self.skews.push(MaxSkew::new(service, subset, label, slot, skew, &demand.rules)),
                }
            }
            if let Some(least) = spread.min_domains {
                match self.domains.iter_mut().find(|known| known.has_label(label)) {
                    Some(known) => known.raise(least),
                    None => self.domains.push(MinDomains::new(service, subset, label, slot, least)),
                }
            }
        }
    }
}

impl ServiceRules {
    pub(crate) fn new(state: &mut State, service: ServiceId, demands: &[Arc<Demand>]) -> Self {
        let has_parallel_set = demands.iter().any(|demand| demand.beside && !demand.indexes.is_empty());
        let mut rules = Self { has_parallel_set, ..Self::default() };
        for demand in demands.iter().filter(|demand| !demand.indexes.is_empty()) {
            rules.one_per_node |= demand.one_per_node;
            let subset = ReplicaSubset::of(demand, has_parallel_set);
            rules.spreads[usize::from(demand.beside)].add(state, service, subset, demand);
            for other in &demand.rules.affinity {
                let (id, label, slot) = rules.affinity_rule(state, &other.service, &other.label);
                let rule = AffinityRule::new(service, id, label, slot);
                if !rules.near.contains(&rule) {
                    rules.near.push(rule);
                }
            }
            for other in &demand.rules.anti_affinity {
                let (id, label, slot) = rules.affinity_rule(state, &other.service, &other.label);
                rules.add_anti_affinity(AntiAffinityRule::new(service, id, label, slot, false));
            }
            for other in demand.rules.talks_to.keys() {
                rules.add_reference(state, other);
            }
        }
        rules.traffic = Traffic::all_of(&state.world, service);
        rules.add_rules_of_others(state, service);
        rules
    }

    /// Returns the limits that apply to the replicas of `demand`.
    pub(super) fn spreads(&self, demand: &Demand) -> &Spreads {
        &self.spreads[usize::from(demand.beside)]
    }

    fn affinity_rule(&mut self, state: &mut State, other: &ServiceName, label: &str) -> (ServiceId, LabelId, usize) {
        let id = self.add_reference(state, other);
        let label = state.world.columns.intern(label, &state.world.nodes);
        let slot = state.count_by(id, ReplicaSubset::All, label);
        (id, label, slot)
    }

    fn add_reference(&mut self, state: &mut State, other: &ServiceName) -> ServiceId {
        let id = state.world.intern_service(other);
        state.grow();
        if !self.referenced.contains(&id) {
            self.referenced.push(id);
        }
        id
    }

    /// Adds the `anti_affinity` rules that other services declare against `service`.
    fn add_rules_of_others(&mut self, state: &mut State, service: ServiceId) {
        let name = state.world.service(service).name.clone();
        let mut others = state.world.service(service).referenced_by.clone();
        // Sorted by name, so that the result does not depend on the order in which services became known.
        others.sort_by(|a, b| state.world.service(*a).name.cmp(&state.world.service(*b).name));
        for other in others {
            if other == service {
                continue;
            }
            for demand in state.world.service(other).demands.clone() {
                if demand.indexes.is_empty() {
                    continue;
                }
                for rule in demand.rules.anti_affinity.iter().filter(|rule| rule.service == name) {
                    let label = state.world.columns.intern(&rule.label, &state.world.nodes);
                    let slot = state.count_by(other, ReplicaSubset::All, label);
                    self.add_anti_affinity(AntiAffinityRule::new(service, other, label, slot, true));
                }
            }
        }
    }

    fn add_anti_affinity(&mut self, rule: AntiAffinityRule) {
        if !self.apart.iter().any(|known| known.is_equivalent(&rule)) {
            self.apart.push(rule);
        }
    }

    /// Returns the services that its own rules mention.
    pub(crate) fn referenced(&self) -> &[ServiceId] {
        &self.referenced
    }

    /// Returns the services that have anti-affinity with it, declared on either side.
    pub(crate) fn anti_affine_services(&self) -> Vec<ServiceId> {
        self.apart.iter().map(|rule| rule.other()).collect()
    }
}
