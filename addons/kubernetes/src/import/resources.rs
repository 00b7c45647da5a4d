//! Requests and limits. The containers of a replica share theirs, so those of a pod are added up.

use std::collections::BTreeSet;

use icefield_compose::notes::Severity::Changed;
use icefield_compose::starlark::{SourceList, valid_name};
use icefield_compose::yaml::Yaml;

use super::container::containers;
use super::workload::WorkloadReader;
use super::{bytes_literal, cpu_literal, fields};
use crate::manifests::quantity::{parse_cpu, parse_integer};

/// The CPU request of a pod without one, in millicores. Kubernetes reserves nothing for it.
const DEFAULT_CPU: u64 = 10;
/// The memory request of a pod without one, in bytes.
const DEFAULT_MEMORY: u64 = 64 << 20;
/// The least memory that Icefield accepts for a container, in bytes.
const MIN_MEMORY: u64 = 16 << 20;
/// The least memory of a VM whose pod has no limit, in bytes.
const DEFAULT_VM_MEMORY: u64 = 512 << 20;

/// Parses a positive quantity: millicores for `cpu`, and otherwise bytes or items.
pub(super) fn amount(resource: &str, text: &str) -> Option<u64> {
    let amount = if resource == "cpu" { parse_cpu(text)?.millis() } else { parse_integer(text)? };
    (amount > 0).then_some(amount)
}

pub(super) fn limit(container: &Yaml, resource: &str) -> Option<u64> {
    amount(resource, container.at("resources.limits").get(resource)?.as_text())
}

/// Returns a container's request, which defaults to its limit.
pub(super) fn request(container: &Yaml, resource: &str) -> Option<u64> {
    match container.at("resources.requests").get(resource) {
        Some(value) => amount(resource, value.as_text()),
        None => limit(container, resource),
    }
}

impl WorkloadReader<'_, '_> {
    /// Returns the pod's own amount, or else the most that its containers need at one time.
    fn total(&self, read: fn(&Yaml, &str) -> Option<u64>, resource: &str) -> Option<u64> {
        let running =
            self.sidecars().chain([self.main]).filter_map(|own| read(own, resource)).reduce(u64::saturating_add);
        read(self.pod, resource).or(self.init_steps().filter_map(|own| read(own, resource)).chain(running).max())
    }

    pub(super) fn resources(&mut self, rest: &mut SourceList) {
        rest.set("cpu", cpu_literal(self.total(request, "cpu").unwrap_or(DEFAULT_CPU)));
        if self.total(limit, "cpu").is_some() {
            self.note(Changed, "the CPU limit is ignored: replicas can use idle CPU");
        }
        self.memory(rest);
        let mut names = BTreeSet::new();
        for container in containers(self.workload.template) {
            self.report(&fields::RESOURCES, container.at("resources"));
            let amounts = container.at("resources").as_map().iter().flat_map(|(_, amounts)| amounts.as_map());
            names.extend(amounts.map(|(name, _)| name.as_str()).filter(|name| !["cpu", "memory"].contains(name)));
        }
        let mut others = SourceList::default();
        for name in names {
            if let Some((_, short)) = name.rsplit_once('/')
                && let Some(count) = self.total(request, name)
            {
                others.entry(&valid_name(short), count);
                self.note(
                    Changed,
                    format!("{name} is only counted: declare it on your nodes, and pass its devices to container()"),
                );
            } else {
                self.note(Changed, format!("{name} is neither reserved nor limited"));
            }
        }
        rest.group("resources", "{", &others.0, "}");
    }

    fn memory(&mut self, rest: &mut SourceList) {
        let mut max = self.total(limit, "memory");
        let is_limited = |container: &Yaml| limit(container, "memory").is_some();
        if max.is_some() && !is_limited(self.pod) && !containers(self.workload.template).all(is_limited) {
            self.note(Changed, "has no memory limit, because one of its containers has none");
            max = None;
        }
        let reserved = self.total(request, "memory").unwrap_or(DEFAULT_MEMORY).max(MIN_MEMORY);
        if self.is_vm() {
            self.note(Changed, "its VM has a fixed amount of memory, all of which is reserved");
            return rest.set("memory", bytes_literal(max.unwrap_or(DEFAULT_VM_MEMORY).max(reserved)));
        }
        rest.set("memory", bytes_literal(reserved));
        match max {
            Some(max) if max > reserved => rest.set("memory_limit", bytes_literal(max)),
            Some(_) => {}
            None => rest.set("memory_limit", "\"unlimited\""),
        }
    }
}
