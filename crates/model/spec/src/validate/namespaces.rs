use std::collections::BTreeMap;

use super::Check;
use super::totals::volumes;
use crate::{Amount, Isolation, Name, Quota, Service};

impl Check<'_> {
    pub(super) fn namespace(&mut self, name: &Name, quota: &Quota) {
        let (path, mut of_nodes) = (format!("namespaces.{name}.resources"), quota.resources.clone());
        // A quota of disk space limits the sizes of volumes, also if no node declares its disk.
        if matches!(of_nodes.get("disk"), Some(Amount::Bytes(_))) && !self.declared.resources.contains_key("disk") {
            of_nodes.remove("disk");
        }
        self.check_resource_requests(&path, &of_nodes);
        if !Service::PRIORITY_RANGE.contains(&quota.max_priority) {
            let (min, max) = Service::PRIORITY_RANGE.into_inner();
            let message = format!("max_priority {} is out of range: must be from {min} to {max}", quota.max_priority);
            self.report(format!("namespaces.{name}.max_priority"), message);
        }
        for grant in quota.node_grants().filter(|_| quota.isolation == Isolation::Vm) {
            let message = format!("{grant} trusts a team with the nodes, and isolation = \"vm\" is for untrusted code");
            self.report(format!("namespaces.{name}.{grant}"), message).help = Some("remove one of them".into());
        }
    }

    /// Checks that the service's namespace is declared, and that its quota has capacity for at least one replica.
    pub(super) fn service_namespace(&mut self, path: &str, namespace: &Name, service: &Service) {
        let at = format!("{path}.namespace");
        let Some(quota) = self.spec.namespaces.get(namespace) else {
            let known = self.spec.namespaces.keys().map(Name::as_str);
            let help = self
                .suggestion(namespace.as_str(), known)
                .unwrap_or_else(|| format!("declare it: namespace({:?})", namespace.as_str()));
            self.report(at, format!("namespace {:?} not found", namespace.as_str())).help = Some(help);
            return;
        };
        if service.replicas == 0 && !service.daemon {
            return;
        }
        for (all, needed) in insufficient_quota(quota, service) {
            let message =
                format!("namespace {:?} has a quota of {all}, but one replica needs {needed}", namespace.as_str());
            self.report(&at, message).help = Some("raise the namespace's quota, or lower the service's request".into());
        }
        if quota.replicas == Some(0) {
            self.report(&at, format!("namespace {:?} has a quota of 0 replicas", namespace.as_str()));
        }
    }
}

/// Returns the quota's limits that a single replica exceeds, each with the amount that the replica needs.
fn insufficient_quota(quota: &Quota, service: &Service) -> Vec<(String, String)> {
    let unit = &service.unit;
    let mut found = Vec::new();
    if let Some(all) = quota.cpu.filter(|all| unit.cpu > *all) {
        found.push((format!("{all} of cpu"), unit.cpu.to_string()));
    }
    if let Some(all) = quota.memory.filter(|all| unit.memory > *all) {
        found.push((format!("{all} of memory"), unit.memory.to_string()));
    }
    let needs = resource_requests(service);
    for (resource, all) in &quota.resources {
        if let Some(needed) = needs.get(resource.as_str()).filter(|needed| **needed > u128::from(all.get())) {
            let needed = u64::try_from(*needed).unwrap_or(u64::MAX);
            found.push((format!("{all} of {resource}"), all.with_value(needed).to_string()));
        }
    }
    found
}

/// Returns a replica's needs of extended resources. Its volumes count as `disk`.
fn resource_requests(service: &Service) -> BTreeMap<&str, u128> {
    let unit = &service.unit;
    let mut needs: BTreeMap<&str, u128> =
        unit.resources.iter().map(|(resource, amount)| (resource.as_str(), u128::from(amount.get()))).collect();
    *needs.entry("disk").or_default() += volumes(unit);
    needs
}
