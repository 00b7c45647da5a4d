//! Icefield's Kubernetes scheduler, running with only its own RBAC permissions.

use std::collections::BTreeSet;
use std::process::{Child, Command};

use icefield_lab::reserve_port;
use icefield_lab::time::{Chrony, ServerFaults, TimeServer};
use serde_json::{Value, json};

use super::{KubernetesLab, assert_has, is_ready, text, variable};
use crate::common::output;
use crate::common::secure::wait_for;

const FILE: &str = r#"
cluster("lab")
def app(name, **more):
    service(name, run = container("app:1"), cpu = "500m", ports = {"http": dynamic()}, **more)
app("web", replicas = var("web", default = 4), spread = [spread("node")], env = {"RELEASE": var("release", default = "1")},
    update = canary(bake_time = "1s"))
app("cache", replicas = 3, layout = "packed", require = {"tier": "back"})
app("helper", affinity = ["cache"])
app("db", volumes = {"data": volume()})
"#;

const NODES: [(&str, &str, &str); 4] =
    [("n1", "a", "front"), ("n2", "b", "front"), ("n3.example.com", "a", "back"), ("n4", "b", "back")];

/// A running instance, and the address of its webhook.
pub(super) struct Instance(Child, String);

impl Drop for Instance {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Instance {
    fn start(lab: &KubernetesLab, address: &str) -> Self {
        let mut command = lab.environment.command();
        let (_, kubeconfig) = lab.plane.login("icefield-system", "icefield-scheduler");
        let instance = Self(
            command
                .args(["kubernetes", "scheduler", "run", "--listen", address])
                .env("KUBECONFIG", kubeconfig)
                .spawn()
                .unwrap(),
            address.into(),
        );
        wait_for("the instance to listen", || instance.metric("leader").is_some());
        instance
    }

    fn metric(&self, name: &str) -> Option<u64> {
        let metrics = Command::new("curl")
            .args(["-sk", "--max-time", "5", &format!("https://{}/metrics", self.1)])
            .output()
            .unwrap();
        String::from_utf8_lossy(&metrics.stdout)
            .lines()
            .find_map(|line| line.strip_prefix(&format!("icefield_scheduler_{name} "))?.parse().ok())
    }

