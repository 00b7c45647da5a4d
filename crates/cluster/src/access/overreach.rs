use std::collections::BTreeSet;

use icefield_api::{ErrorBody, ErrorCode};
use icefield_spec::{Name, Rules, Run, ServiceName, Spec, Unit};

use crate::State;

/// Refuses a spec that affects services which a deployer of `namespaces` may not change. `namespaces` is empty for an
/// author who may change all of them.
///
/// # Errors
/// The answer to send, which says what the spec affects.
pub fn check_overreach(state: &State, spec: &Spec, namespaces: &BTreeSet<Name>) -> Result<(), ErrorBody> {
    if namespaces.is_empty() {
        return Ok(());
    }
    let details = overreach(state, spec, namespaces);
    if details.is_empty() {
        return Ok(());
    }
    let message = "this reaches beyond your namespaces; a deployer of all namespaces can apply it".to_owned();
    Err(ErrorBody { code: ErrorCode::Forbidden, message, details })
}

/// Lists what a deployer of `namespaces` declares in their own services and jobs though it would affect others: far too
/// many replicas, NixOS modules, and rules that keep away services of other namespaces. One line each, empty if there
/// is nothing.
///
/// The spec in force was checked when it was applied, so the parts that it already has are allowed.
fn overreach(state: &State, after: &Spec, namespaces: &BTreeSet<Name>) -> Vec<String> {
    let before = state.spec.as_deref();
    // Changes outside the author's own namespaces are found by `outside`.
    let is_own = |namespace: &Option<Name>| namespace.as_ref().is_some_and(|own| namespaces.contains(own));
    let services = after.services.iter().filter(|(_, service)| is_own(&service.namespace)).map(|(name, service)| {
        let before = before.and_then(|before| before.services.get(name));
        ("service", name, (&service.rules, &service.unit), before.map(|before| (&before.rules, &before.unit)))
    });
    let jobs = after.jobs.iter().filter(|(_, job)| is_own(&job.namespace)).map(|(name, job)| {
        let before = before.and_then(|before| before.jobs.get(name));
        ("job", name, (&job.rules, &job.unit), before.map(|before| (&before.rules, &before.unit)))
    });
    let mut found: Vec<String> = namespaces.iter().filter_map(|own| too_many_replicas(before, after, own)).collect();
    for (kind, name, (rules, unit), before) in services.chain(jobs) {
        if is_new_for_systemd(unit, before.map(|(_, unit)| unit)) {
            found.push(format!("{kind} {name} has NixOS modules (nixos), and systemd does as root what those say"));
        }
        let before = before.map(|(rules, _)| rules);
        let kept_away = newly_kept_away(rules, before).map(|other| (other, "keep away", "keep_from"));
        let attracted = newly_attracted(rules, before).map(|other| (other, "attract", "talks_to"));
        for (other, effect, rule) in kept_away.chain(attracted) {
            let Some(service) = after.services.get(other) else { continue };
            let whose = match &service.namespace {
                own if is_own(own) => continue,
                Some(namespace) => format!("of namespace {namespace}"),
                None => "which is of no namespace".into(),
            };
            // Both rules work in both directions, so they also decide where the other service is placed.
            found.push(format!("{kind} {name} would {effect} service {other}, {whose}, wherever it is ({rule})"));
        }
    }
    found
}

/// Returns a complaint if `namespace` would have far more replicas than can ever be placed: looking for room for them
/// keeps the leader busy.
fn too_many_replicas(before: Option<&Spec>, after: &Spec, namespace: &Name) -> Option<String> {
    /// The maximum number of replicas in a namespace without a replica quota.
    const MAX_REPLICAS: u64 = 10_000;
    /// The maximum number of replicas beyond a quota; they wait for room.
    const MAX_BEYOND_QUOTA: u64 = 100;
    let count = |spec: &Spec| -> u64 {
        let own = spec.services.values().filter(|service| service.namespace.as_ref() == Some(namespace));
        own.map(|service| u64::from(service.most_replicas())).sum()
    };
    let quota = after.namespaces.get(namespace).and_then(|quota| quota.replicas);
    let wanted = count(after);
    let most = quota.map_or(MAX_REPLICAS, |quota| u64::from(quota) + MAX_BEYOND_QUOTA);
    let are_too_many = wanted > most && wanted > before.map_or(0, count);
    are_too_many
        .then(|| format!("namespace {namespace} would have {wanted} replicas, and at most {most} may be declared"))
}

/// True if `unit` has NixOS modules and differs from `before` in more than the fields that the cluster itself writes:
/// the versions of secrets and the used ports.
fn is_new_for_systemd(unit: &Unit, before: Option<&Unit>) -> bool {
    let is_same = |before: &Unit| {
        let Unit { secrets, used_ports, .. } = unit.clone();
        Unit { secrets, used_ports, ..before.clone() } == *unit
    };
    matches!(unit.run, Run::Nixos { .. }) && !before.is_some_and(is_same)
}

