use std::collections::{BTreeMap, BTreeSet};

use super::resources::is_resource;
use crate::{Amount, IMPLIED_LABELS, MachineFacts, ServiceIndex, Spec};

/// Properties of the declared nodes and services that other declarations refer to.
#[derive(Default)]
pub(super) struct Declared<'a> {
    /// True if the spec declares any nodes. Otherwise it is unknown which labels, taints and resources there will be.
    pub(super) any: bool,
    /// True if the base of some node declares a source of time.
    pub(super) has_time: bool,
    /// The labels of all nodes.
    pub(super) labels: BTreeSet<&'a str>,
    /// The taints of all nodes.
    pub(super) taints: BTreeSet<&'a str>,
    /// The resources of all nodes besides CPU and memory, with the amount that the first such node has.
    pub(super) resources: BTreeMap<&'a str, Amount>,
    /// The `anti_affinity` rules, as (workload, other service, topology label).
    pub(super) anti_affinity: BTreeSet<(&'a str, &'a str, &'a str)>,
}

impl<'a> Declared<'a> {
    pub(super) fn of(spec: &'a Spec, index: &ServiceIndex<'a>) -> Self {
        let mut declared = Self {
            any: spec.node_count() > 0,
            has_time: false,
            labels: BTreeSet::from(IMPLIED_LABELS),
            taints: BTreeSet::new(),
            resources: BTreeMap::new(),
            anti_affinity: BTreeSet::new(),
        };
        let services = spec.services.iter().map(|(name, service)| (name, &service.rules));
        for (name, rules) in services.chain(spec.jobs.iter().map(|(name, job)| (name, &job.rules))) {
            for other in &rules.anti_affinity {
                if let Ok(service) = index.find(&other.service.clone().into(), name.namespace()) {
                    declared.anti_affinity.insert((name.as_str(), service.as_str(), other.label.as_str()));
                }
            }
        }
        // The machines of such a pool boot from its image, and report these labels when they join.
        if spec.pools.values().any(|pool| pool.machine.base.is_some()) {
            declared.labels.extend(MachineFacts::LABELS);
        }
        for (.., machine) in spec.machines_with_paths() {
            declared.has_time |=
                machine.base.iter().filter_map(|base| spec.bases.get(base)).any(|base| base.time.is_some());
            declared.labels.extend(machine.labels.keys().map(String::as_str));
            declared.taints.extend(machine.taints.iter().map(String::as_str));
            for (resource, amount) in &machine.resources {
                if is_resource(resource) {
                    declared.resources.entry(resource).or_insert(*amount);
                }
            }
        }
        declared
    }
}
