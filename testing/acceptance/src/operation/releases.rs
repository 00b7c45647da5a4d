//! The tasks of a developer, by docs/push.md and docs/rollouts.md.

use super::{Disruption, Expected};
use crate::Scenario;
use crate::status::JobHistory;

pub(super) fn release(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    app.push_release(fleet);
    rollout()
}

pub(super) fn crashing_release(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    app.push_broken_release(fleet, "echo 'import nowhere' >> web/release.py", "No module named 'nowhere'");
    rollout()
}

pub(super) fn late_crash(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    let damage = "echo 'import os, threading; threading.Timer(8, os._exit, [7]).start()' >> web/release.py";
    app.push_broken_release(fleet, damage, "exited with status 7");
    Disruption::AllRequests.with_event("rollout", "service shop/web")
}

pub(super) fn failing_migration(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    app.push_broken_release(fleet, "echo 'DROP TABLE nowhere;' >> web/schema.sql", r#""nowhere" does not exist"#);
    Disruption::None.with_event("job", "job shop/migrate")
}

pub(super) fn rollback(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    let previous = app.release;
    app.push_release(fleet);
    let endpoint = fleet.addresses()[0];
    let last_migration = || {
        let JobHistory { runs } = fleet.operator().query("describe job shop/migrate").unwrap();
        runs.iter().map(|run| run.requested).max()
    };
    let before = last_migration();
    fleet.operator().run(&format!("ssh -p 7722 git@{endpoint} rollback shop; git -C shop reset --hard HEAD~"));
    assert_eq!(last_migration(), before, "the rollback has run an old migration");
    app.release = previous;
    rollout()
}

pub(super) fn undo_and_retry(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    app.push_release(fleet);
    fleet.operator().run("icefield rollout undo shop/web; icefield rollout retry shop/web");
    rollout()
}

pub(super) fn scale(Scenario { app, fleet, .. }: &mut Scenario, replicas: usize) -> Expected {
    fleet.operator().run(&format!("icefield service scale shop/web {replicas}"));
    app.replicas = replicas;
    // There is none if the number stays the same.
    Disruption::None.without_event()
}

pub(super) fn rotate_secret(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    app.rotate_key(fleet);
    Disruption::None.with_event("secret", "secret shop/key")
}

fn rollout() -> Expected {
    Disruption::None.with_event("rollout", "service shop/web")
}
