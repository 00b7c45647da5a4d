//! Reapplying a file whose services have failed or were rolled back.

use std::path::Path;

use crate::common::{DevCluster, Outcome, TestEnvironment};

fn apply(environment: &TestEnvironment, file: &Path) -> Outcome {
    // No apply may time out, as it would if it waited for the dependents of a failed service.
    environment.run(["apply".as_ref(), file.as_os_str(), "--yes".as_ref(), "--timeout=24h".as_ref()])
}

const NODE: &str = "cluster(\"test\")\nnode(\"a\", cpu = 4, memory = \"4GiB\")\n";

#[test]
fn a_failed_service_is_not_up_to_date_until_it_is_healthy() {
    let environment = TestEnvironment::new();
    let first = environment.write("watched.star", NODE);
    let _cluster = DevCluster::start(&environment, &first, None);
    let repaired = environment.path("repaired");
    let file = format!(
        "{NODE}service(\"db\", run = exec([\"sh\", \"-c\", \"test -e {} && exec sleep 1000\"]),\n    \
         update = rolling(healthy_for = \"200ms\", deadline = \"20s\"), restart = restart(attempts = 2))\n\
         job(\"migrate\", run = exec([\"true\"]), after = [\"db\"])\n",
        repaired.display()
    );
    let file = environment.write("shop.star", &file);

    let failed = apply(&environment, &file);
    assert_eq!(failed.code, Some(3), "{failed:#?}");
    for part in ["db: db/0 exited 3 times", "job migrate: waiting for service db, whose rollout has failed"] {
        assert!(failed.stderr.contains(part), "{part}: {failed:#?}");
    }
    let again = apply(&environment, &file);
    assert_eq!(again.code, Some(3), "{again:#?}");
    assert!(again.stdout.contains("No change") && !again.stdout.contains("matches the file"), "{again:#?}");
    assert!(again.stderr.contains("icefield rollout retry db"), "{again:#?}");
    let plan = environment.run(["plan".as_ref(), file.as_os_str()]);
    assert!(plan.code == Some(0) && plan.stderr.contains("db: db/0 exited 3 times"), "{plan:#?}");

    std::fs::write(&repaired, "").unwrap();
    let retried = environment.ok(["rollout", "retry", "db"]);
    assert!(retried.contains("db is up to date"), "{retried}");
    let done = apply(&environment, &file);
    assert_eq!(done.code, Some(0), "{done:#?}");
    let refused = environment.run(["rollout", "retry", "db"]);
    assert!(refused.stderr.contains("db is up to date"), "{refused:#?}");
    assert!(apply(&environment, &file).stdout.contains("The cluster matches the file"));
}

#[test]
fn a_rolled_back_service_is_not_up_to_date() {
    let environment = TestEnvironment::new();
    let version = |version: u32| {
        let update = "update = rolling(healthy_for = \"200ms\")";
        format!("{NODE}service(\"web\", run = exec([\"sleep\", \"{}\"]), {update})\n", 1_000 + version)
    };
    let first = environment.write("watched.star", &version(1));
    let _cluster = DevCluster::start(&environment, &first, None);
    let second = environment.write("second.star", &version(2));
    assert_eq!(apply(&environment, &second).code, Some(0));
    environment.ok(["rollout", "undo", "web"]);
    let undone = apply(&environment, &second);
    assert_eq!(undone.code, Some(3), "{undone:#?}");
    assert!(undone.stderr.contains("web: rolled back, because a user ran `rollout undo`"), "{undone:#?}");
    environment.ok(["rollout", "retry", "web"]);
    assert_eq!(apply(&environment, &second).code, Some(0));
}
