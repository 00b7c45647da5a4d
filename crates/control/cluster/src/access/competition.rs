//! The effects that a deployer of one namespace can have on the services of others: they compete for capacity at their own
//! priority, and no more.

use std::collections::{BTreeMap, BTreeSet};

use icefield_placement::Unplaced;
use icefield_spec::{Affinity, Port, Quota, ReplicaIndex, Service, ServiceName, Spec, Volume};
use proptest::prelude::*;

use super::check_admission;
use crate::reconcile::{UnjoinedNodes, solve};
use crate::state::sample::{Sample, name, service, spec, time};
use crate::state::{Author, Proposal, RolloutStep};
use crate::{Applied, Command};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const NAMESPACES: [Option<&str>; 3] = [Some("shop"), Some("bank"), None];
/// The namespace of the deployer under test.
const OWN: &str = "shop";

/// Generates a service that may compete with others for everything that services share.
fn any_service(namespaces: &'static [Option<&'static str>]) -> impl Strategy<Value = Service> {
    let steering = (prop::sample::select(namespaces), prop::sample::select(vec![-5, 0, 0, 5, 1_000]), any::<bool>());
    let unit = (prop::sample::select(vec!["a", "b"]), prop::sample::select(vec!["500m", "1", "2", "4"]), any::<bool>());
    let port = prop::option::weighted(0.2, Just(80));
    let company =
        || prop::option::weighted(0.3, (prop::sample::select(&NAMES[..]), prop::sample::select(vec!["node", "all"])));
    (steering, 0..4_u32, unit, port, company(), company()).prop_map(
        |((namespace, priority, daemon), replicas, (version, cpu, volume), port, from, with)| {
            let daemon = daemon && replicas == 3;
            let mut service = service(version, if daemon { 0 } else { replicas });
            service.daemon = daemon;
            service.priority = priority;
            service.namespace = namespace.map(name);
            service.unit.cpu = cpu.parse().unwrap();
            service.unit.ports.extend(port.map(|port| (name("http"), Port::Fixed(port))));
            if volume {
                service.unit.volumes.insert(name("data"), Volume::default());
            }
            let company = |(other, label): (&str, &str)| Affinity { service: name(other), label: label.into() };
            service.rules.anti_affinity.extend(from.map(company));
            service.rules.affinity.extend(with.map(company));
            service
        },
    )
}

fn services(namespaces: &'static [Option<&'static str>]) -> impl Strategy<Value = BTreeMap<&'static str, Service>> {
    prop::collection::btree_map(prop::sample::select(&NAMES[..]), any_service(namespaces), 0..=NAMES.len())
}

/// Returns a spec with these services, without their rules about services that do not exist.
fn declared(services: BTreeMap<&'static str, Service>) -> Spec {
    let mut spec = spec(&NODES, &[]);
    for node in spec.nodes.values_mut() {
        node.machine.labels.insert("all".into(), "1".into());
    }
    for namespace in NAMESPACES.into_iter().flatten() {
        let max_priority = if namespace == OWN { 0 } else { 5 };
        spec.namespaces.insert(name(namespace), Quota { max_priority, ..Quota::default() });
    }
    let there: BTreeSet<ServiceName> = services.keys().map(|text| name(text)).collect();
    for (text, mut service) in services {
        service.rules.anti_affinity.retain(|company| there.contains(&company.service));
        service.rules.affinity.retain(|company| there.contains(&company.service));
        spec.services.insert(name(text), service);
    }
    spec
}

/// Reconciles until nothing changes, and returns the replicas that remain unplaced.
fn settle(sample: &mut Sample) -> Vec<Unplaced> {
    for _ in 0..100 {
        let solution = solve(&sample.state, UnjoinedNodes::Absent);
        if !solution.changes.is_empty() {
            sample.done(Command::Place { at: time(1), seen: sample.state.version, changes: solution.changes });
            continue;
        }
        let in_progress = sample.state.services.iter().find(|(_, record)| record.rollout.is_in_progress());
        let Some((service, record)) = in_progress.map(|(service, record)| (service.clone(), record.clone())) else {
            return solution.unplaced;
        };
        let placed = sample.state.placed.placement().service(service.as_str());
        let old = placed.filter(|(_, assignment)| assignment.revision != record.target).map(|(index, _)| index);
        let indexes: Vec<ReplicaIndex> = old.filter(|index| !record.rollout.advanced.contains(index)).collect();
        let step = if indexes.is_empty() { RolloutStep::Finish } else { RolloutStep::Advance { indexes } };
        sample.done(Command::Rollout { at: time(1), service, to: record.target, seen: sample.state.version, step });
    }
    panic!("the cluster does not converge: {:?}", sample.state.events.iter().rev().take(10).collect::<Vec<_>>());
}

/// Returns `spec` with the namespaces in the names of its services, as a server keeps it.
fn qualified(spec: &Spec) -> Spec {
    let mut spec = spec.clone();
    spec.qualify_names().unwrap();
    spec
}

