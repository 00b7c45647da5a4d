//! Config changes, and state that persists across cluster restarts.

use std::fs;

use super::{SLEEPERS, pids};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, all_healthy, replicas};

#[test]
fn a_changed_file_is_applied_and_a_broken_one_is_not() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let before = cluster.status();
    fs::write(&file, SLEEPERS.replace("default = 3", "default = 4")).unwrap();
    let scaled = cluster.until("there are four", |status| replicas(status).len() == 4 && all_healthy(status));
    assert_eq!(pids(&before), pids(&scaled)[..3], "scaling restarts nothing");
    fs::write(&file, "servce(\"x\")").unwrap();
    wait_for("the error", || fs::read_to_string(cluster.directory().join("dev.log")).unwrap().contains("servce"));
    assert_eq!(cluster.status()["revision"], scaled["revision"]);
    // A new revision of the service replaces every process.
    fs::write(&file, SLEEPERS.replace("red", "blue")).unwrap();
    let rolled = cluster.until("all three are of the new revision", |status| {
        let service = &status["services"][0];
        service["updated"] == 3 && service["rollout"]["state"] == "done" && replicas(status).len() == 3
    });
    assert!(pids(&rolled).iter().all(|pid| !pids(&before).contains(pid)));
    cluster.stop();
}

#[test]
fn a_node_that_is_applied_by_hand_gets_an_agent() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let more =
        environment.write("more.star", &SLEEPERS.replace("[\"a\", \"b\", \"c\"]", "[\"a\", \"b\", \"c\", \"d\"]"));
    environment.ok(["apply".as_ref(), more.as_os_str(), "--yes".as_ref(), "--no-wait".as_ref()]);
    cluster.until("the fourth node is ready", |status| {
        status["nodes"].as_array().unwrap().iter().filter(|node| node["state"] == "ready").count() == 4
    });
    cluster.stop();
}

#[test]
fn the_state_outlives_the_cluster() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let data = environment.path("data");
    let cluster = DevCluster::start(&environment, &file, Some(&data));
    environment.ok(["node", "cordon", "c"]);
    let history = environment.json(["cluster", "history", "--json"]);
    cluster.stop();
    let cluster = DevCluster::start(&environment, &file, Some(&data));
    assert_eq!(environment.json(["cluster", "history", "--json"]), history, "the same spec is no new entry");
    let nodes = environment.json(["node", "list", "--json"]);
    let c = nodes["nodes"].as_array().unwrap().iter().find(|node| node["name"] == "c").unwrap().clone();
    assert_eq!(c["state"], "cordoned");
    assert!(environment.ok(["events"]).contains("cordoned"));
    cluster.stop();
}

#[test]
fn a_saved_plan_is_applied_unless_it_is_stale() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", SLEEPERS);
    let cluster = DevCluster::start(&environment, &file, None);
    let plan = environment.path("plan.json");
    let save = |replicas: &str| {
        let define = format!("replicas={replicas}");
        let arguments =
            ["plan".as_ref(), file.as_os_str(), "-D".as_ref(), define.as_ref(), "--out".as_ref(), plan.as_os_str()];
        let outcome = environment.run(arguments);
        assert_eq!(outcome.code, Some(2), "{outcome:#?}");
    };
    let apply = ["apply".as_ref(), plan.as_os_str(), "--yes".as_ref(), "--no-wait".as_ref()];
    save("4");
    environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref(), "-D".as_ref(), "replicas=5".as_ref()]);
    let late = environment.run(apply);
    assert_eq!(late.code, Some(1), "{late:#?}");
    assert!(late.stderr.contains("another spec was applied since it was created"), "{late:#?}");
    assert!(late.stderr.contains("service sleeper changed") && late.stderr.contains("icefield plan"), "{late:#?}");

    save("6");
    for node in ["a", "b", "c"] {
        environment.ok(["node", "cordon", node]);
    }
    let late = environment.run(apply);
    assert_eq!(late.code, Some(1), "{late:#?}");
    assert!(late.stderr.contains("the nodes or the placement have changed since it was created"), "{late:#?}");
    assert!(late.stderr.contains("cordoned: marked unschedulable"), "{late:#?}");
    for node in ["a", "b", "c"] {
        environment.ok(["node", "uncordon", node]);
    }

    save("4");
    let defined =
        environment.run(["apply".as_ref(), plan.as_os_str(), "--yes".as_ref(), "-D".as_ref(), "replicas=9".as_ref()]);
    assert!(defined.stderr.contains("-D, --only and --stack cannot be used with a saved plan"), "{defined:#?}");
    environment.ok(apply);
    cluster.until("four replicas are healthy", |status| all_healthy(status) && replicas(status).len() == 4);
    cluster.stop();
}
