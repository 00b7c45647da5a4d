use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{ErrorBody, ErrorCode, RolloutAction};
use icefield_spec::{
    Bytes, Isolation, Millis, Name, Quota, Rules, Run, Service, ServiceName, Spec, Unit, Volume, VolumeSource,
};

use super::budget::exceeded_budgets;
use crate::State;

const MAX_SHUTDOWN: Millis = Millis::new(360_000);

/// Rejects a spec that affects services which a deployer of `namespaces` may not change. `namespaces` is empty for an
/// author who may change all of them.
///
/// # Errors
/// The response to send, which says what the spec affects.
pub fn check_admission(state: &State, spec: &Spec, namespaces: &BTreeSet<Name>) -> Result<(), ErrorBody> {
    if namespaces.is_empty() {
        // An operator may deploy a repository whose files it has not written.
        let details = outside_vms(state.spec.as_deref(), spec);
        let message = "the spec breaks the isolation of a namespace".to_owned();
        return if details.is_empty() {
            Ok(())
        } else {
            Err(ErrorBody { code: ErrorCode::InvalidSpec, message, details })
        };
    }
    let details = violations(state, spec, &state.with_environments(namespaces.clone(), None));
    if details.is_empty() {
        return Ok(());
    }
    let message =
        "permission denied: the spec exceeds what your namespaces allow; a cluster-wide deployer can apply it"
            .to_owned();
    Err(ErrorBody { code: ErrorCode::Forbidden, message, details })
}

/// Denies a deployer of `namespaces` a session in a service or job that reaches into its node, unless the deployer could have declared it.
///
/// # Errors
/// The response to send.
pub fn check_session(state: &State, name: &ServiceName, namespaces: &BTreeSet<Name>) -> Result<(), ErrorBody> {
    if namespaces.is_empty() {
        return Ok(());
    }
    let quota = state.spec.as_deref().map(|spec| quota_of(spec, name)).unwrap_or_default();
    // The agent may still run the revision before the placed one.
    let of_service = state.services.get(name).into_iter().flat_map(|record| record.units.values());
    let of_job = state.jobs.get(name).into_iter().flat_map(|record| record.units.values());
    match of_service.chain(of_job).flat_map(|planned| missing_host_grants(&quota, &planned.unit)).next() {
        Some(what) => {
            Err(ErrorBody::new(ErrorCode::Forbidden, format!("cannot open a session: a revision of {name} {what}")))
        }
        None => Ok(()),
    }
}

/// Denies a deployer of `namespaces` a rollback to a revision that needs a grant which the namespace no longer has.
///
/// # Errors
/// The response to send.
pub fn check_rollback(
    state: &State,
    service: &ServiceName,
    action: RolloutAction,
    namespaces: &BTreeSet<Name>,
) -> Result<(), ErrorBody> {
    let namespace = service.namespace().filter(|own| namespaces.contains(state.team_of(own)));
    let spec = state.spec.as_deref().filter(|spec| namespace.is_some_and(|own| spec.namespaces.contains_key(own)));
    let Some((spec, record)) = spec.zip(state.services.get(service)) else { return Ok(()) };
    let target = match action {
        RolloutAction::Undo => record.undo_target(),
        RolloutAction::UndoTo(revision) => Some(revision),
        _ => None,
    };
    let Some(planned) = target.and_then(|revision| record.units.get(&revision)) else { return Ok(()) };
    match missing_grants(spec, service, &Rules::default(), &planned.unit).first() {
        Some(what) => Err(ErrorBody::new(ErrorCode::Forbidden, format!("that revision of {service} {what}"))),
        None => Ok(()),
    }
}

