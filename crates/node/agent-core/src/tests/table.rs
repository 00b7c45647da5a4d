use super::*;

const NOTHING: [&str; 0] = [];

/// Returns a node on which `web/0` has started at time 0.
pub(crate) fn up(unit: &Unit) -> World {
    let mut world = World::new(node_config(&[("web/0", unit)]));
    assert_eq!(world.reconcile(), ["start web/0"]);
    world.on_event("web/0", started());
    world
}

#[test]
fn without_a_check_a_replica_is_healthy_after_a_minimum_uptime() {
    let mut world = up(&unit(1, None));
    assert_eq!((world.report().as_str(), world.due()), ("running 0", Some(500)));
    assert_eq!(world.at(500), NOTHING);
    assert_eq!((world.report().as_str(), world.due()), ("healthy 0", None), "and then there is nothing to wait for");
}

#[test]
fn a_crash_loop_increases_the_backoff() {
    let mut world = up(&unit(1, None));
    let mut starts = Vec::new();
    for _ in 0..12 {
        world.on_event("web/0", ended("exited with status 1"));
        let due = u64::try_from(world.due().unwrap()).unwrap();
        starts.push(due - u64::try_from(world.now.as_millis()).unwrap());
        assert_eq!(world.at(due), ["start web/0"]);
        world.on_event("web/0", started());
    }
    assert_eq!(starts, [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000, 30_000]);
    assert_eq!(world.report(), "running 12: restarted after: exited with status 1");
}

#[test]
fn a_replica_at_its_restart_limit_stays_down_until_its_spec_changes() {
    let policy = RestartPolicy { backoff: Millis::new(1_000), attempts: Some(2), ..RestartPolicy::default() };
    let patient = Unit { restart: policy, ..unit(1, None) };
    let mut world = up(&patient);
    for due in [1_000, 3_000] {
        world.on_event("web/0", ended("exited with status 1"));
        assert_eq!(world.at(due), ["start web/0"]);
        world.on_event("web/0", started());
    }
    world.on_event("web/0", ended("exited with status 1"));
    assert_eq!((world.reconcile(), world.due()), (vec![], None));
    let why = "exited with status 1; restart limit reached after 3 consecutive failures";
    assert_eq!(world.report(), format!("failed 3: {why}"));
    world.plan = Some(node_config(&[("web/0", &Unit { restart: policy, ..unit(2, None) })]));
    assert_eq!(world.reconcile(), ["start web/0"]);
}

#[test]
fn a_successful_exit_completes_a_replica_until_the_next_boot() {
    for restart in [RestartPolicy::NEVER, RestartPolicy::ON_FAILURE] {
        let unit = Unit { restart, ..unit(1, None) };
        let mut world = up(&unit);
        let exit = Exit { code: Some(0), took: Millis::default() };
        world.on_event("web/0", Event::Exited { exit_reason: "exited with status 0".into(), exit });
        assert_eq!((world.reconcile(), world.due()), (vec![], None));
        assert_eq!(world.report(), "completed 0: exited with status 0");

        let mut world = World::new(node_config(&[("web/0", &unit)]));
        let found = InitialState::Rebooted { incarnation: incarnation(&unit), restarts: 0, exit_reason: String::new() };
        world.state.adopt("web/0".parse().unwrap(), found, world.now);
        assert_eq!(world.reconcile(), ["start web/0"]);
    }
}

#[test]
fn disabled_restarts_survive_an_agent_restart() {
    let once = Unit { restart: RestartPolicy::NEVER, ..unit(1, None) };
    let mut world = World::new(node_config(&[("web/0", &once)]));
    let incarnation = incarnation(&once);
    let exit = Exit { code: Some(1), took: Millis::default() };
    let exit_reason = "exited with status 1, while the agent was down".into();
    world.state.adopt(
        "web/0".parse().unwrap(),
        InitialState::Exited { incarnation, restarts: 0, failures: 0, exit_reason, exit, once: false },
        world.now,
    );
    assert_eq!((world.reconcile(), world.due()), (vec![], None));
    assert!(world.report().ends_with("while the agent was down; restarts are disabled"), "{}", world.report());
}

