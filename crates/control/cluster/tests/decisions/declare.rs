//! Short functions for the specs that tests use.

use std::collections::BTreeSet;

use icefield_spec::{
    Bytes, Cpu, Health, Machine, Millis, Node, Probe, Revision, Rules, Run, Service, Share, Spec, Spread, Store,
    Strategy, Unit, Update, Volume, Wait,
};

pub(crate) fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
    text.parse().unwrap()
}

/// Returns a unit of a version. The version's name decides how its processes behave; see [`icefield_node_model::Process`].
pub(crate) fn unit(version: &str) -> Unit {
    Unit::new(Run::Exec { command: vec!["serve".into(), version.into()] }, Cpu::from_millis(500), Bytes::new(64 << 20))
}

/// Returns a service that rolls out one replica at a time. Each must be healthy for a second, within ten.
pub(crate) fn service(version: &str, replicas: u32) -> Service {
    let update = Update::with_timing(Millis::new(1_000), Millis::new(10_000));
    let rules = Rules { spread: vec![Spread::over("node")], ..Rules::default() };
    Service { rules, update, ..Service::new(replicas, unit(version)) }
}

/// Returns the same service with a volume that pins each replica to its node.
pub(crate) fn store(version: &str, replicas: u32) -> Service {
    let mut store = service(version, replicas);
    store.unit.volumes.insert(name("data"), Volume::default());
    store
}

/// Returns a store like `postgres()`: a single server, or a program that runs with three members, of which one is active.
pub(crate) fn members(version: &str, replicas: u32) -> Service {
    let mut service = store(version, replicas);
    service.unit.store = Some(Store { replicas: [replicas].into(), immutable: [("format".into(), "1".into())].into() });
    service.unit.active = (replicas > 1).then(|| Health::new(Probe::Exec { command: vec!["is-primary".into()] }));
    service
}

/// Returns the same service as a singleton: each replica runs at most once at any time.
pub(crate) fn singleton(version: &str, replicas: u32) -> Service {
    let mut singleton = service(version, replicas);
    singleton.unit.singleton = true;
    singleton
}

/// Returns the same service as a daemon, which runs on every node.
pub(crate) fn daemon(version: &str) -> Service {
    Service { daemon: true, ..service(version, 0) }
}

/// Returns a spec with nodes `n1`, `n2`, …, each with capacity for eight replicas, and the given services.
pub(crate) fn spec(nodes: u32, services: &[(&str, Service)]) -> Spec {
    let machine = Machine::new(Cpu::from_millis(4_000), Bytes::new(8 << 30));
    let node = |number: u32| (name(&format!("n{number}")), Node { address: None, machine: machine.clone() });
    Spec {
        nodes: (1..=nodes).map(node).collect(),
        services: services.iter().map(|(text, service)| (name(text), service.clone())).collect(),
        ..Spec::empty(name("model"))
    }
}

/// Returns a spec with one service, "web".
pub(crate) fn web(nodes: u32, version: &str, replicas: u32) -> Spec {
    spec(nodes, &[("web", service(version, replicas))])
}

/// Changes the update policy of "web" in a spec.
pub(crate) fn with_update(mut spec: Spec, change: impl FnOnce(&mut u32, &mut bool)) -> Spec {
    let update = &mut spec.services.get_mut("web").unwrap().update;
    change(&mut update.max_unavailable, &mut update.rollback);
    spec
}

/// Returns a spec with one service, "web", that has this update policy.
pub(crate) fn updated(nodes: u32, version: &str, replicas: u32, update: Update) -> Spec {
    let mut spec = web(nodes, version, replicas);
    let steps = spec.services["web"].update.clone();
    let update = Update {
        healthy_for: steps.healthy_for,
        first_healthy_for: steps.first_healthy_for,
        deadline: steps.deadline,
        ..update
    };
    spec.services.get_mut("web").unwrap().update = update;
    spec
}

pub(crate) fn only(version: &str) -> BTreeSet<Revision> {
    BTreeSet::from([unit(version).revision()])
}

pub(crate) fn surging(version: &str, surge: u32) -> Spec {
    updated(3, version, 4, Update { max_unavailable: 0, max_surge: surge, ..Update::default() })
}

pub(crate) fn canary(version: &str, share: Share, wait: Wait) -> Spec {
    updated(3, version, 4, Update { kind: Strategy::Canary { share, wait }, ..Update::default() })
}

pub(crate) fn blue_green(version: &str, wait: Wait, keep: u64) -> Spec {
    let keep = Millis::new(keep);
    updated(3, version, 4, Update { kind: Strategy::BlueGreen { wait, keep }, ..Update::default() })
}

/// No wait: the switch, or the end of the canaries' time, comes as soon as the new replicas are healthy.
pub(crate) const AT_ONCE: Wait = Wait::Hold(Millis::new(0));