/// Lists the admission violations in a deployer's own services and jobs, one per line: excessive replica counts, privileges without a
/// grant, and affinity rules that target other namespaces.
///
/// The applied spec was checked when it was applied, so the parts that it already has are allowed.
fn violations(state: &State, after: &Spec, namespaces: &BTreeSet<Name>) -> Vec<String> {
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
    found.extend(exceeded_budgets(before, after, namespaces));
    found.extend(exceeded_pool_quotas(before, after));
    found.extend(namespaces.iter().filter_map(|team| state.exceeded_disk_quota(team, after)));
    for (name, service) in &after.services {
        let had_queries = || before.and_then(|before| before.services.get(name)).is_some_and(Service::has_queries);
        if is_own(&service.namespace) && service.has_queries() && !after.may_query(name) && !had_queries() {
            found.push(format!("service {name} uses promql(), which needs namespace(prometheus = True)"));
        }
    }
    for (kind, name, (rules, unit), before) in services.chain(jobs) {
        if !before.is_some_and(|before| before.0 == rules && is_same_unit(before.1, unit)) {
            found.extend(
                missing_grants(after, name, rules, unit).into_iter().map(|what| format!("{kind} {name} {what}")),
            );
        }
        let before = before.map(|(rules, _)| rules);
        let kept_away = new_anti_affinities(rules, before).map(|other| (other, "repel", "anti_affinity"));
        let attracted = new_affinities(rules, before).map(|other| (other, "attract", "talks_to"));
        for (other, effect, rule) in kept_away.chain(attracted) {
            let Some(service) = after.services.get(other) else { continue };
            let whose = match &service.namespace {
                own if is_own(own) => continue,
                Some(namespace) => format!("in namespace {namespace}"),
                None => "no namespace".into(),
            };
            // Both rules work in both directions, so they also decide where the other service is placed.
            found.push(format!("{kind} {name} would {effect} service {other} ({whose}) through its {rule} rule"));
        }
    }
    found
}

/// Lists the units that lack the VM which their namespace requires.
fn outside_vms(before: Option<&Spec>, after: &Spec) -> Vec<String> {
    let check = |(name, unit): (&ServiceName, &Unit)| {
        let namespace = name.namespace()?;
        let what = missing_vm(after.namespaces.get(namespace)?, unit)?;
        let was_isolated = before
            .and_then(|before| before.namespaces.get(namespace))
            .is_some_and(|quota| quota.isolation == Isolation::Vm);
        Some(match after.declared_by.get(name) {
            Some(stack) if !was_isolated => format!(
                "{name} of the stack {stack} is not a VM, and cannot become one with its data; export its volumes and remove the stack, or give \
                 the team a new namespace with isolation = \"vm\""
            ),
            _ => format!("{name} {what}"),
        })
    };
    after.units().filter_map(check).collect()
}

fn missing_vm(quota: &Quota, unit: &Unit) -> Option<&'static str> {
    (quota.isolation == Isolation::Vm && unit.run.vm().is_none())
        .then_some("is not a VM, but its namespace has isolation = \"vm\"; deploy it as a container() or a microvm()")
}

/// Returns a violation if `namespace` would have far more replicas than can ever be placed: trying to schedule them keeps the leader busy.
fn too_many_replicas(before: Option<&Spec>, after: &Spec, namespace: &Name) -> Option<String> {
    /// The maximum number of replicas in a namespace without a replica quota.
    const MAX_REPLICAS: u64 = 10_000;
    /// The maximum number of replicas beyond a quota; they stay pending.
    const MAX_BEYOND_QUOTA: u64 = 100;
    let count = |spec: &Spec| -> u64 {
        let own = spec.services.values().filter(|service| service.namespace.as_ref() == Some(namespace));
        own.map(|service| u64::from(service.max_replicas())).sum()
    };
    let quota = after.namespaces.get(namespace).and_then(|quota| quota.replicas);
    let desired = count(after);
    let max = quota.map_or(MAX_REPLICAS, |quota| u64::from(quota) + MAX_BEYOND_QUOTA);
    let are_too_many = desired > max && desired > before.map_or(0, count);
    are_too_many.then(|| format!("namespace {namespace} would have {desired} replicas; the limit is {max}"))
}