#[test]
fn a_healthy_replica_restarts_immediately_and_its_backoff_resets() {
    let mut world = up(&unit(1, None));
    world.at(500);
    world.on_event("web/0", ended("killed by SIGKILL"));
    assert_eq!(world.reconcile(), ["start web/0"], "it was healthy");
    world.on_event("web/0", started());
    world.at(1_000);
    world.on_event("web/0", ended("killed by SIGKILL"));
    assert_eq!(world.due(), Some(1_100), "and then not for long");
    assert_eq!(world.at(1_100), ["start web/0"]);
    world.on_event("web/0", started());
    world.at(1_600);
    world.now = Duration::from_millis(1_600 + 2_000);
    world.on_event("web/0", ended("killed by SIGKILL"));
    assert_eq!(world.reconcile(), ["start web/0"], "and then for long enough");
}

#[test]
fn checks_run_often_at_startup_and_then_at_their_interval() {
    let mut world = up(&unit(1, Some(health())));
    let mut asked = Vec::new();
    assert_eq!(world.reconcile(), ["probe web/0"]);
    while world.now < Duration::from_millis(700) {
        assert_eq!(world.due(), None, "not before the answer");
        world.on_event("web/0", bad("no answer"));
        world.now = world.decide().1.unwrap();
        assert_eq!(world.reconcile(), ["probe web/0"]);
        asked.push(world.now.as_millis());
    }
    assert_eq!(asked[..6], [20, 40, 60, 80, 100, 120]);
    assert!(asked.len() < 26 && asked.windows(2).all(|pair| pair[1] - pair[0] <= 70), "{asked:?}");
    assert_eq!(world.report(), "running 0", "an ordinary start shows no error");
    world.on_event("web/0", good());
    assert_eq!(world.report(), "healthy 0");
    assert!(!asked.last().unwrap().is_multiple_of(1_000));
    assert_eq!(world.at(1_000), ["probe web/0"], "at the beat, which others may be asked at too");
    world.on_event("web/0", good());
    assert_eq!(world.due(), Some(2_000));
}

#[test]
fn a_late_result_does_not_shift_the_interval() {
    let mut world = up(&unit(1, Some(health())));
    assert_eq!(world.reconcile(), ["probe web/0"]);
    world.now = Duration::from_millis(400);
    world.on_event("web/0", good());
    assert_eq!(world.due(), Some(1_000));
    assert_eq!(world.at(1_000), ["probe web/0"]);
    world.now = Duration::from_millis(2_500);
    world.on_event("web/0", good());
    assert_eq!(world.reconcile(), ["probe web/0"], "overdue");
}

#[test]
fn an_unassigned_replica_is_stopped_killed_and_removed() {
    let mut world = up(&unit(1, None));
    world.plan = Some(node_config(&[]));
    assert_eq!(world.reconcile(), ["stop web/0"]);
    assert_eq!((world.report().as_str(), world.due()), ("stopping 0", Some(2_000)));
    assert_eq!(world.at(2_000), ["kill web/0"]);
    assert_eq!(world.at(7_000), ["kill web/0"], "again, should it be stuck");
    world.on_event("web/0", ended("killed by SIGKILL"));
    assert_eq!(world.reconcile(), ["remove web/0"]);
    assert_eq!(world.due(), None);
}

