use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Name, Spec};

/// Lists the differences between two specs that are not services or jobs in one of `namespaces`: one line each, empty
/// if there are none.
pub fn changes_outside(before: Option<&Spec>, after: &Spec, namespaces: &BTreeSet<Name>) -> Vec<String> {
    let none = Spec::empty(after.cluster.clone());
    let before = before.unwrap_or(&none);
    // The pattern has no `..`, so that a new field of `Spec` does not compile until it is compared here too.
    let Spec {
        schema: _,
        cluster,
        lease,
        backup,
        bases,
        nodes,
        pools,
        namespaces: quotas,
        policy,
        services,
        jobs,
        log_sinks,
        push,
        telemetry,
        network,
        mesh,
        declared_by,
        stack_objectives,
        // It is derived from the other fields.
        ingress: _,
    } = after;
    // Alone, so that the result does not confirm a guess of another team's spec.
    let taken = differing(&before.declared_by, declared_by);
    let taken = taken.filter(|name| !name.namespace().is_some_and(|own| namespaces.contains(own)));
    let mut found: Vec<String> = taken.map(|name| format!("the owner of {name}")).collect();
    if !found.is_empty() {
        return found;
    }
    if before.cluster != *cluster {
        found.push(format!("the cluster's name {cluster}"));
    }
    if before.lease != *lease {
        found.push("the cluster's lease".into());
    }
    if before.backup != *backup {
        found.push("the cluster's backups".into());
    }
    if before.policy != *policy {
        found.push("the policy".into());
    }
    if before.network != *network {
        found.push("the cluster network".into());
    }
    if before.telemetry != *telemetry {
        found.push("the telemetry".into());
    }
    if before.mesh != *mesh {
        found.push("the mesh".into());
    }
    if before.stack_objectives != *stack_objectives {
        found.push("the fleet's SLOs".into());
    }
    if before.push != *push {
        found.push("the push rules".into());
    }
    found.extend(differing(&before.bases, bases).map(|name| format!("base {name}")));
    found.extend(differing(&before.nodes, nodes).map(|name| format!("node {name}")));
    found.extend(differing(&before.pools, pools).map(|name| format!("pool {name}")));
    // The cluster itself adds and removes the namespaces that teams use.
    let is_declared = |name: &&Name| {
        [&before.namespaces, quotas].iter().any(|all| all.get(*name).is_some_and(|quota| quota.team.is_none()))
    };
    found.extend(
        differing(&before.namespaces, quotas).filter(is_declared).map(|name| format!("the quota of namespace {name}")),
    );
    for name in differing(&before.services, services) {
        let versions = [&before.services, services].into_iter().filter_map(|services| services.get(name));
        for service in versions {
            match &service.namespace {
                Some(namespace) if namespaces.contains(namespace) => continue,
                Some(_) => found.push(format!("service {name}")),
                None => found.push(format!("service {name}, which has no namespace")),
            }
            break;
        }
    }
    for name in differing(&before.jobs, jobs) {
        let versions = [&before.jobs, jobs].into_iter().filter_map(|jobs| jobs.get(name));
        for job in versions {
            match &job.namespace {
                Some(namespace) if namespaces.contains(namespace) => continue,
                Some(_) => found.push(format!("job {name}")),
                None => found.push(format!("job {name}, which has no namespace")),
            }
            break;
        }
    }
    for name in differing(&before.log_sinks, log_sinks) {
        if !name.namespace().is_some_and(|own| namespaces.contains(own)) {
            found.push(format!("log sink {name}"));
        }
    }
    found
}

/// Returns the names that only one of the maps has, or whose values differ.
fn differing<'a, K: Ord, T: PartialEq>(
    before: &'a BTreeMap<K, T>,
    after: &'a BTreeMap<K, T>,
) -> impl Iterator<Item = &'a K> {
    let names: BTreeSet<&K> = before.keys().chain(after.keys()).collect();
    names.into_iter().filter(|name| before.get(*name) != after.get(*name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::{name, service, spec};

    fn of(namespaces: &[(&str, &str, &str)]) -> Spec {
        let mut spec = spec(&["n1"], &[]);
        for (text, version, namespace) in namespaces {
            let mut service = service(version, 1);
            service.namespace = (!namespace.is_empty()).then(|| name(namespace));
            spec.services.insert(name(text), service);
        }
        spec.qualify_names().unwrap();
        spec
    }

    #[test]
    fn only_services_of_ones_own_namespaces_are_inside() {
        let mine: BTreeSet<Name> = [name("shop")].into();
        let before = of(&[("web", "a", "shop"), ("api", "a", "bank"), ("db", "a", "")]);
        let outside = |after: &Spec| super::changes_outside(Some(&before), after, &mine);
        let after = of(&[("web", "b", "shop"), ("new", "a", "shop"), ("api", "a", "bank"), ("db", "a", "")]);
        assert_eq!(outside(&after), [""; 0]);
        let after = of(&[("api", "b", "bank")]);
        assert_eq!(outside(&after), ["service bank/api", "service db, which has no namespace"]);
        // Moving a service out of one's own namespaces or into them does not get around the check.
        let after = of(&[("web", "a", "bank"), ("api", "a", "shop"), ("db", "a", "")]);
        assert_eq!(outside(&after), ["service bank/api", "service bank/web"]);
        let mut after = before.clone();
        after.nodes.clear();
        after.cluster = name("other");
        assert_eq!(outside(&after), ["the cluster's name other", "node n1"]);
        assert_eq!(super::changes_outside(None, &of(&[("web", "a", "shop")]), &mine), ["node n1"]);
    }
}