    fn signal(&self, name: &str) {
        output(Command::new("kill").args([&format!("-{name}"), &self.0.id().to_string()]));
    }
}

/// Installs the scheduler, and starts an instance that becomes the leader.
pub(super) fn install(lab: &KubernetesLab) -> Instance {
    lab.environment.write("icefield.star", FILE);
    let address = reserve_port().unwrap().to_string();
    lab.environment.ok(["kubernetes", "scheduler", "install", "--address", &address]);
    let instance = Instance::start(lab, &address);
    wait_for("the instance to lead", || instance.metric("leader") == Some(1));
    instance
}

pub(super) fn nodes(lab: &KubernetesLab, service: &str) -> BTreeSet<String> {
    lab.pods(service).iter().map(|pod| text(&pod["spec"]["nodeName"]).to_owned()).collect()
}

fn reason(pod: &Value) -> &str {
    text(&pod["metadata"]["annotations"]["icefield.dev/reason"])
}

/// Creates a pod without a controller, and returns it as admitted.
fn bare_pod(lab: &KubernetesLab, name: &str) -> Value {
    let labels = json!({ "icefield.dev/placement": "engine", "icefield.dev/service": "bare" });
    let pod = json!({ "metadata": { "name": name, "labels": labels }, "spec": { "containers": [{ "name": "c", "image": "app:1" }] } });
    lab.api.ok("POST", "/api/v1/namespaces/lab/pods", &pod)
}

#[test]
fn the_scheduler_places_explains_and_rebalances() {
    let lab = KubernetesLab::start(&NODES);
    let scheduler = install(&lab);
    lab.expect(0, "apply --yes");
    assert_eq!((nodes(&lab, "web").len(), nodes(&lab, "cache").len()), (4, 1));
    assert_eq!(nodes(&lab, "helper"), nodes(&lab, "cache"));
    for pod in lab.pods("web") {
        let terms = &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"];
        assert_eq!(terms[0]["matchFields"][0]["values"], json!([pod["spec"]["nodeName"]]), "{pod}");
    }
    assert_has(reason(&lab.pods("db")[0]), &["delegated to kube-scheduler because its volumes"]);
    assert_has(&lab.expect(0, "explain cache"), &["cache/2 is on", "packed", "require tier=back"]);
    let pod = lab.pods("cache")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    let explained = lab.expect(0, &format!("explain {pod}"));
    assert!(explained.contains(&pod) && explained.matches(" is on ").count() == 1, "{explained}");

    // Only the scheduler watches this update.
    assert!(!lab.expect(0, "apply --yes --no-wait -Drelease=2").contains("scheduler is not running"));
    wait_for("the update", || lab.expect(0, "status web").contains(" done"));
    assert!(lab.pods("web").iter().all(|pod| variable(pod, "RELEASE") == "2"));

    let failing = nodes(&lab, "web").into_iter().find(|node| ["n1", "n2"].contains(&node.as_str())).unwrap();
    lab.api.ok(
        "PATCH",
        &format!("/api/v1/nodes/{failing}"),
        &json!({ "metadata": { "annotations": { "icefield.dev/risk": "high" } } }),
    );
    let budget = "/apis/policy/v1/namespaces/lab/poddisruptionbudgets/web";
    lab.api.ok("PATCH", budget, &json!({ "spec": { "maxUnavailable": 0 } }));
    assert_has(&lab.expect(4, "cluster rebalance --yes --seconds 1 --timeout 2s"), &["PodDisruptionBudget"]);
    assert!(nodes(&lab, "web").contains(&failing));
    lab.api.ok("PATCH", budget, &json!({ "spec": { "maxUnavailable": 1 } }));
    lab.expect(0, "cluster rebalance --yes --seconds 1");
    assert!(!nodes(&lab, "web").contains(&failing));
    assert!(lab.pods("web").iter().any(|pod| reason(pod) == "moved by a rebalancing"));
    assert!(scheduler.metric("pods_placed_total") >= Some(8));

    let own = lab.api.with_token(&lab.plane.login("icefield-system", "icefield-scheduler").0);
    for (method, path) in [
        ("GET", "/api/v1/namespaces/lab/secrets/x"),
        ("GET", "/api/v1/namespaces/icefield-system/secrets"),
        ("GET", "/api/v1/configmaps"),
        ("POST", "/api/v1/namespaces/lab/pods"),
        ("POST", "/api/v1/namespaces/lab/pods/db-0/exec"),
        ("PATCH", "/api/v1/nodes/n1"),
        ("PATCH", "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-scheduler"),
    ] {
        assert_eq!(own.send(method, path, &json!({})).0, 403, "{method} {path}");
    }
    a_pod_goes_to_the_node_with_a_good_clock(&lab);
}

fn a_pod_goes_to_the_node_with_a_good_clock(lab: &KubernetesLab) {
    let server = TimeServer::start(ServerFaults { dispersion: 0.06, ..ServerFaults::default() });
    let chrony = Chrony::start(Chrony::free_address(), &server.line(), &[]);
    let arguments = ["kubernetes", "scheduler", "clock", "--node", "n2", "--chrony", &chrony.address.to_string()];
    let labeller = Instance(lab.environment.command().args(arguments).spawn().unwrap(), String::new());
    let label = || lab.api.get("/api/v1/nodes/n2")["metadata"]["labels"]["icefield.dev/clock-error-ns"].clone();
    wait_for("the label", || label() == "100000000");
    let file =
        "cluster(\"timed\")\nservice(\"stamp\", run = container(\"app:1\"), require = {\"clock\": at_most(\"500ms\")})";
    lab.environment.write("timed.star", file);
    lab.expect(0, "apply timed.star --yes");
    assert_eq!(nodes(lab, "stamp"), ["n2".to_owned()].into());
    labeller.signal("TERM");
    wait_for("the label's removal", || label().is_null());
}

#[test]
fn pods_are_not_blocked_while_the_scheduler_is_down() {
    let lab = KubernetesLab::start(&NODES);
    let first = install(&lab);
    lab.expect(0, "apply --yes");
    // The API server only reaches the first address. The instance there is a follower, and gates pods for a dead leader.
    let leader = Instance::start(&lab, &reserve_port().unwrap().to_string());
    let address = first.1.clone();
    first.signal("TERM");
    wait_for("the Lease to be handed over", || leader.metric("leader") == Some(1));
    drop(first);
    let follower = Instance::start(&lab, &address);
    let mut names = (0..).map(|number| format!("pod-{number}"));
    wait_for("the follower to gate", || bare_pod(&lab, &names.next().unwrap())["spec"]["schedulingGates"].is_array());
    leader.signal("KILL");
    assert!(bare_pod(&lab, "orphan")["spec"]["schedulingGates"].is_array());
    wait_for("the gate to be lifted", || {
        lab.api.get("/api/v1/namespaces/lab/pods/orphan")["spec"]["nodeName"].is_string()
    });
    assert_eq!(follower.metric("leader"), Some(1));

    // The engine does not know this pod's cross-namespace anti-affinity, and chooses a node that kube-scheduler rejects.
    let term =
        json!({ "topologyKey": "tier", "namespaceSelector": {}, "labelSelector": { "matchLabels": { "team": "a" } } });
    let containers = json!([{ "name": "c", "image": "app:1" }]);
    let far = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
    let old = json!({ "nodeName": "n1", "containers": containers, "affinity": { "podAntiAffinity": far } });
    lab.api.ok("POST", "/api/v1/namespaces/default/pods", &json!({ "metadata": { "name": "old" }, "spec": old }));
    let wish = json!([{ "weight": 100, "preference": { "matchExpressions": [{ "key": "tier", "operator": "In", "values": ["front"] }] } }]);
    let affinity = json!({ "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": wish } });
    let labels = json!({ "team": "a", "icefield.dev/service": "picky" });
    let template =
        json!({ "metadata": { "labels": labels }, "spec": { "containers": containers, "affinity": affinity } });
    lab.api.ok(
        "PATCH",
        "/api/v1/namespaces/lab",
        &json!({ "metadata": { "labels": { "icefield.dev/placement": "engine" } } }),
    );
    wait_for("the namespace's label to count", || {
        let pod = json!({ "metadata": { "name": "trial" }, "spec": { "containers": containers } });
        lab.api.ok("POST", "/api/v1/namespaces/lab/pods?dryRun=All", &pod)["spec"]["schedulingGates"].is_array()
    });
    // This pod has no room for the scheduler's annotations.
    let full = json!({ "name": "full", "annotations": { "x": "y".repeat((256 << 10) - 10) } });
    let full = lab.api.ok(
        "POST",
        "/api/v1/namespaces/lab/pods",
        &json!({ "metadata": full, "spec": { "containers": containers } }),
    );
    assert!(full["spec"]["schedulingGates"].is_array());
    wait_for("its gate to be lifted", || {
        lab.api.get("/api/v1/namespaces/lab/pods/full")["spec"]["nodeName"].is_string()
    });
    let picky = json!({ "metadata": { "name": "picky" }, "spec": { "selector": { "matchLabels": labels }, "template": template } });
    lab.api.ok("POST", "/apis/apps/v1/namespaces/lab/deployments", &picky);
    wait_for("the refused pod to be replaced", || lab.pods("picky").iter().any(is_ready));
    assert_eq!(follower.metric("pods_replaced_total"), Some(1));

    follower.signal("STOP");
    assert!(bare_pod(&lab, "ordinary")["spec"]["schedulingGates"].is_null());
    drop(follower);
    lab.expect(0, "apply --yes -Dweb=5");
    assert_has(&lab.environment.ok(["kubernetes", "scheduler", "uninstall"]), &["uninstalled"]);
    lab.environment.ok(["kubernetes", "scheduler", "install", "--image", "example.com/icefield:1"]);
    wait_for("its own pods", || {
        lab.api.list("/api/v1/namespaces/icefield-system/pods").iter().filter(|pod| is_ready(pod)).count() == 2
    });
}
