use super::*;
use crate::observe::sample::{heartbeat, report};
use crate::state::sample::{Sample, name, replica, spec, time};

#[test]
fn the_index_rises_with_what_is_seen_and_not_with_time() {
    let mut seen = Observations::new(time(1_000));
    let n1 = name("n1");
    seen.heartbeat(&n1, heartbeat(vec![report("web/0", "a", ReplicaState::Starting, 0)]), time(1_001));
    let first = seen.index();
    assert!(first > 1_000);
    seen.heartbeat(&n1, heartbeat(vec![report("web/0", "a", ReplicaState::Starting, 500)]), time(1_500));
    assert_eq!(seen.index(), first);
    seen.heartbeat(&n1, heartbeat(vec![report("web/0", "a", ReplicaState::Healthy, 0)]), time(1_500));
    seen.heartbeat(&n1, heartbeat(vec![]), time(1_500));
    assert_eq!(seen.index(), 1_501, "twice within one millisecond");
}

#[test]
fn nodes_are_paired_with_their_observations() {
    let mut seen = Observations::new(time(0));
    for (at, node) in ["a", "c", "d", "x"].iter().enumerate() {
        seen.heartbeat(&name(node), heartbeat(vec![]), time(10 + at as u64));
    }
    let nodes = ["b", "c", "d", "e", "x", "y"].map(name);
    let pairs = seen.with_observation(nodes.iter().map(|node| (node, ())));
    let heard: Vec<_> = pairs
        .map(|(node, (), observed)| (node.as_str(), observed.map(|observed| observed.last_seen_at.millis())))
        .collect();
    assert_eq!(heard, [("b", None), ("c", Some(11)), ("d", Some(12)), ("e", None), ("x", Some(13)), ("y", None)]);
}

#[test]
fn a_report_that_is_still_true_grows_older() {
    let mut seen = Observations::new(time(0));
    let n1 = name("n1");
    let alive = |number| Alive::new(time(1), number);
    assert!(!seen.alive(&n1, &alive(1), time(900)), "there is none yet");
    seen.heartbeat(&n1, heartbeat(vec![report("web/0", "a", ReplicaState::Healthy, 0)]), time(1_000));
    let index = seen.index();
    assert!(!seen.alive(&n1, &alive(2), time(1_100)));
    assert!(seen.alive(&n1, &alive(1), time(1_500)));
    assert_eq!((seen.heartbeat_age("n1", time(1_600)).get(), seen.gap("n1", time(1_500)).get()), (100, 500));
    assert_eq!(seen.index(), index);
    let report = seen.report("n1", &replica("web/0")).unwrap();
    assert_eq!(seen.age("n1", report, time(1_600)), Millis::new(600));
}

#[test]
fn a_restarted_agent_does_not_count_as_late() {
    let mut seen = Observations::new(time(0));
    let n1 = name("n1");
    seen.heartbeat(&n1, heartbeat(vec![]), time(1_000));
    seen.heartbeat(&n1, heartbeat(vec![]), time(2_500));
    assert_eq!(seen.gap("n1", time(2_500)), Millis::new(1_500));
    seen.heartbeat(&n1, Heartbeat { started: time(2), ..heartbeat(vec![]) }, time(9_000));
    assert_eq!(seen.gap("n1", time(9_000)), Millis::new(0));
}

#[test]
fn a_report_ages_after_it_is_received() {
    let mut seen = Observations::new(time(0));
    seen.heartbeat(&name("n1"), heartbeat(vec![report("web/0", "a", ReplicaState::Healthy, 400)]), time(1_000));
    let report = seen.report("n1", &replica("web/0")).unwrap();
    assert_eq!(seen.age("n1", report, time(1_250)), Millis::new(650));
    assert_eq!(seen.age("n1", report, time(900)), Millis::new(400), "a clock that goes back does no harm");
}

#[test]
fn a_noisy_node_does_not_starve_others() {
    use icefield_api::SystemReport;
    let mut seen = Observations::new(time(0));
    let drifted =
        |drift| Heartbeat { system: Some(SystemReport { drift, ..SystemReport::default() }), ..heartbeat(vec![]) };
    let mut reported = 0;
    // Twice a second, for a day.
    for turn in 0..2 * 24 * 3_600 {
        let drift = (0..3).map(|line| format!("{turn}/{line}").into()).collect();
        seen.heartbeat(&name("bad"), drifted(drift), time(turn * 500));
        reported += seen.take_notes(&State::default(), time(turn * 500)).map_or(0, |_| 1);
    }
    assert!((400..=600).contains(&reported), "{reported} events in a day");
    for drift in [vec![], vec!["a unit was changed".into()]] {
        seen.heartbeat(&name("good"), drifted(drift), time(9));
    }
    let Some(Command::Note { notes, .. }) = seen.take_notes(&State::default(), time(9)) else { panic!("no notes") };
    assert_eq!(notes[0].2, "a unit was changed");
}

#[test]
fn a_node_whose_facts_change_all_the_time_is_asked_for_them_later() {
    let mut seen = Observations::new(time(0));
    let n1 = name("n1");
    let alive = Alive::new(time(1), 1);
    seen.heartbeat(&n1, heartbeat(vec![]), time(0));
    while seen.may_record(&n1, time(0)) {
        seen.record(&n1, time(0));
    }
    seen.defer_registration("n1");
    assert!(seen.alive(&n1, &alive, time(1_000)), "it is well all the same");
    assert!(!seen.alive(&n1, &alive, time(300_000)));
    seen.heartbeat(&n1, heartbeat(vec![]), time(300_001));
    assert!(seen.alive(&n1, &alive, time(300_002)));
}

#[test]
fn notes_are_taken_once_and_only_of_replicas_in_their_place() {
    let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[("web", "a", 2)]));
    sample.place("web/0", "n1");
    let mut seen = Observations::new(time(0));
    for state in [ReplicaState::Healthy, ReplicaState::Failed] {
        for node in ["n1", "n2"] {
            seen.heartbeat(&name(node), heartbeat(vec![report("web/0", "a", state, 0)]), time(10));
        }
    }
    let Some(Command::Note { notes, .. }) = seen.take_notes(&sample.state, time(11)) else { panic!("no notes") };
    assert_eq!(notes, [(EventKind::Replica, "web/0".to_owned(), "failed on n1".to_owned())]);
    assert_eq!(seen.take_notes(&sample.state, time(12)), None);
}
