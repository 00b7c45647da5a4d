//! The real Prometheus drives a cluster. Its history is backfilled, because simulated nodes have no metrics.

use std::fmt::Write as _;
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use icefield_lab::{require, reserve_port};
use serde_json::{Value, json};

use super::scheduler::{install, nodes};
use super::{KubernetesLab, assert_has, is_ready, text};
use crate::common::secure::wait_for;
use crate::common::{get, output};
use crate::system::observe::Helper;

const NODES: [(&str, &str, &str); 4] = [("n1", "a", "x"), ("n2", "a", "x"), ("n3", "b", "x"), ("n4", "b", "x")];

const FILE: &str = r#"
cluster("lab")
if var("mesh", default = False):
    mesh()
def app(name, **more):
    service(name, run = container("app:1"), cpu = "100m", ports = {"http": dynamic()}, **more)
app("web", replicas = auto(min = 4, max = var("max", default = 9)), spread = [spread("node")], env = {"RELEASE": var("release", default = "1")})
app("hot", replicas = 2, layout = "packed")
"#;

/// Series in the OpenMetrics format that end now.
struct History {
    now: u64,
    text: String,
}

impl History {
    /// Creates the history of healthy nodes, of which node_exporter reports on `monitored`.
    fn new(monitored: &[&str]) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let mut history = Self { now, text: String::new() };
        for node in monitored {
            history.add(&format!(r#"node_time_seconds{{instance="{node}:9100"}}"#), 60, |age| (now - age * 60) as f64);
        }
        history
    }

    /// Adds a sample for each of the last `minutes`. `value` gets its age in minutes.
    fn add(&mut self, series: &str, minutes: u64, value: impl Fn(u64) -> f64) {
        for age in (0..=minutes).rev() {
            writeln!(self.text, "{series} {} {}", value(age), self.now - age * 60).unwrap();
        }
    }

    /// Adds an hour of I/O errors on n1, as node-problem-detector counts them.
    fn with_disk_errors(mut self) -> Self {
        self.add(r#"problem_counter{reason="IOError",node="n1"}"#, 60, |age| (60 - age) as f64);
        self
    }

    /// Starts a Prometheus with this history. Returns it with its URL.
    fn serve(self, lab: &KubernetesLab) -> (Helper, String) {
        require::programs(&["prometheus", "promtool"]);
        let address = reserve_port().unwrap().to_string();
        let file = lab.environment.write("history.txt", &(self.text + "# EOF\n"));
        let data = lab.environment.path(&address);
        let backfill = ["tsdb", "create-blocks-from", "--max-block-duration=200h", "openmetrics"];
        output(Command::new("promtool").args(backfill).arg(file).arg(&data));
        let mut command = Command::new("prometheus");
        command
            .arg("--config.file")
            .arg(lab.environment.write("prometheus.yml", ""))
            .arg("--storage.tsdb.path")
            .arg(data);
        let prometheus = Helper::start(command.args(["--web.listen-address", &address]).stderr(Stdio::null()));
        let url = format!("http://{address}");
        wait_for("Prometheus", || get(&format!("{url}/-/ready")).is_some_and(|text| text.contains("is Ready")));
        (prometheus, url)
    }
}

fn sync(lab: &KubernetesLab, url: &str, more: &[&str]) -> String {
    lab.environment.ok(["kubernetes", "sync", "--prometheus", url].iter().chain(more))
}

fn predicted_risk(lab: &KubernetesLab, node: &str) -> Value {
    lab.api.get(&format!("/api/v1/nodes/{node}"))["metadata"]["annotations"]["icefield.dev/predicted-risk"].clone()
}

#[test]
fn metrics_mark_nodes_reserve_capacity_and_move_pods() {
    let lab = KubernetesLab::start(&NODES);
    let _scheduler = install(&lab);
    lab.environment.write("icefield.star", FILE);
    lab.expect(0, "apply --yes");
    wait_for("the autoscaler's minimum", || lab.pods("web").iter().filter(|pod| is_ready(pod)).count() == 4);
    assert_eq!([nodes(&lab, "web").len(), nodes(&lab, "hot").len()], [4, 1]);

    let mut history = History::new(&["n1", "n2", "n3", "n4"]).with_disk_errors();
    for pod in lab.pods("hot") {
        let labels = format!(r#"namespace="lab",pod="{}",container="hot""#, text(&pod["metadata"]["name"]));
        history
            .add(&format!("container_cpu_usage_seconds_total{{{labels}}}"), 60, |age| 2.0 * 60.0 * (60 - age) as f64);
    }
    // On each of the last days, a rush began half an hour from now.
    let desired =
        r#"kube_horizontalpodautoscaler_status_desired_replicas{namespace="lab",horizontalpodautoscaler="web"}"#;
    history.add(desired, 3 * 1_440 + 10, |age| if (1_200..1_410).contains(&(age % 1_440)) { 7.0 } else { 4.0 });
    let (prometheus, url) = history.serve(&lab);

    // Two pods that use two cores each overload their node, whatever they request.
    let moves = |more: &str| {
        let plan: Value =
            serde_json::from_str(&lab.expect(0, &format!("cluster rebalance --json --seconds 2{more}"))).unwrap();
        plan["moves"].as_array().unwrap().iter().filter(|one| one["pod"].to_string().contains("hot")).count()
    };
    assert_eq!(moves(""), 0);
    for solver in ["search", "bifurcation", "auto", "qaoa"] {
        assert!(moves(&format!(" --prometheus {url} --solver {solver}")) > 0, "{solver}");
    }

    // Another tool's lower mark neither hides the prediction, nor is it overwritten.
    lab.api.ok(
        "PATCH",
        "/api/v1/nodes/n1",
        &json!({ "metadata": { "annotations": { "icefield.dev/risk": "raised" } } }),
    );
    let synced = sync(&lab, &url, &["--ahead", "1h", "--rebalance"]);
    assert_has(&synced, &["n1: high risk of failure: disk errors", "lab/web: reserved capacity for 3 more replicas"]);
    assert!(!nodes(&lab, "web").contains("n1") && nodes(&lab, "hot").len() == 2, "{synced}");
    let placeholders = || lab.api.list("/api/v1/pods?labelSelector=icefield-reservation");
    wait_for("the placeholders", || placeholders().iter().filter(|pod| is_ready(pod)).count() == 3);
    assert_has(&sync(&lab, &url, &["--ahead", "1h"]), &["No changes."]);

    lab.expect(0, "apply --yes -Dmax=5");
    assert_has(&sync(&lab, &url, &["--ahead", "1h"]), &["reserved capacity for 1 more"]);

    drop(prometheus);
    assert_has(&lab.environment.run(["kubernetes", "sync", "--prometheus", &url]).stderr, &["cannot reach Prometheus"]);
    let (_prometheus, url) = History::new(&["n2", "n3", "n4"]).serve(&lab);
    assert_has(&sync(&lab, &url, &[]), &["n1: has no recent metrics", "reserved capacity for 0 more"]);
    assert_eq!(predicted_risk(&lab, "n1"), "high");
    let (_prometheus, url) = History::new(&["n1", "n2", "n3", "n4"]).serve(&lab);
    let repeated = ["kubernetes", "sync", "--prometheus", &url, "--every", "1s"];
    let _repeated = Helper::start(lab.environment.command().args(repeated));
    wait_for("the mark's removal", || predicted_risk(&lab, "n1").is_null());
    let mark = json!({ "icefield.dev/predicted-risk": "high" });
    lab.api.ok("PATCH", "/api/v1/nodes/n1", &json!({ "metadata": { "annotations": mark } }));
    wait_for("the next pass", || predicted_risk(&lab, "n1").is_null());
    assert_eq!(lab.api.get("/api/v1/nodes/n1")["metadata"]["annotations"]["icefield.dev/risk"], "raised");
}

#[test]
#[ignore = "needs the published CRDs in ICEFIELD_CRDS"]
fn istio_weights_leave_a_zone_at_risk_and_survive_an_apply() {
    let lab = KubernetesLab::start(&NODES);
    lab.install_crds();
    let _scheduler = install(&lab);
    lab.environment.write("icefield.star", FILE);
    lab.expect(0, "apply --yes -Dmesh=True --istio sidecar");
    wait_for("the autoscaler's minimum", || lab.pods("web").iter().filter(|pod| is_ready(pod)).count() == 4);
    let setting = || {
        let rule = lab.api.get("/apis/networking.istio.io/v1/namespaces/lab/destinationrules/web");
        rule["spec"]["trafficPolicy"]["loadBalancer"]["localityLbSetting"].clone()
    };
    let all = ["n1", "n2", "n3", "n4"];
    let (_prometheus, url) = History::new(&all).with_disk_errors().serve(&lab);
    assert_has(&sync(&lab, &url, &[]), &["lab/web: traffic shifted"]);
    let weights = json!([
        { "from": "r/a/*", "to": { "r/a/*": 55, "r/b/*": 45 } },
        { "from": "r/b/*", "to": { "r/a/*": 1, "r/b/*": 99 } },
    ]);
    assert_eq!(setting(), json!({ "enabled": true, "distribute": weights }));
    assert_has(&lab.expect(0, "apply --yes -Dmesh=True --istio sidecar"), &["No changes."]);
    assert_eq!(setting()["distribute"], weights);

    let (_prometheus, url) = History::new(&all).serve(&lab);
    sync(&lab, &url, &[]);
    assert_eq!(setting(), json!({ "enabled": true }));
}
