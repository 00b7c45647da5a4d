use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{ChangeAction, ChangedObject, PlannedChange};
use icefield_spec::{ServiceRoute, Spec, StackName};
use serde::Serialize;

use super::created;
use super::field_diff::fields;

/// Returns the objects that differ between two specs, in file order: the cluster, bases, nodes, pools, namespaces, the policy, services,
/// jobs, log sinks.
pub(super) fn changes(before: Option<&Spec>, after: &Spec) -> Vec<PlannedChange> {
    // `apply` sends nothing if there are no changes. So a new field of `Spec` must not compile until it is compared below.
    let Spec {
        schema: _,
        cluster: _,
        lease: _,
        backup: _,
        bases: _,
        nodes: _,
        pools: _,
        namespaces: _,
        policy: _,
        services: _,
        jobs: _,
        log_sinks: _,
        push: _,
        telemetry: _,
        network: _,
        mesh: _,
        declared_by: _,
        stack_objectives: _,
        ingress: _,
    } = after;
    let empty = Spec::empty(after.cluster.clone());
    let mut changes = Vec::new();
    match before {
        None => {
            changes.push(change(ChangedObject::Cluster, &after.cluster, ChangeAction::Create, "new cluster".into()))
        }
        Some(before) if before.cluster != after.cluster => {
            let reason = format!("name {} → {}", before.cluster, after.cluster);
            changes.push(change(ChangedObject::Cluster, &after.cluster, ChangeAction::Update, reason));
        }
        Some(_) => {}
    }
    let before = before.unwrap_or(&empty);
    if before.lease != after.lease {
        let lease = |spec: &Spec| BTreeMap::from([("lease", spec.lease.unwrap_or(Spec::MIN_LEASE))]);
        changes.push(update(ChangedObject::Cluster, &after.cluster, &lease(before), &lease(after)));
    }
    if before.backup != after.backup {
        let backup = |spec: &Spec| BTreeMap::from_iter(spec.backup.clone().map(|policy| ("backup", policy)));
        changes.push(update(ChangedObject::Cluster, &after.cluster, &backup(before), &backup(after)));
    }
    compare(&mut changes, ChangedObject::Base, &before.bases, &after.bases, |_| "new base".into());
    compare(&mut changes, ChangedObject::Node, &before.nodes, &after.nodes, created::node);
    compare(&mut changes, ChangedObject::Pool, &before.pools, &after.pools, created::pool);
    compare(&mut changes, ChangedObject::Namespace, &before.namespaces, &after.namespaces, created::quota);
    if before.policy != after.policy {
        changes.push(update(ChangedObject::Policy, &after.cluster, &before.policy, &after.policy));
    }
    if before.network != after.network {
        changes.push(update(
            ChangedObject::Network,
            &after.cluster,
            &before.network.unwrap_or_default(),
            &after.network.unwrap_or_default(),
        ));
    }
    if before.telemetry() != after.telemetry() {
        changes.push(update(ChangedObject::Telemetry, &after.cluster, &before.telemetry(), &after.telemetry()));
    }
    if let (Some(old), Some(new)) = (&before.mesh, &after.mesh)
        && old != new
    {
        changes.push(update(ChangedObject::Mesh, &after.cluster, old, new));
    }
    if before.push_policy() != after.push_policy() {
        changes.push(update(ChangedObject::Push, &after.cluster, &before.push_policy(), &after.push_policy()));
    }
    let known = before.workloads();
    for name in after.workloads().into_iter().filter(|name| known.contains(name)) {
        let old = before.declared_by.get(name);
        let new = after.declared_by.get(name);
        if old != new {
            let reason = format!("from {} to {}", StackName::describe(old), StackName::describe(new));
            changes.push(change(ChangedObject::Owner, name, ChangeAction::Update, reason));
        }
    }
    compare(&mut changes, ChangedObject::Service, &before.services, &after.services, created::service);
    compare(&mut changes, ChangedObject::Job, &before.jobs, &after.jobs, created::job);
    compare(&mut changes, ChangedObject::LogSink, &before.log_sinks, &after.log_sinks, created::log_sink);
    compare(&mut changes, ChangedObject::Slos, &before.stack_objectives, &after.stack_objectives, |_| {
        "set by the fleet".into()
    });
    compare_routes(&mut changes, before, after);
    changes
}

/// Adds the routes that the shared gateway starts or stops to serve. No declaration shows implicit routes, or the effect of a grant.
fn compare_routes(changes: &mut Vec<PlannedChange>, before: &Spec, after: &Spec) {
    let [old, new]: [BTreeSet<&ServiceRoute>; 2] =
        [before, after].map(|spec| spec.ingress.routes.iter().filter(|route| route.rejection.is_none()).collect());
    for (action, routes) in [(ChangeAction::Delete, old.difference(&new)), (ChangeAction::Create, new.difference(&old))]
    {
        for ServiceRoute { service, host, path, .. } in routes {
            changes.push(change(ChangedObject::Route, &format!("{host}{path}"), action, format!("of {service}")));
        }
    }
}

pub(super) fn change(
    kind: ChangedObject,
    name: &dyn std::fmt::Display,
    action: ChangeAction,
    reason: String,
) -> PlannedChange {
    PlannedChange { kind, name: name.to_string(), action, reason, fields: Vec::new() }
}

fn update(
    kind: ChangedObject,
    name: &dyn std::fmt::Display,
    old: &impl Serialize,
    new: &impl Serialize,
) -> PlannedChange {
    let fields = fields(old, new);
    let reason = fields.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    PlannedChange { fields, ..change(kind, name, ChangeAction::Update, reason) }
}

fn compare<K: Ord + std::fmt::Display, T: PartialEq + Serialize>(
    changes: &mut Vec<PlannedChange>,
    kind: ChangedObject,
    before: &BTreeMap<K, T>,
    after: &BTreeMap<K, T>,
    created: impl Fn(&T) -> String,
) {
    for (name, new) in after {
        match before.get(name) {
            None => changes.push(change(kind, name, ChangeAction::Create, created(new))),
            Some(old) if old != new => changes.push(update(kind, name, old, new)),
            Some(_) => {}
        }
    }
    let gone = before.keys().filter(|name| !after.contains_key(*name));
    changes.extend(gone.map(|name| change(kind, name, ChangeAction::Delete, "no longer declared".into())));
}
