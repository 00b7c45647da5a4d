//! Tests that an agent asks for a newer generation first if the previous agent crashed on the current one.

use std::path::Path;
use std::time::{Duration, Instant};

use icefield_agent::{AgentConfig, Timings};
use icefield_spec::Unit;

use crate::fixture::{Fixture, sh, signal, until};
use crate::runner::tests;

tests![
    after_a_crash_a_newer_generation_is_preferred,
    without_a_server_the_old_generation_is_reapplied_after_a_timeout,
    a_late_crash_does_not_quarantine_the_generation,
];

/// Returns a unit that adds a line to `file` at each start.
fn counted(file: &Path) -> Unit {
    sh(&format!("echo >> {}; exec sleep 1000", file.display()))
}

fn starts(file: &Path) -> usize {
    std::fs::read_to_string(file).map_or(0, |text| text.lines().count())
}

fn with(fixture: &Fixture, stable_after: u64, wait_for_newer: u64) -> AgentConfig {
    let stable_after = Duration::from_millis(stable_after);
    let wait_for_newer = Duration::from_millis(wait_for_newer);
    AgentConfig { timings: Timings { stable_after, wait_for_newer, ..Timings::default() }, ..fixture.config() }
}

async fn after_a_crash_a_newer_generation_is_preferred() {
    let mut fixture = Fixture::running().await;
    let count = fixture.path("count");
    let other = fixture.path("other");
    fixture.want(1, &[("web/0", &counted(&count)), ("api/0", &counted(&other))]);
    let web = fixture.healthy("web/0").await;
    let api = fixture.healthy("api/0").await;
    fixture.kill_agent();
    signal(web, "KILL");
    fixture.want(2, &[("api/0", &counted(&other))]);
    fixture.start().await;
    fixture.cluster.heartbeat(|beat| beat.generation.get() == 2).await;
    fixture.gone("web/0").await;
    assert_eq!((starts(&count), starts(&other)), (1, 1), "nothing of the old one was started");
    assert_eq!(fixture.healthy("api/0").await, api, "what ran went on");
}

async fn without_a_server_the_old_generation_is_reapplied_after_a_timeout() {
    let mut fixture = Fixture::running().await;
    let count = fixture.path("count");
    fixture.want(1, &[("web/0", &counted(&count))]);
    let web = fixture.healthy("web/0").await;
    fixture.kill_agent();
    signal(web, "KILL");
    fixture.cluster.stop();
    let start = Instant::now();
    fixture.start_with(with(&fixture, 10_000, 1_500)).await;
    until("it runs again", || starts(&count) == 2).await;
    assert!(start.elapsed() >= Duration::from_millis(1_500), "{:?}", start.elapsed());
}

async fn a_late_crash_does_not_quarantine_the_generation() {
    let mut fixture = Fixture::new().await;
    let count = fixture.path("count");
    fixture.start_with(with(&fixture, 50, 60_000)).await;
    fixture.want(1, &[("web/0", &counted(&count))]);
    let web = fixture.healthy("web/0").await;
    let note = fixture.data().join("taking-up.json");
    until("the agent goes by it for long enough", || !note.exists()).await;
    fixture.kill_agent();
    signal(web, "KILL");
    fixture.cluster.stop();
    fixture.start_with(with(&fixture, 50, 60_000)).await;
    until("it runs again", || starts(&count) == 2).await;
}