#[test]
fn a_change_during_shutdown_waits_for_the_exit() {
    let old = unit(1, None);
    let new = unit(2, None);
    let mut world = up(&old);
    world.plan = Some(node_config(&[]));
    assert_eq!(world.reconcile(), ["stop web/0"]);
    world.plan = Some(node_config(&[("web/0", &new)]));
    assert_eq!(world.reconcile(), NOTHING);
    world.on_event("web/0", ended("killed by SIGTERM"));
    assert_eq!(world.reconcile(), ["start web/0"]);
    assert_eq!(world.report(), "starting 0");
    world.plan = Some(node_config(&[("web/0", &old)]));
    assert_eq!(world.reconcile(), ["stop web/0"], "it need not start first");
    assert_eq!(world.report(), "stopping 0");
    world.on_event("web/0", started());
    assert_eq!(world.reconcile(), ["stop web/0"], "it did all the same");
}

#[test]
fn cancelling_a_start_is_retried_until_it_succeeds() {
    let old = unit(1, None);
    let new = unit(2, None);
    let mut world = World::new(node_config(&[("web/0", &old)]));
    assert_eq!(world.reconcile(), ["start web/0"]);
    world.plan = Some(node_config(&[("web/0", &new)]));
    assert_eq!(world.reconcile(), ["stop web/0"]);
    assert_eq!(world.at(5_000), ["stop web/0"], "that may have been lost");
    world.plan = Some(node_config(&[("web/0", &old)]));
    assert_eq!(world.at(10_000), ["stop web/0"], "too late");
    world.on_event("web/0", Event::NotStarted { message: "it was stopped".into(), retry: true });
    assert_eq!(world.reconcile(), ["start web/0"], "no failure of its own");
    world.plan = Some(node_config(&[]));
    assert_eq!(world.reconcile(), ["stop web/0"]);
    world.on_event("web/0", Event::NotStarted { message: "it was stopped".into(), retry: false });
    assert_eq!(world.reconcile(), ["remove web/0"]);
}

#[test]
fn an_adopted_start_is_awaited() {
    let unit = unit(1, None);
    let mut world = World::new(node_config(&[("web/0", &unit)]));
    let incarnation = incarnation(&unit);
    let grace = unit.stop_grace;
    let drain = super::super::drain(&unit);
    world.state.adopt(
        "web/0".parse().unwrap(),
        InitialState::Starting { incarnation, grace, drain, restarts: 4, failures: 0 },
        world.now,
    );
    assert_eq!((world.reconcile(), world.report().as_str()), (vec![], "starting 4"));
    world.on_event("web/0", started());
    assert_eq!(world.report(), "running 4");
}

#[test]
fn another_address_is_another_incarnation() {
    let mut world = up(&unit(1, None));
    world.plan.as_mut().unwrap().address = "10.0.0.2".into();
    assert_eq!(world.reconcile(), ["stop web/0"]);
}

#[test]
fn only_retryable_start_errors_are_retried() {
    let mut world = World::new(node_config(&[("web/0", &unit(1, None))]));
    world.reconcile();
    world.on_event("web/0", Event::NotStarted { message: "executable not found".into(), retry: true });
    assert_eq!((world.report().as_str(), world.due()), ("failed 0: executable not found", Some(100)));
    assert_eq!(world.at(100), ["start web/0"]);
    world.on_event("web/0", Event::NotStarted { message: "no such driver".into(), retry: false });
    assert_eq!((world.report().as_str(), world.due()), ("failed 0: no such driver", None));
    world.plan = Some(node_config(&[("web/0", &unit(2, None))]));
    assert_eq!(world.reconcile(), ["start web/0"], "something else is wanted");
}

#[test]
fn a_missing_executable_is_reported_as_hopeless_and_tried_again() {
    let mut world = World::new(node_config(&[("web/0", &unit(1, None))]));
    let cannot_start = |world: &mut World| world.state.report(world.now)[0].1.cannot_start;
    assert_eq!(world.reconcile(), ["start web/0"]);
    world.on_event("web/0", Event::NotStarted { message: "its volume is not ready".into(), retry: true });
    assert!(!cannot_start(&mut world));
    assert_eq!(world.at(100), ["start web/0"]);
    world.on_event("web/0", Event::Unexecutable { message: "executable not found".into() });
    assert!(cannot_start(&mut world));
    assert_eq!(world.at(300), ["start web/0"]);
    assert!(!cannot_start(&mut world));
}

