//! The second half of the conformance suite: what survives a kill and what an update does, with simulated nodes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{KubernetesLab, is_ready, text};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, kill};
use crate::platforms::conformance::{Observations, check_table};

const FILE: &str = r#"
cluster("conformance")
for name, zone in [("n1", "a"), ("n2", "a"), ("n3", "b")]:
    node(name, cpu = 4, memory = "4GiB", labels = {"zone": zone, "tier": "any"})
step = var("step", default = 0)
def system(name, state = "fine", **more):
    service(name, run = exec(["./run"], package = directory("app")), env = {"STATE": state}, **more)
system("spread", replicas = 4, spread = [spread("zone")])
system("daemon", daemon = True)
system("rolling", "new" if step >= 1 else "old", replicas = 2)
system("switch", "new" if step >= 1 else "old", replicas = 2, update = blue_green(scale_down_delay = "1s"))
system("scaled", replicas = 3 if step >= 1 else 2)
system("ruled", require = {"tier": "any"} if step >= 1 else {})
if step == 0:
    system("removed")
system("faulty", "broken" if step == 2 else "fine", replicas = 2, update = rolling(deadline = "8s" if step == 2 else "1m"))
system("canary", "new" if step >= 3 else "old", replicas = 3, update = canary(manual_promotion = True))
"#;

const RUN: &str = "#!/bin/sh\ntest \"$STATE\" != broken && exec sleep 100000\n";

/// A healthy replica: an ID that changes when it restarts, and its node.
type Replica = (String, String);

/// The platform-specific operations.
trait Cluster {
    /// Runs a command, and returns its exit code.
    fn run(&self, command: &str) -> i32;
    fn replicas(&self, service: &str) -> BTreeSet<Replica>;
    fn kill_replica(&self, replica: &Replica);
    fn lose_node(&self, node: &str);
}

impl Cluster for (&TestEnvironment, &DevCluster) {
    fn run(&self, command: &str) -> i32 {
        self.0.run(command.split(' ')).code.unwrap()
    }

    fn replicas(&self, service: &str) -> BTreeSet<Replica> {
        let status = self.1.status();
        let own = status["services"].as_array().unwrap().iter().filter(|own| own["name"] == service);
        let healthy =
            own.flat_map(|own| own["replicas"].as_array().unwrap()).filter(|replica| replica["state"] == "healthy");
        healthy.map(|replica| (replica["pid"].to_string(), text(&replica["node"]).into())).collect()
    }

    fn kill_replica(&self, (pid, _): &Replica) {
        kill(&pid.parse().unwrap());
    }

    fn lose_node(&self, node: &str) {
        self.0.ok(["dev", "kill-node", node]);
    }
}

impl Cluster for KubernetesLab {
    fn run(&self, command: &str) -> i32 {
        self.environment.run(command.split(' ').chain(["--on", "kubernetes"])).code.unwrap()
    }

    fn replicas(&self, service: &str) -> BTreeSet<Replica> {
        let replica = |pod: Value| (text(&pod["metadata"]["name"]).into(), text(&pod["spec"]["nodeName"]).into());
        self.pods(service).into_iter().filter(is_ready).map(replica).collect()
    }

    fn kill_replica(&self, (name, _): &Replica) {
        self.api.ok("DELETE", &format!("/api/v1/namespaces/conformance/pods/{name}"), &Value::Null);
    }

    fn lose_node(&self, node: &str) {
        // Kubernetes also evicts pods from an unreachable node with such a taint, but only after five minutes.
        let taints = json!([{ "key": "lost", "effect": "NoExecute" }]);
        self.api.ok("PATCH", &format!("/api/v1/nodes/{node}"), &json!({ "spec": { "taints": taints } }));
    }
}

fn observe(cluster: &impl Cluster) -> Observations {
    let change = |before: &BTreeSet<Replica>, service: &str| {
        let after = cluster.replicas(service);
        format!("{} stay, {} are new", after.intersection(before).count(), after.difference(before).count())
    };
    let apply = |step: u8| cluster.run(&format!("apply --yes -Dstep={step}"));
    assert_eq!(apply(0), 0);
    let in_b = cluster.replicas("spread").iter().filter(|(_, node)| node == "n3").count();
    let daemon: BTreeSet<String> = cluster.replicas("daemon").into_iter().map(|(_, node)| node).collect();
    let mut seen = vec![
        ("four replicas over two zones", format!("{} and {in_b}", 4 - in_b)),
        ("a daemon", Vec::from_iter(daemon).join(", ")),
    ];

    let changed = [
        ("a rolling update", "rolling"),
        ("a blue/green update", "switch"),
        ("one more replica", "scaled"),
        ("a new rule that holds already", "ruled"),
        ("a service that is removed", "removed"),
    ];
    let before = changed.map(|(_, service)| cluster.replicas(service));
    let code = apply(1);
    seen.extend(
        changed
            .iter()
            .zip(&before)
            .map(|((what, service), before)| (*what, format!("exit code {code}; {}", change(before, service)))),
    );

    let before = cluster.replicas("faulty");
    let code = apply(2);
    seen.push(("an update that never becomes healthy", format!("exit code {code}; {}", change(&before, "faulty"))));

    let before = cluster.replicas("canary");
    let code = apply(3);
    seen.push(("a canary that waits for a person", format!("exit code {code}; {}", change(&before, "canary"))));
    assert_eq!([cluster.run("rollout promote canary"), apply(3)], [0, 0]);
    seen.push(("the same, confirmed", change(&before, "canary")));

    let before = cluster.replicas("spread");
    let victim = before.first().unwrap();
    cluster.kill_replica(victim);
    wait_for("the replacement", || {
        Some(cluster.replicas("spread")).is_some_and(|now| now.len() == 4 && !now.contains(victim))
    });
    seen.push(("a replica is killed", change(&before, "spread")));

    let before = cluster.replicas("spread");
    cluster.lose_node("n3");
    wait_for("the replicas to move", || {
        cluster.replicas("spread").iter().filter(|(_, node)| node != "n3").count() == 4
    });
    seen.push(("a zone is lost", change(&before, "spread")));
    seen
}

fn declare(environment: &TestEnvironment) {
    environment.write("icefield.star", FILE);
    environment.write("app/.keep", "");
    icefield_lab::write_script(&environment.path("app/run"), RUN);
}

#[test]
fn kills_and_updates_have_the_same_outcome_on_both_platforms() {
    let lab = KubernetesLab::start(&[("n1", "a", "any"), ("n2", "a", "any"), ("n3", "b", "any")]);
    let environment = TestEnvironment::new();
    [&environment, &lab.environment].into_iter().for_each(declare);
    let cluster = DevCluster::start(&environment, &environment.path("icefield.star"), None);
    let (own, other) = std::thread::scope(|scope| {
        let other = scope.spawn(|| observe(&lab));
        (observe(&(&environment, &cluster)), other.join().unwrap())
    });
    cluster.stop();
    check_table("kubernetes/lifecycle", "Kubernetes", &own, &other);
}
