//! Tests that all processes of a replica get the stop signal and the grace period.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use icefield_api::ReplicaState;
use icefield_spec::{Millis, Stop, StopSignal, StopTarget, Unit};

use crate::fixture::{Fixture, exec, number_in, runs, sh, signal, until};
use crate::runner::tests;

tests![
    children_of_a_start_script_get_the_grace_period,
    processes_in_another_session_get_the_grace_period,
    the_stop_signal_is_sent_even_if_the_stop_request_cannot_be_written,
    orphans_of_a_killed_process_get_the_stop_signal,
    a_process_that_ignores_the_stop_signal_is_killed,
    the_main_process_alone_gets_a_signal_that_is_meant_for_it,
    a_daemonizing_process_gets_a_foreground_hint,
];

/// Returns a unit whose start script calls another script through `launcher`. That one takes half a second to exit, and logs each signal to
/// the returned file.
fn wrapped(fixture: &Fixture, launcher: &str) -> (Unit, PathBuf) {
    let inner = fixture.path("inner.sh");
    let outer = fixture.path("outer.sh");
    let notes = fixture.path("notes");
    let at = notes.display();
    let text = format!(
        "trap 'echo asked >> {at}; sleep 0.5; echo ended well >> {at}; exit' TERM\n\
         trap 'echo QUIT >> {at}' QUIT\n\
         echo $$ > {at}.pid\n\
         while :; do sleep 0.05; done\n"
    );
    std::fs::write(&inner, text).unwrap();
    std::fs::write(&outer, format!("{launcher} sh {}\necho the script goes on\n", inner.display())).unwrap();
    (Unit { stop_grace: Millis::new(15_000), ..exec(&["sh", outer.to_str().unwrap()]) }, notes)
}

async fn exits_gracefully(launcher: &str) {
    let fixture = Fixture::running().await;
    let (unit, notes) = wrapped(&fixture, launcher);
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    let pid = number_in(&notes.with_extension("pid")).await;
    fixture.want(2, &[]);
    fixture.gone("web/0").await;
    assert_eq!(std::fs::read_to_string(&notes).unwrap(), "asked\nended well\n");
    assert!(!runs(pid));
}

async fn children_of_a_start_script_get_the_grace_period() {
    exits_gracefully("").await;
}

async fn processes_in_another_session_get_the_grace_period() {
    exits_gracefully("setsid --wait").await;
}

async fn the_stop_signal_is_sent_even_if_the_stop_request_cannot_be_written() {
    let fixture = Fixture::running().await;
    let (unit, notes) = wrapped(&fixture, "");
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    number_in(&notes.with_extension("pid")).await;
    // As on a full disk, the request cannot be written.
    std::fs::create_dir_all(fixture.replica_path("web/0", "stop.json/full")).unwrap();
    fixture.want(2, &[]);
    fixture.gone("web/0").await;
    // The supervisor signals the remaining processes again once the start script has exited.
    assert!(std::fs::read_to_string(&notes).unwrap().ends_with("asked\nended well\n"));
}

async fn orphans_of_a_killed_process_get_the_stop_signal() {
    let fixture = Fixture::running().await;
    let (unit, notes) = wrapped(&fixture, "");
    fixture.want(1, &[("web/0", &unit)]);
    let main = fixture.healthy("web/0").await;
    number_in(&notes.with_extension("pid")).await;
    signal(main, "KILL");
    fixture.report("web/0", |report| report.restarts == 1 && report.pid.is_some()).await;
    assert_eq!(std::fs::read_to_string(&notes).unwrap(), "asked\nended well\n");
}

async fn a_process_that_ignores_the_stop_signal_is_killed() {
    let fixture = Fixture::running().await;
    let pid = fixture.path("pid");
    let script = format!("sh -c 'trap : TERM; echo $$$$ > {}; while :; do sleep 0.05; done'; :", pid.display());
    let unit = Unit { stop_grace: Millis::new(400), ..sh(&script) };
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    let pid = number_in(&pid).await;
    let asked = Instant::now();
    fixture.want(2, &[]);
    fixture.gone("web/0").await;
    assert!(asked.elapsed() >= Duration::from_millis(400), "{:?}", asked.elapsed());
    assert!(!runs(pid));
}

async fn the_main_process_alone_gets_a_signal_that_is_meant_for_it() {
    let fixture = Fixture::running().await;
    let (inner, notes) = wrapped(&fixture, "");
    let command = inner.run.command().join(" ");
    let script = format!(
        "trap 'sleep 0.3; echo main >> {}; exit' QUIT; {command} & while :; do sleep 0.05; done",
        notes.display()
    );
    let stop = Stop { signal: StopSignal::Quit, to: StopTarget::Main };
    let unit = Unit { stop: Some(stop), ..sh(&script) };
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    let other = number_in(&notes.with_extension("pid")).await;
    fixture.want(2, &[]);
    fixture.gone("web/0").await;
    assert_eq!(std::fs::read_to_string(&notes).unwrap(), "main\n", "the other one got no signal");
    until("the other one is killed after the main process", || !runs(other)).await;
}

async fn a_daemonizing_process_gets_a_foreground_hint() {
    let fixture = Fixture::running().await;
    fixture.want(1, &[("web/0", &sh("setsid sleep 1000 & sleep 0.3"))]);
    let failed = fixture.report("web/0", |report| report.state == ReplicaState::Failed).await;
    let message = "exited with status 0, but left sleep running in the background, which was also stopped: run it in the \
                   foreground";
    assert_eq!(failed.message.as_deref(), Some(message));
}