#[test]
fn a_running_replica_is_adopted_unchanged() {
    let unit = unit(1, Some(health()));
    let mut world = World::new(node_config(&[("web/0", &unit)]));
    world.state.adopt("web/0".parse().unwrap(), found_running(&unit, true), world.now);
    assert_eq!(world.report(), "healthy 4");
    assert_eq!(world.reconcile(), ["probe web/0"]);
    world.on_event("web/0", bad("500"));
    assert_eq!(world.report(), "healthy 4: 500");
}

#[test]
fn replicas_keep_running_without_a_node_config() {
    let unit = unit(1, Some(health()));
    let mut world = World::new(node_config(&[]));
    world.plan = None;
    world.state.adopt("web/0".parse().unwrap(), found_running(&unit, false), world.now);
    let exit_reason = "exited with status 1".into();
    world.state.adopt(
        "web/1".parse().unwrap(),
        InitialState::Exited {
            incarnation: incarnation(&unit),
            restarts: 0,
            failures: 0,
            exit_reason,
            exit: Exit { code: Some(1), took: Millis::default() },
            once: false,
        },
        world.now,
    );
    world.state.adopt("web/2".parse().unwrap(), InitialState::NoRecord, world.now);
    assert_eq!((world.reconcile(), world.due()), (vec![], None));
    world.plan = Some(node_config(&[("web/0", &unit), ("web/1", &unit)]));
    assert_eq!(world.reconcile(), ["probe web/0", "start web/1", "remove web/2"]);
}

#[test]
fn an_agent_that_stops_starts_nothing_and_removes_nothing() {
    let mut world = up(&unit(1, None));
    world.stopped = true;
    assert_eq!(world.reconcile(), ["stop web/0"]);
    assert!(!world.state.is_stopped());
    world.on_event("web/0", ended("exited with status 0"));
    assert_eq!((world.reconcile(), world.due()), (vec![], None));
    assert!(world.state.is_stopped());
}

/// Returns a unit with a port, so that others may call it.
fn called(version: u32) -> Unit {
    Unit { ports: BTreeMap::from([(name("http"), Port::Dynamic)]), ..unit(version, None) }
}

#[test]
fn a_replica_with_ports_drains_before_it_stops() {
    let mut world = up(&called(1));
    world.at(500);
    world.plan = Some(node_config(&[("web/0", &called(2))]));
    assert_eq!((world.reconcile(), world.due()), (vec![], Some(2_500)));
    assert_eq!(world.report(), "stopping 0");
    assert_eq!(world.at(2_500), ["stop web/0"]);
    world.on_event("web/0", ended("exited with status 0"));
    assert_eq!(world.reconcile(), ["start web/0"]);
    world.on_event("web/0", started());
    world.plan = Some(node_config(&[]));
    assert_eq!(world.reconcile(), ["stop web/0"], "nobody calls what has not served yet");
}

#[test]
fn a_job_attempt_is_not_drained() {
    assert_eq!(crate::drain(&called(1)), Unit::default_drain());
    assert_eq!(crate::drain(&Unit { once: true, ..called(1) }), icefield_spec::Millis::default());
}

#[test]
fn a_draining_replica_that_is_reassigned_keeps_running() {
    let mut world = up(&called(1));
    world.at(500);
    world.plan = Some(node_config(&[]));
    assert_eq!(world.reconcile(), NOTHING);
    world.plan = Some(node_config(&[("web/0", &called(1))]));
    assert_eq!((world.reconcile(), world.due()), (vec![], None));
    assert_eq!(world.report(), "healthy 0");
    world.plan = Some(node_config(&[]));
    assert_eq!(world.due(), Some(2_500), "it has its whole time again");
    world.stopped = true;
    assert_eq!(world.reconcile(), ["stop web/0"], "unless its agent ends");
}

