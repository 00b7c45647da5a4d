//! Tests that a job never runs twice, whatever happens.

use super::*;

fn once() -> Unit {
    Unit { once: true, ..unit(1, None) }
}

fn ends_with(code: Option<i32>) -> Event {
    Event::Exited { exit_reason: format!("exit {code:?}"), exit: Exit { code, took: Millis::new(7) } }
}

fn running() -> World {
    let mut world = World::new(node_config(&[("job/3", &once())]));
    assert_eq!(world.reconcile(), ["start job/3"]);
    world.on_event("job/3", Event::Started { pid: 7 });
    world
}

/// Returns the state and exit of the job after a long time, in which nothing may be done.
fn settled(world: &mut World) -> (ReplicaState, Option<Exit>) {
    for _ in 0..10 {
        assert_eq!((world.reconcile(), world.due()), (vec![], None));
        world.now += Duration::from_secs(60);
    }
    let (_, report) = world.state.report(world.now).pop().unwrap();
    (report.state, report.exit)
}

#[test]
fn a_finished_job_keeps_its_result() {
    for (code, state) in
        [(Some(0), ReplicaState::Completed), (Some(3), ReplicaState::Failed), (None, ReplicaState::Failed)]
    {
        let mut world = running();
        world.on_event("job/3", ends_with(code));
        assert_eq!(settled(&mut world), (state, Some(Exit { code, took: Millis::new(7) })));
        world.plan = Some(node_config(&[]));
        assert_eq!(world.reconcile(), ["remove job/3"]);
    }
}

#[test]
fn a_job_that_cannot_start_has_failed() {
    let mut world = World::new(node_config(&[("job/3", &once())]));
    assert_eq!(world.reconcile(), ["start job/3"]);
    world.on_event("job/3", Event::NotStarted { message: "no such file".into(), retry: true });
    assert_eq!(settled(&mut world).0, ReplicaState::Failed);
}

#[test]
fn is_not_replaced_for_another_address() {
    let mut world = running();
    world.plan.as_mut().unwrap().address = "10.9.9.9".into();
    assert_eq!(world.reconcile(), [""; 0]);
    world.on_event("job/3", ends_with(Some(0)));
    assert_eq!(settled(&mut world).0, ReplicaState::Completed);
}

#[test]
fn a_job_found_exited_is_reported_and_not_restarted() {
    let mut world = World::new(node_config(&[("job/3", &once()), ("job/4", &once())]));
    let exit = Exit { code: Some(0), took: Millis::new(7) };
    let incarnation = incarnation(&once());
    let found = InitialState::Exited {
        incarnation,
        restarts: 0,
        failures: 0,
        exit_reason: "exited with status 0".into(),
        exit,
        once: true,
    };
    world.state.adopt("job/3".parse().unwrap(), found, world.now);
    world.state.adopt("job/4".parse().unwrap(), InitialState::NoRecord, world.now);
    assert_eq!(world.reconcile(), [""; 0]);
    let states: Vec<_> = world.state.report(world.now).into_iter().map(|(_, report)| report.state).collect();
    assert_eq!(states, [ReplicaState::Completed, ReplicaState::Failed], "of the other nobody knows whether it ran");
}

#[test]
fn a_stopped_job_is_finished() {
    let mut world = running();
    world.stopped = true;
    assert_eq!(world.reconcile(), ["stop job/3"]);
    world.on_event("job/3", ends_with(None));
    world.stopped = false;
    assert_eq!(settled(&mut world).0, ReplicaState::Failed);
}
