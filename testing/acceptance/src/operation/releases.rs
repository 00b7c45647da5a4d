//! The tasks of a developer, by docs/push.md and docs/rollouts.md. None may fail a request.

use super::{Disruption, Expected};
use crate::Scenario;

pub(super) fn release(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    app.push_release(fleet);
    rollout()
}

pub(super) fn crashing_release(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    app.push_broken_release(fleet, "echo 'import nowhere' >> web/release.py", "No module named 'nowhere'");
    rollout()
}

pub(super) fn failing_migration(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    app.push_broken_release(fleet, "echo 'DROP TABLE nowhere;' >> web/schema.sql", r#""nowhere" does not exist"#);
    Disruption::None.with_event("job", "job shop/migrate")
}

pub(super) fn rollback(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    let previous = app.release;
    app.push_release(fleet);
    let endpoint = fleet.addresses()[0];
    fleet.operator().run(&format!("ssh -p 7722 git@{endpoint} rollback shop; git -C shop reset --hard HEAD~"));
    app.release = previous;
    rollout()
}

pub(super) fn undo_and_retry(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    app.push_release(fleet);
    fleet.operator().run("icefield rollout undo shop/web; icefield rollout retry shop/web");
    rollout()
}

pub(super) fn scale(Scenario { app, fleet, .. }: &mut Scenario, replicas: usize) -> Expected {
    fleet.operator().run(&format!("icefield scale shop/web {replicas}"));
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