#[test]
fn a_draining_replica_that_waits_for_another_port_does_not_become_healthy_again() {
    let mut world = up(&called(1));
    world.at(500);
    world.plan = Some(node_config(&[]));
    assert_eq!(world.reconcile(), NOTHING);
    let id: ReplicaId = "web/0".parse().unwrap();
    let mut plan = node_config(&[("web/0", &called(1))]);
    plan.replicas.get_mut(&id).unwrap().ports.insert(name("http"), 20_001);
    world.plan = Some(plan);
    world.state.set_waiting([(id, "waiting for port 20001".to_owned())].into());
    assert_eq!(world.reconcile(), NOTHING);
    assert_eq!(world.report(), "stopping 0: waiting for port 20001");
    assert_eq!(world.at(2_500), ["stop web/0"]);
}

#[test]
fn a_replica_that_exits_while_draining_is_replaced_immediately() {
    let mut world = up(&called(1));
    world.at(500);
    world.plan = Some(node_config(&[("web/0", &called(2))]));
    world.reconcile();
    world.on_event("web/0", ended("exited with status 1"));
    assert_eq!(world.reconcile(), ["start web/0"]);
}

#[test]
fn a_blocked_replica_is_not_started_and_reports_why() {
    let unit = unit(1, None);
    let mut world = World::new(node_config(&[("web/0", &unit)]));
    let held = |world: &mut World, why: &[(&str, &str)]| {
        world.state.set_waiting(why.iter().map(|(id, why)| (id.parse().unwrap(), (*why).to_owned())).collect());
    };
    held(&mut world, &[("web/0", "waiting for the secret db")]);
    assert_eq!(world.reconcile(), [""; 0]);
    assert_eq!(world.due(), None, "time alone changes nothing");
    assert_eq!(world.report(), "starting 0: waiting for the secret db");
    held(&mut world, &[]);
    assert_eq!(world.reconcile(), ["start web/0"]);
    world.on_event("web/0", started());
    // The running process is not replaced by a revision that cannot be started yet.
    let next = super::unit(2, None);
    world.plan = Some(node_config(&[("web/0", &next)]));
    held(&mut world, &[("web/0", "waiting for the secret db")]);
    assert_eq!(world.reconcile(), [""; 0]);
    assert_eq!(world.report(), "running 0: waiting for the secret db");
    world.on_event("web/0", ended("exited with status 1"));
    assert_eq!(world.reconcile(), [""; 0]);
    held(&mut world, &[]);
    assert_eq!(world.reconcile(), ["start web/0"]);
    // A replica that is no longer planned is stopped anyway.
    world.on_event("web/0", started());
    held(&mut world, &[("web/0", "waits")]);
    world.plan = Some(node_config(&[]));
    assert_eq!(world.reconcile(), ["stop web/0"]);
}

#[test]
fn a_reload_is_reported_until_the_next_start() {
    let unit = unit(1, None);
    let id = "web/0".parse().unwrap();
    let mut world = World::new(node_config(&[("web/0", &unit)]));
    let needs_reload = |world: &mut World| world.state.report(world.now)[0].1.needs_reload;
    assert_eq!(world.reconcile(), ["start web/0"]);
    world.state.request_reload(&id);
    world.on_event("web/0", started());
    assert!(!needs_reload(&mut world), "it starts just now, with the new files");
    world.state.request_reload(&id);
    assert_eq!(world.reconcile(), [""; 0], "the leader decides when");
    assert!(needs_reload(&mut world));
    world.plan.as_mut().unwrap().replicas.get_mut(&id).unwrap().restart = 7;
    assert_eq!(world.reconcile(), ["stop web/0"]);
    world.on_event("web/0", ended("killed by SIGTERM"));
    assert_eq!(world.reconcile(), ["start web/0"]);
    assert!(!needs_reload(&mut world));
}
