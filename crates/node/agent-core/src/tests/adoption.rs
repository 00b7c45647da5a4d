//! An agent continues from what the previous one has recorded.

use super::*;

fn adopted(unit: &Unit, found: InitialState) -> World {
    let mut world = World::new(node_config(&[("web/0", unit)]));
    world.state.adopt(web(), found, world.now);
    world
}

#[test]
fn a_process_keeps_its_drain_and_its_grace() {
    let unit = Unit { ports: [(name("http"), Port::Dynamic)].into(), drain: Millis::new(700), ..unit(1, None) };
    let mut world = adopted(&unit, found_running(&unit, true));
    world.plan = Some(node_config(&[]));
    assert_eq!(world.due(), Some(700));
    assert_eq!(world.at(700), ["stop web/0"]);
    assert_eq!(world.due(), Some(2_700));
}

#[test]
fn a_job_that_ends_under_the_next_agent_does_not_run_again() {
    let unit = Unit { once: true, ..unit(1, None) };
    let mut world = adopted(&unit, found_running(&unit, true));
    world.on_event("web/0", ended("killed"));
    assert_eq!((world.report().as_str(), world.due()), ("failed 4: killed", None));
}

#[test]
fn a_reboot_counts_as_a_restart_but_not_as_a_failure() {
    let unit = unit(1, None);
    let mut world = adopted(
        &unit,
        InitialState::Rebooted { incarnation: incarnation(&unit), restarts: 2, exit_reason: "reboot".into() },
    );
    assert_eq!(world.reconcile(), ["start web/0"]);
    assert_eq!((world.report().as_str(), world.state.failures(&web())), ("starting 3: reboot", 0));
}

#[test]
fn an_exit_without_an_agent_is_judged_by_its_status() {
    let unit = Unit { restart: RestartPolicy::ON_FAILURE, ..unit(1, None) };
    let exited = |code| {
        let exit = Exit { code: Some(code), took: Millis::default() };
        let (incarnation, exit_reason) = (incarnation(&unit), format!("exit status {code}"));
        adopted(&unit, InitialState::Exited { incarnation, restarts: 5, failures: 3, exit_reason, exit, once: false })
    };
    let mut done = exited(0);
    assert_eq!((done.due(), done.report().as_str()), (None, "completed 5: exit status 0"));
    let mut crashed = exited(1);
    assert_eq!(crashed.reconcile(), ["start web/0"]);
    assert_eq!((crashed.state.restarts(&web()), crashed.state.failures(&web())), (6, 4));

    // Its crash loop goes on until it has run for ten seconds.
    crashed.on_event("web/0", started());
    crashed.at(500);
    assert!(crashed.state.report(crashed.now)[0].1.crash_loop && !crashed.state.is_steady());
    assert_eq!(crashed.due(), Some(10_000));
    crashed.at(10_000);
    assert!(!crashed.state.report(crashed.now)[0].1.crash_loop && crashed.state.is_steady());
}