/// Lists the teams whose images in the pool for virtual machines would grow beyond the quota.
fn exceeded_pool_quotas(before: Option<&Spec>, after: &Spec) -> Vec<String> {
    let Some(policy) = after.push.as_ref().filter(|policy| policy.vm_pool.is_some()) else { return Vec::new() };
    let quota = policy.vm_pool_quota;
    let before = before.map(pool_usage).unwrap_or_default();
    pool_usage(after)
        .into_iter()
        .filter(|(team, total)| *total > quota && before.get(team).is_none_or(|before| total > before))
        .map(|(team, total)| format!("team {team} would have {total} of Ceph images; push(vm_pool_quota) is {quota}"))
        .collect()
}

/// Returns the total size of each team's images in the pool for virtual machines, including those of its environments.
fn pool_usage(spec: &Spec) -> BTreeMap<&str, Bytes> {
    let mut totals = BTreeMap::<&str, Bytes>::new();
    for (name, unit) in spec.units() {
        let Some(namespace) = name.namespace() else { continue };
        let team = spec.team_of(namespace);
        for size in unit.volumes.values().filter_map(|volume| own_image_size(spec, name, &volume.source)) {
            let total = totals.entry(team).or_default();
            *total = Bytes::new(total.get().saturating_add(size.get()));
        }
    }
    totals
}

fn own_image_size(spec: &Spec, name: &ServiceName, source: &VolumeSource) -> Option<Bytes> {
    spec.push.as_ref()?.own_image_size(spec.team_of(name.namespace()?), source)
}

/// True if two units differ only in the fields that the cluster itself writes: the versions of secrets and the used ports.
fn is_same_unit(before: &Unit, unit: &Unit) -> bool {
    Unit { secrets: unit.secrets.clone(), used_ports: unit.used_ports.clone(), ..before.clone() } == *unit
}

fn quota_of(spec: &Spec, name: &ServiceName) -> Quota {
    name.namespace().and_then(|own| spec.namespaces.get(own)).cloned().unwrap_or_default()
}

/// Lists the ways in which the processes of `unit` would leave the sandbox without a grant.
fn missing_host_grants(quota: &Quota, unit: &Unit) -> Vec<String> {
    if let Some(what) = missing_vm(quota, unit) {
        return vec![what.to_owned()];
    }
    let mut missing = Vec::new();
    if let Some(privilege) = unit.privileges().first()
        && !quota.privileged
    {
        missing.push(format!("has the {privilege}, which needs namespace(privileged = True)"));
    }
    if !unit.run.is_sandboxed() && !quota.host_processes {
        let instead = match unit.run {
            Run::Nix { .. } => "write container(nix(…))",
            Run::Gateway {} => "declare routes for the shared gateway",
            _ => "run it with container()",
        };
        missing.push(format!("is a host process, which needs namespace(host_processes = True); or {instead}"));
    }
    if unit.run.containers().any(|container| container.host_network) && !quota.host_network {
        missing.push("uses the node's network, which needs namespace(host_network = True)".into());
    }
    missing
}

/// Lists the privileges that a service or job requests but its namespace has not been granted.
fn missing_grants(spec: &Spec, name: &ServiceName, rules: &Rules, unit: &Unit) -> Vec<String> {
    let quota = quota_of(spec, name);
    let mut missing = missing_host_grants(&quota, unit);
    // A terminating replica keeps its ports and memory, which the leader has already given to others.
    if unit.drain.get().saturating_add(unit.stop_grace.get()) > MAX_SHUTDOWN.get() && !quota.privileged {
        missing.push(format!(
            "has more than {MAX_SHUTDOWN} of drain and stop_grace, which needs namespace(privileged = True)"
        ));
    }
    // A quota counts requests.
    if unit.is_burstable() && quota.memory.is_some() && !quota.privileged {
        missing.push(
            "must have no memory_limit above its memory, because its namespace has a memory quota; remove memory_limit and set \
             memory to its peak use, or in a Compose file set mem_limit and an equal mem_reservation"
                .into(),
        );
    }
    // Any port may be that of a daemon or of another team's service, and is free while they restart.
    for port in unit.host_ports().values().filter_map(|port| port.number()) {
        if !quota.ports.contains(&port) {
            missing.push(format!(
                "uses the node's port {port}, which needs namespace(ports = [{port}]); for HTTP declare routes instead, or else use dynamic()"
            ));
        }
    }
    for taint in rules.tolerate.iter().filter(|taint| !quota.taints.contains(*taint)) {
        missing.push(format!("tolerates a taint, which needs namespace(taints = [{taint:?}])"));
    }
    for (key, Volume { source, size, .. }) in &unit.volumes {
        // The agent mounts it as root, with the node's credentials.
        if !source.is_host() && !quota.volumes.contains(source) && own_image_size(spec, name, source).is_none() {
            missing.push(format!("mounts {}, which needs the same entry in namespace(volumes = […])", source.device()));
        }
        if source.is_host() && size.is_none() && quota.resources.contains_key("disk") {
            missing.push(format!("must give its volume {key} a size, because its namespace has a disk quota"));
        }
    }
    missing
}