/// Returns the services that `rules` keep away (`keep_from`) and that the same rules did not keep away before.
fn newly_kept_away<'a>(rules: &'a Rules, before: Option<&'a Rules>) -> impl Iterator<Item = &'a ServiceName> {
    let known = move |company| before.is_some_and(|before| before.keep_from.contains(company));
    rules.keep_from.iter().filter(move |company| !known(company)).map(|company| &company.service)
}

/// Returns the services with which `rules` declare more traffic (`talks_to`) than the same rules did before.
fn newly_attracted<'a>(rules: &'a Rules, before: Option<&'a Rules>) -> impl Iterator<Item = &'a ServiceName> {
    let known = move |other: &ServiceName| before.and_then(|before| before.talks_to.get(other));
    rules.talks_to.iter().filter(move |(other, traffic)| Some(*traffic) > known(other)).map(|(other, _)| other)
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Affinity, Quota, SecretVersion};

    use super::*;
    use crate::state::sample::{Sample, name, service, spec};

    /// Returns a spec with "shop/web", "shop/api", "bank/vault" and "log". "shop/web" has these `keep_from` rules.
    fn declared(keep_from: &[&str]) -> Spec {
        let mut spec = spec(&["n1"], &[("log", "a", 1)]);
        for (text, namespace) in [("shop/web", "shop"), ("shop/api", "shop"), ("bank/vault", "bank")] {
            spec.namespaces.entry(name(namespace)).or_default();
            let mut service = service("a", 1);
            service.namespace = Some(name(namespace));
            spec.services.insert(name(text), service);
        }
        let company = |text: &&str| Affinity { service: name(text), label: Affinity::same_node() };
        spec.services.get_mut("shop/web").unwrap().rules.keep_from = keep_from.iter().map(company).collect();
        spec
    }

    #[test]
    fn a_service_keeps_away_those_of_its_authors_namespaces_alone() {
        let shop = BTreeSet::from([name("shop")]);
        let sample = Sample::with(&["n1"], &declared(&["log"]));
        let found = |keep_from: &[&str]| overreach(&sample.state, &declared(keep_from), &shop);
        assert_eq!(found(&["shop/api", "shop/web"]), [""; 0]);
        assert_eq!(found(&["log"]), [""; 0], "an operator has let it");
        assert_eq!(
            found(&["log", "bank/vault"]),
            ["service shop/web would keep away service bank/vault, of namespace bank, wherever it is (keep_from)"]
        );
        let both = BTreeSet::from([name("shop"), name("bank")]);
        assert_eq!(overreach(&sample.state, &declared(&["bank/vault"]), &both), [""; 0]);
    }

    #[test]
    fn a_service_attracts_those_of_its_authors_namespaces_alone() {
        let sample = Sample::with(&["n1"], &declared(&[]));
        let mut spec = declared(&[]);
        let traffic = ["shop/api", "bank/vault"].map(|other| (other.parse().unwrap(), icefield_spec::Bytes::new(1)));
        spec.services.get_mut("shop/web").unwrap().rules.talks_to = traffic.into();
        assert_eq!(
            overreach(&sample.state, &spec, &BTreeSet::from([name("shop")])),
            ["service shop/web would attract service bank/vault, of namespace bank, wherever it is (talks_to)"]
        );
    }

    #[test]
    fn only_operators_declare_what_systemd_does_as_root() {
        let shop = BTreeSet::from([name("shop")]);
        let mut with_modules = declared(&[]);
        let unit = &mut with_modules.services.get_mut("shop/web").unwrap().unit;
        unit.run = serde_json::from_value(serde_json::json!({ "kind": "nixos", "modules": [] })).unwrap();
        let found = |before: &Spec, after: &Spec| overreach(&Sample::with(&["n1"], before).state, after, &shop);
        assert_eq!(
            found(&declared(&[]), &with_modules),
            ["service shop/web has NixOS modules (nixos), and systemd does as root what those say"]
        );
        let mut next = with_modules.clone();
        next.services.get_mut("shop/web").unwrap().replicas = 2;
        next.services.get_mut("shop/web").unwrap().unit.secrets.insert(name("key"), SecretVersion::new(7));
        assert_eq!(found(&with_modules, &next), [""; 0], "an operator has let it");
        next.services.get_mut("shop/web").unwrap().unit.env.insert("LD_PRELOAD".into(), "/tmp/x.so".into());
        assert_eq!(found(&with_modules, &next).len(), 1);
    }

    #[test]
    fn a_namespace_has_few_replicas_beyond_its_quota() {
        let declared = |replicas| {
            let mut spec = spec(&["n1"], &[("shop/web", "a", replicas)]);
            spec.services.get_mut("shop/web").unwrap().namespace = Some(name("shop"));
            spec.namespaces.insert(name("shop"), Quota { replicas: Some(50), ..Quota::default() });
            spec
        };
        let shop = BTreeSet::from([name("shop")]);
        let found = |before, after| overreach(&Sample::with(&["n1"], &declared(before)).state, &declared(after), &shop);
        assert_eq!(found(2, 150), [""; 0]);
        let reported = "namespace shop would have 1000000 replicas, and at most 150 may be declared";
        assert_eq!(found(2, 1_000_000), [reported]);
        assert_eq!(found(2_000, 1_000), [""; 0], "fewer than before are let through");
    }
}