/// Applies `spec` as the deployer of [`OWN`], with the checks of a server.
fn apply(sample: &mut Sample, spec: &Spec) -> Result<(), String> {
    let namespaces = BTreeSet::from([name(OWN)]);
    let problems = spec.validate();
    if !problems.is_empty() {
        return Err(format!("{problems:?}"));
    }
    let excessive = spec.excessive_priorities(sample.state.spec.as_deref());
    if !excessive.is_empty() {
        return Err(format!("{excessive:?}"));
    }
    check_admission(&sample.state, spec, &namespaces).map_err(|failure| format!("{failure:?}"))?;
    let author = Author {
        at: time(1),
        actor: "user sam".into(),
        from: "::1".into(),
        operation: "apply".into(),
        subject: "/v1/apply".into(),
        namespaces,
    };
    let command = Command::Apply { at: time(1), spec: Box::new(spec.clone()), expect: None };
    match sample.command(Proposal { command, request: None, author: Some(author), clock_error: None }) {
        Applied::Done(_) | Applied::Unchanged(_) => Ok(()),
        refused => Err(format!("{refused:?}")),
    }
}

fn is_foreign(service: &Service) -> bool {
    service.namespace.as_ref().is_none_or(|namespace| namespace.as_str() != OWN)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, max_global_rejects: 100_000, ..ProptestConfig::default() })]

    #[test]
    fn others_lose_nothing_but_capacity(
        before in services(&NAMESPACES),
        own in services(&NAMESPACES[..1]),
        any in prop::option::weighted(0.1, services(&NAMESPACES)),
    ) {
        let mut before = declared(before);
        let is_own = |service: &ServiceName| before.services.get(service).is_some_and(|service| !is_foreign(service));
        let lower = |service: &ServiceName| before.services.get(service).is_some_and(|service| service.priority < 0);
        let lower_names: BTreeSet<ServiceName> = before.services.keys().filter(|service| lower(service)).cloned().collect();
        let own_names: BTreeSet<ServiceName> = before.services.keys().filter(|service| is_own(service)).cloned().collect();
        for service in before.services.values_mut() {
            if is_foreign(service) {
                // An affinity rule opts a service into depending on another's placement. So here, services of other namespaces have no
                // rules about the deployer's services, and no affinity to low-priority services, which may be preempted.
                service.rules.anti_affinity.retain(|company| !own_names.contains(&company.service));
                service.rules.affinity.retain(|company| !own_names.contains(&company.service));
                service.rules.affinity.retain(|company| !lower_names.contains(&company.service));
            } else {
                // High priorities that were allowed before are not the subject of this test.
                service.priority = service.priority.min(0);
            }
        }
        prop_assume!(qualified(&before).validate().is_empty());
        let mut sample = Sample::with(&NODES, &before);
        settle(&mut sample);

        // Most changes concern only the deployer's own services, and a few concern any services.
        let mut after = before.clone();
        if let Some(any) = any {
            after = declared(any);
        } else {
            after.services.retain(|_, service| is_foreign(service));
            for (text, service) in own {
                after.services.entry(name(text)).or_insert(service);
            }
            let there: BTreeSet<ServiceName> = after.services.keys().cloned().collect();
            for service in after.services.values_mut().filter(|service| !is_foreign(service)) {
                service.rules.anti_affinity.retain(|company| there.contains(&company.service));
                service.rules.affinity.retain(|company| there.contains(&company.service));
            }
        }
        let before = qualified(&before);
        let after = qualified(&after);
        let then = sample.state.clone();
        let applied = apply(&mut sample, &after);
        prop_assume!(applied.is_ok());
        let unplaced = settle(&mut sample);

        for (service, declared) in before.services.iter().filter(|(_, service)| is_foreign(service)) {
            prop_assert_eq!(after.services.get(service), Some(declared));
            prop_assert_eq!(sample.state.services[service].target, then.services[service].target);
            for (index, _) in then.placed.placement().service(service.as_str()) {
                let lost = sample.state.placed.placement().service(service.as_str()).all(|(other, _)| other != index);
                prop_assert!(declared.priority < 0 || !lost, "{service}/{index} was evicted");
            }
        }
        // Nor may other tenants' services be excluded from nodes with free capacity.
        for Unplaced { replica, reasons } in unplaced {
            let declared = &after.services[&replica.service];
            if !is_foreign(declared) {
                continue;
            }
            for reason in reasons.iter() {
                let ["anti_affinity", _, "of", other, ..] = reason.rule.split(' ').collect::<Vec<_>>()[..] else { continue };
                let keeps_away = |service: &Service| service.rules.anti_affinity.iter().any(|own| own.service.name() == replica.service.name());
                prop_assert!(before.services.get(other).is_some_and(keeps_away), "{replica} is kept away by {other}");
            }
        }
    }
}