/// Returns the `anti_affinity` targets that `rules` add compared to `before`.
fn new_anti_affinities<'a>(rules: &'a Rules, before: Option<&'a Rules>) -> impl Iterator<Item = &'a ServiceName> {
    let known = move |company| before.is_some_and(|before| before.anti_affinity.contains(company));
    rules.anti_affinity.iter().filter(move |company| !known(company)).map(|company| &company.service)
}

/// Returns the services with which `rules` declare more traffic (`talks_to`) than the same rules did before.
fn new_affinities<'a>(rules: &'a Rules, before: Option<&'a Rules>) -> impl Iterator<Item = &'a ServiceName> {
    let known = move |other: &ServiceName| before.and_then(|before| before.talks_to.get(other));
    rules.talks_to.iter().filter(move |(other, traffic)| Some(*traffic) > known(other)).map(|(other, _)| other)
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Affinity, Container, Image, MemoryLimit, Port, Publish, SecretVersion};

    use super::*;
    use crate::state::sample::{Sample, name, service, spec};

    /// The sample's services are host processes.
    fn trusted() -> Quota {
        Quota { host_processes: true, ..Quota::default() }
    }

    /// Returns a spec with "shop/web", "shop/api", "bank/vault" and "log". "shop/web" has these `anti_affinity` rules.
    fn declared(anti_affinity: &[&str]) -> Spec {
        let mut spec = spec(&["n1"], &[("log", "a", 1)]);
        for (text, namespace) in [("shop/web", "shop"), ("shop/api", "shop"), ("bank/vault", "bank")] {
            spec.namespaces.insert(name(namespace), trusted());
            let mut service = service("a", 1);
            service.namespace = Some(name(namespace));
            spec.services.insert(name(text), service);
        }
        let company = |text: &&str| Affinity { service: name(text), label: Affinity::same_node() };
        spec.services.get_mut("shop/web").unwrap().rules.anti_affinity = anti_affinity.iter().map(company).collect();
        spec
    }

    #[test]
    fn each_way_out_of_the_sandbox_needs_its_own_grant() {
        let boxed = Container::new(Image::Registry("a".into()));
        let publishing =
            |port| Container { publish: [(name("p"), Publish { port, loopback: true })].into(), ..boxed.clone() };
        let unit = |container| {
            let ports = [(name("p"), Port::Dynamic)].into();
            Unit { run: Run::Container(Box::new(container)), ports, ..crate::state::sample::unit("1") }
        };
        let found = |quota: &Quota, unit: &Unit| {
            let mut spec = declared(&[]);
            spec.namespaces.insert(name("shop"), quota.clone());
            missing_grants(&spec, &name("shop/web"), &Rules::default(), unit)
        };
        assert_eq!(found(&Quota::default(), &unit(publishing(None))), [""; 0]);
        let cases = [
            ("host_processes = True", trusted(), crate::state::sample::unit("1")),
            (
                "host_network = True",
                Quota { host_network: true, ..Quota::default() },
                unit(Container { host_network: true, ..boxed.clone() }),
            ),
            ("ports = [7722]", Quota { ports: [7722].into(), ..Quota::default() }, unit(publishing(Some(7722)))),
        ];
        for (needed, _, unit) in &cases {
            for (granted, quota, _) in &cases {
                let missing = found(quota, unit);
                assert_eq!(missing.len(), usize::from(granted != needed), "{granted}: {missing:?}");
                assert!(missing.iter().all(|reason| reason.contains(needed)), "{missing:?}");
            }
        }
    }

    #[test]
    fn nobody_adds_anything_but_vms_to_an_untrusted_namespace() {
        let mut spec = declared(&[]);
        let state = Sample::with(&["n1"], &spec).state;
        spec.namespaces.insert(name("shop"), Quota { isolation: Isolation::Vm, ..Quota::default() });
        let refusal = check_admission(&state, &spec, &BTreeSet::new()).unwrap_err();
        assert_eq!(refusal.details.len(), 2, "its host processes would keep running: {refusal:?}");
        spec.services.remove("shop/api");
        for author in [BTreeSet::new(), [name("shop")].into()] {
            let mut check = |run| {
                spec.services.get_mut("shop/web").unwrap().unit.run = run;
                check_admission(&state, &spec, &author).map_err(|refusal| refusal.details.join("\n"))
            };
            let container = Container::new(Image::Registry("a".into()));
            check(Run::Container(Container { vm: Some(Default::default()), ..container.clone() }.into())).unwrap();
            for run in [Run::Container(container.into()), Run::Exec { command: vec!["other".into()] }] {
                assert!(check(run).unwrap_err().contains("shop/web is not a VM"));
            }
        }
    }

    #[test]
    fn a_session_does_not_enter_a_host_process_of_an_operator() {
        let mut spec = declared(&[]);
        spec.namespaces.insert(name("shop"), Quota::default());
        let state = Sample::with(&["n1"], &spec).state;
        let refusal = check_session(&state, &name("shop/web"), &[name("shop")].into()).unwrap_err();
        assert!(refusal.message.contains("host_processes"), "{refusal:?}");
        check_session(&state, &name("shop/web"), &BTreeSet::new()).unwrap();
        check_session(&state, &name("bank/vault"), &[name("bank")].into()).unwrap();
    }

    #[test]
    fn a_memory_limit_does_not_escape_a_quota() {
        let mut unit = crate::state::sample::unit("1");
        let quota = Quota { memory: Some(Bytes::new(1 << 40)), ..trusted() };
        let mut spec = declared(&[]);
        spec.namespaces.insert(name("shop"), quota);
        let above = MemoryLimit::AtMost(Bytes::new(unit.memory.get() + 1));
        for (limit, violations) in [(MemoryLimit::AtMost(unit.memory), 0), (above, 1), (MemoryLimit::Unlimited, 1)] {
            unit.memory_limit = Some(limit);
            assert_eq!(missing_grants(&spec, &name("shop/web"), &Rules::default(), &unit).len(), violations, "{limit}");
            assert!(missing_grants(&spec, &name("bank/vault"), &Rules::default(), &unit).is_empty());
        }
    }

    #[test]
    fn anti_affinity_is_limited_to_the_authors_namespaces() {
        let shop = BTreeSet::from([name("shop")]);
        let sample = Sample::with(&["n1"], &declared(&["log"]));
        let found = |anti_affinity: &[&str]| violations(&sample.state, &declared(anti_affinity), &shop);
        assert_eq!(found(&["shop/api", "shop/web"]), [""; 0]);
        assert_eq!(found(&["log"]), [""; 0], "an operator has let it");
        assert_eq!(
            found(&["log", "bank/vault"]),
            ["service shop/web would repel service bank/vault (in namespace bank) through its anti_affinity rule"]
        );
        let both = BTreeSet::from([name("shop"), name("bank")]);
        assert_eq!(violations(&sample.state, &declared(&["bank/vault"]), &both), [""; 0]);
    }

    #[test]
    fn affinity_is_limited_to_the_authors_namespaces() {
        let sample = Sample::with(&["n1"], &declared(&[]));
        let mut spec = declared(&[]);
        let traffic = ["shop/api", "bank/vault"].map(|other| (other.parse().unwrap(), Bytes::new(1)));
        spec.services.get_mut("shop/web").unwrap().rules.talks_to = traffic.into();
        assert_eq!(
            violations(&sample.state, &spec, &BTreeSet::from([name("shop")])),
            ["service shop/web would attract service bank/vault (in namespace bank) through its talks_to rule"]
        );
    }

    #[test]
    fn only_operators_declare_what_runs_as_root() {
        let shop = BTreeSet::from([name("shop")]);
        let mut as_root = declared(&[]);
        let unit = &mut as_root.services.get_mut("shop/web").unwrap().unit;
        unit.user = serde_json::from_value("root".into()).unwrap();
        let found = |before: &Spec, after: &Spec| violations(&Sample::with(&["n1"], before).state, after, &shop);
        assert_eq!(
            found(&declared(&[]), &as_root),
            ["service shop/web has the user root, which needs namespace(privileged = True)"]
        );
        let mut next = as_root.clone();
        next.services.get_mut("shop/web").unwrap().replicas = 2;
        next.services.get_mut("shop/web").unwrap().unit.secrets.insert(name("key"), SecretVersion::new(7));
        assert_eq!(found(&as_root, &next), [""; 0], "an operator has let it");
        next.services.get_mut("shop/web").unwrap().unit.env.insert("LD_PRELOAD".into(), "/tmp/x.so".into());
        assert_eq!(found(&as_root, &next).len(), 1);
    }

    #[test]
    fn a_namespace_has_few_replicas_beyond_its_quota() {
        let declared = |replicas| {
            let mut spec = spec(&["n1"], &[("shop/web", "a", replicas)]);
            spec.services.get_mut("shop/web").unwrap().namespace = Some(name("shop"));
            spec.namespaces.insert(name("shop"), Quota { replicas: Some(50), ..trusted() });
            spec
        };
        let shop = BTreeSet::from([name("shop")]);
        let found =
            |before, after| violations(&Sample::with(&["n1"], &declared(before)).state, &declared(after), &shop);
        assert_eq!(found(2, 150), [""; 0]);
        let reported = "namespace shop would have 1000000 replicas; the limit is 150";
        let budget = "your namespaces would have 1000000 replicas; the limit is 20050";
        assert_eq!(found(2, 1_000_000), [reported, budget]);
        assert_eq!(found(2_000, 1_000), [""; 0], "fewer than before are let through");
    }

    #[test]
    fn a_tenant_cannot_use_up_the_totals_that_all_share() {
        let sample = Sample::with(&["n1"], &declared(&[]));
        let greedy: [fn(&mut Unit); 5] = [
            |unit| {
                unit.ports = (0..33).map(|number| (name(&format!("p{number}")), icefield_spec::Port::Dynamic)).collect()
            },
            |unit| unit.uses = (0..1_001).map(|number| name(&format!("s{number}"))).collect(),
            |unit| unit.env = [("A".into(), "x".repeat(17 << 20))].into(),
            |unit| unit.memory = Bytes::new(1 << 62),
            |unit| {
                unit.used_ports =
                    [(name("log"), (1..30_000).map(|port| (name(&format!("p{port}")), port)).collect())].into()
            },
        ];
        for change in greedy {
            let mut spec = declared(&[]);
            change(&mut spec.services.get_mut("shop/web").unwrap().unit);
            assert_eq!(violations(&sample.state, &spec, &[name("shop")].into()).len(), 1);
            assert_eq!(violations(&sample.state, &spec, &[name("bank")].into()), [""; 0]);
        }
    }

    #[test]
    fn promql_needs_a_grant() {
        let mut spec = declared(&[]);
        let checks = serde_json::from_str(r#"{"q": {"query": {"promql": "up", "max_age": "2m"}, "max": 1}}"#).unwrap();
        spec.services.get_mut("shop/web").unwrap().update.analysis = checks;
        let check = |spec: &Spec| violations(&State::default(), spec, &[name("shop")].into());
        assert_eq!(check(&spec), ["service shop/web uses promql(), which needs namespace(prometheus = True)"]);
        spec.namespaces.get_mut("shop").unwrap().prometheus = true;
        assert_eq!(check(&spec), [""; 0]);
    }
}
