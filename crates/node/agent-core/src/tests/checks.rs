//! Readiness checks gate traffic, and liveness checks trigger restarts.

use super::table::up;
use super::*;

fn alive() -> Event {
    Event::Checked { kind: CheckKind::Liveness, result: CheckResult::Passed, health: health() }
}

fn dead(why: &str) -> Event {
    Event::Checked { kind: CheckKind::Liveness, result: CheckResult::Failed(why.into()), health: health() }
}

fn with_liveness(readiness: Option<Health>) -> Unit {
    Unit { liveness: Some(health()), ..unit(1, readiness) }
}

#[test]
fn a_replica_that_is_not_ready_keeps_running_and_recovers() {
    let mut world = up(&unit(1, Some(health())));
    world.reconcile();
    world.on_event("web/0", good());
    let rounds = [(bad("500"), "healthy"), (bad("500"), "healthy"), (good(), "healthy")].into_iter();
    let rounds = rounds.chain([(bad("500"), "healthy"), (bad("500"), "healthy"), (bad("500"), "unhealthy")]);
    let rounds = rounds.chain(std::iter::repeat_n((bad("500"), "unhealthy"), 100)).chain([(good(), "healthy")]);
    for (second, (result, state)) in (1..).zip(rounds) {
        assert_eq!(world.at(second * 1_000), ["probe web/0"]);
        world.on_event("web/0", result);
        assert!(world.report().starts_with(&format!("{state} 0")), "at {second}: {}", world.report());
    }
}

#[test]
fn a_process_keeps_its_own_checks_until_its_successor_can_start() {
    let mut world = up(&unit(1, Some(health())));
    world.reconcile();
    world.on_event("web/0", good());
    let other = Health { probe: Probe::Tcp { port: name("admin") }, ..health() };
    let next = Unit { liveness: Some(other.clone()), ..unit(2, Some(other)) };
    world.plan = Some(node_config(&[("web/0", &next)]));
    world.state.set_waiting([("web/0".parse().unwrap(), "waiting for its image".to_owned())].into());
    world.now = Duration::from_secs(1);
    let actions = world.decide().0;
    assert!(matches!(&actions[..], [Action::Probe { health: own, .. }] if *own == health()), "{actions:?}");
}

#[test]
fn a_replica_that_is_not_ready_after_its_grace_is_unhealthy_and_keeps_running() {
    let mut world = up(&unit(1, Some(health())));
    world.reconcile();
    world.now = Duration::from_millis(9_900);
    world.on_event("web/0", bad("refused"));
    assert_eq!(world.report(), "running 0: refused");
    world.reconcile();
    world.now = Duration::from_millis(10_000);
    world.on_event("web/0", bad("refused"));
    assert_eq!(world.report(), "unhealthy 0: refused");
    assert_eq!(world.reconcile(), ["probe web/0"]);
    world.on_event("web/0", good());
    assert_eq!(world.report(), "healthy 0");
}

#[test]
fn a_replica_is_not_ready_before_it_is_alive_and_is_restarted_if_it_never_is() {
    let mut world = up(&with_liveness(None));
    assert_eq!(world.reconcile(), ["probe liveness web/0"]);
    world.now = Duration::from_millis(9_900);
    world.on_event("web/0", dead("refused"));
    assert_eq!(world.reconcile(), ["probe liveness web/0"]);
    assert_eq!(world.report(), "running 0: refused");
    world.now = Duration::from_millis(10_000);
    world.on_event("web/0", dead("refused"));
    assert_eq!(world.reconcile(), ["stop web/0"]);
    world.on_event("web/0", ended("killed by SIGTERM"));
    assert_eq!(world.report(), "failed 1: liveness check did not pass within 10s: refused");
}

#[test]
fn a_replica_that_hangs_after_a_long_time_is_restarted_at_once_each_time() {
    let restart = RestartPolicy { attempts: Some(1), ..RestartPolicy::default() };
    let mut world = up(&Unit { restart, ..with_liveness(Some(health())) });
    for restarts in 1..=5 {
        assert_eq!(world.reconcile(), ["probe liveness web/0"]);
        world.on_event("web/0", alive());
        assert_eq!(world.reconcile(), ["probe web/0"]);
        world.on_event("web/0", good());
        for _ in 0..3 {
            world.now = world.decide().1.unwrap();
            assert_eq!([world.reconcile(), world.reconcile()], [["probe web/0"], ["probe liveness web/0"]]);
            world.on_event("web/0", good());
            world.on_event("web/0", dead("timeout"));
        }
        assert_eq!(world.reconcile(), ["stop web/0"]);
        world.on_event("web/0", ended("killed by SIGTERM"));
        assert_eq!(world.reconcile(), ["start web/0"]);
        world.on_event("web/0", started());
        let expected = format!("running {restarts}: restarted after: liveness check failed 3 times in a row: timeout");
        assert_eq!(world.report(), expected);
    }
}

#[test]
fn a_standby_is_healthy_and_its_role_follows_the_active_check() {
    let check = Health { threshold: 1, ..health() };
    let role = |result| Event::Checked { kind: CheckKind::Active, result, health: check.clone() };
    let mut world = up(&Unit { active: Some(check.clone()), ..unit(1, Some(health())) });
    assert_eq!(world.reconcile(), ["probe active web/0"]);
    assert!(world.reconcile().is_empty(), "readiness waits for the role");
    world.on_event("web/0", role(CheckResult::Failed("503".into())));
    assert_eq!(world.reconcile(), ["probe web/0"]);
    world.on_event("web/0", good());
    for (result, active) in [(CheckResult::Passed, true), (CheckResult::Failed("503".into()), false)] {
        world.on_event("web/0", role(result));
        assert_eq!(world.report(), "healthy 0");
        assert_eq!(world.state.report(world.now)[0].1.active, Some(active));
    }
}
