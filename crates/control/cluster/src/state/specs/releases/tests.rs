use icefield_api::{Releases, SCHEMA};
use icefield_spec::Quota;

use super::*;
use crate::state::sample::{Sample, name, service, spec, time};

fn fleet(version: &str) -> Spec {
    let mut fleet = spec(&["n1"], &[("dns", version, 1)]);
    fleet.namespaces.insert(name("shop"), Quota::default());
    fleet
}

fn cluster() -> Sample {
    Sample::with(&["n1"], &fleet("a"))
}

/// Returns the command that gives a stack one service, `web`.
fn declare(stack: &str, version: &str, withdraws: bool) -> Command {
    let stack = Stack { withdraws, ..Stack::new(stack.parse().unwrap()) };
    let namespace = stack.name.namespace().unwrap();
    let mut part = spec(&[], &[]);
    let web = icefield_spec::Service { namespace: Some(namespace.clone()), ..service(version, 1) };
    part.services.insert(name(&format!("{namespace}/web")), web);
    Command::Declare { at: time(5), stack, spec: Arc::new(part), expect: None }
}

fn services(sample: &Sample) -> Vec<&str> {
    sample.state.spec.as_ref().unwrap().services.keys().map(|name| name.as_str()).collect()
}

#[test]
fn a_stack_and_the_fleet_leave_each_other_alone() {
    let mut sample = cluster();
    let first = sample.state.history.back().unwrap().version;
    sample.done(declare("shop", "a", false));
    sample.done(Command::Scale { at: time(6), service: name("shop/web"), replicas: Some(3) });
    for round in 0..150 {
        sample.done(declare("shop@staging", &round.to_string(), false));
    }
    sample.apply(&fleet("b"));
    assert_eq!(services(&sample), ["dns", "shop-staging/web", "shop/web"]);
    assert_eq!(sample.state.spec.as_ref().unwrap().services["shop/web"].replicas, 3);
    assert_eq!(*sample.state.spec_of(first).unwrap(), fleet("a"), "a busy team does not push out the fleet's history");
    assert_eq!(sample.state.releases.of(&"shop@staging".parse().unwrap()).len(), MAX_RELEASES);

    let stack = Stack::new("shop@staging".parse().unwrap());
    let nothing = Arc::new(spec(&[], &[]));
    sample.done(Command::Declare { at: time(7), stack, spec: nothing, expect: None });
    assert_eq!(services(&sample), ["dns", "shop/web"]);
    assert!(sample.state.releases.names().eq([&"shop".parse().unwrap()]));
}

#[test]
fn rollbacks_go_further_back_and_skip_what_has_failed() {
    let mut sample = cluster();
    for (version, withdraws) in [("a", false), ("b", false), ("c", false)] {
        sample.done(declare("shop", version, withdraws));
    }
    for failure in 0..20 {
        sample.done(declare("shop", &format!("bad{failure}"), false));
        sample.done(declare("shop", "c", true));
    }
    let previous = |sample: &Sample| {
        let releases =
            Releases { schema: SCHEMA, releases: sample.state.releases.of(&"shop".parse().unwrap()).to_vec() };
        releases.previous().map(|release| release.spec.services["shop/web"].revision())
    };
    assert_eq!(previous(&sample), Some(service("b", 1).revision()));
    sample.done(declare("shop", "b", true));
    assert_eq!(previous(&sample), Some(service("a", 1).revision()));
    sample.done(declare("shop", "a", true));
    assert_eq!(previous(&sample), None);
}
