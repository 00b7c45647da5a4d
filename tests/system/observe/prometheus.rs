//! The real Prometheus scrapes a cluster with TLS, and evaluates its rules.

use std::fs;
use std::process::{Command, Stdio};

use icefield_api::percent_encode;
use icefield_lab::require;
use serde_json::Value;

use super::{Helper, busy_service};
use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{get, request_with};

/// The metrics that the dashboards "Kubernetes / Views" ask for, besides those of node_exporter. Ingresses, autoscalers and network
/// policies have no counterpart.
const VIEWS: &str = "container_cpu_cfs_throttled_seconds_total container_cpu_usage_seconds_total container_memory_working_set_bytes
    container_network_receive_bytes_total container_network_receive_errors_total container_network_receive_packets_dropped_total
    container_network_receive_packets_total container_network_transmit_bytes_total container_network_transmit_errors_total
    container_network_transmit_packets_dropped_total container_network_transmit_packets_total container_oom_events_total
    kube_configmap_info kube_daemonset_labels kube_deployment_labels kube_deployment_status_replicas_available
    kube_deployment_status_replicas_unavailable kube_endpoint_info kube_namespace_created kube_namespace_labels kube_node_info
    kube_persistentvolumeclaim_info kube_pod_container_info kube_pod_container_resource_limits kube_pod_container_resource_requests
    kube_pod_container_status_last_terminated_exitcode kube_pod_container_status_last_terminated_reason
    kube_pod_container_status_ready kube_pod_container_status_restarts_total kube_pod_container_status_running
    kube_pod_container_status_terminated kube_pod_container_status_waiting kube_pod_container_status_waiting_reason kube_pod_info
    kube_pod_status_phase kube_pod_status_qos_class kube_pod_status_reason kube_pod_status_scheduled kube_secret_info
    kube_service_info kube_statefulset_labels kubelet_volume_stats_capacity_bytes kubelet_volume_stats_inodes
    kubelet_volume_stats_inodes_used kubelet_volume_stats_used_bytes machine_cpu_cores machine_memory_bytes";

const OTHERS: &str = r#"
node("n1", cpu = 4, memory = "4GiB")
service("exporter", daemon = True, cpu = "100m", memory = "128MiB", ports = {"http": dynamic()}, metrics = http("/metrics", port = "http"),
    run = exec(["prometheus-node-exporter", "--web.listen-address=$ICEFIELD_ADDRESS:$PORT_HTTP", "--collector.disable-defaults",
        "--collector.uname"]))
service("db", run = exec(["sleep", "999"]), cpu = "100m", volumes = {"data": volume()}, env = {"KEY": secret("key")},
    files = [file("db.conf", content = "x")])
service("crashing", run = exec(["false"]), cpu = "100m", update = rolling(rollback = False))
service("huge", run = exec(["true"]), cpu = 99)
slo("there", service = "db", objective = 99.5)
"#;

/// Starts the cluster, and a Prometheus at `address` with what the commands write.
fn start(address: &str) -> (LocalCluster, Helper) {
    let mut cluster = LocalCluster::start();
    let token = cluster.token(&["auth", "join-token", "create", "--as-server"]);
    cluster.server("s2", &["--join", &cluster.url("s1"), "--token", &token]);
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n1"]);
    let direct = cluster.address("direct");
    cluster.agent("n1", &["s1"], &["--join", &token, "--metrics", &direct]);
    cluster.wait_for_heartbeat(&["n1"]);
    cluster
        .until("two servers", &["cluster", "member", "list", "--json"], |answer| answer["servers"][1]["voter"] == true);
    let environment = &cluster.environment;
    let fleet = format!("cluster(\"c\")\ntelemetry(prometheus = prometheus(\"http://{address}\"))");
    environment.write("icefield.star", &format!("{fleet}{OTHERS}{}", busy_service(environment, "")));
    environment.ok(["secret", "set", "key", "--file", "errors"]);
    environment.ok(["apply", "--yes", "--no-wait", "--allow-unplaced"]);
    environment.ok(["cluster", "metrics", "prometheus", "--out", "p"]);
    environment.write("p/token", &cluster.token(&["auth", "token", "create", "prometheus", "--role", "viewer"]));
    for (target, directory) in [("prometheus", "p/rules"), ("grafana", "grafana"), ("openslo", "openslo")] {
        environment.ok(["compile", "--target", target, "--out", directory]);
    }
    let config = environment.path("p/prometheus.yml");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace("15s", "1s")).unwrap();
    let checked = Command::new("promtool").args(["check", "config"]).arg(&config).output().unwrap();
    assert!(
        checked.status.success() && String::from_utf8_lossy(&checked.stdout).contains("2 rule files"),
        "{checked:?}"
    );
    let mut prometheus = Command::new("prometheus");
    prometheus.arg("--config.file").arg(config).arg("--storage.tsdb.path").arg(environment.path("p/data"));
    let prometheus = Helper::start(prometheus.args(["--web.listen-address", address]).stderr(Stdio::null()));
    wait_for("the agent's own port", || {
        get(&format!("http://{direct}/metrics")).is_some_and(|text| text.contains(r#"pod="web-1""#))
    });
    // A replica is listed before it listens, and a node's metrics are kept for a moment.
    for (of, expected) in [("--node=n1", r#"pod="web-1""#), ("web/1", "queue_length 7")] {
        wait_for(expected, || environment.run(["cluster", "metrics", "show", of]).stdout.contains(expected));
    }
    assert!(environment.ok(["cluster", "metrics", "show"]).contains("kube_pod_info"));
    (cluster, prometheus)
}

#[test]
fn prometheus_finds_everything_and_raises_the_alert() {
    require::programs(&["prometheus", "prometheus-node-exporter", "python3"]);
    let address = format!("127.0.0.1:{}", icefield_lab::reserve_port().unwrap().port());
    let (cluster, prometheus) = start(&address);
    let environment = &cluster.environment;
    let query = |text: &str| -> Vec<Value> {
        let url = format!("http://{address}/api/v1/query?query={}", percent_encode(&text));
        // An HTTP/1.1 response may be chunked, with the JSON on its own line.
        let answer = get(&url)
            .unwrap_or_default()
            .split("\r\n")
            .filter(|part| u32::from_str_radix(part, 16).is_err())
            .collect::<String>();
        serde_json::from_str::<Value>(&answer).unwrap_or_default()["data"]["result"]
            .as_array()
            .cloned()
            .unwrap_or_default()
    };
    let holds = |text: &str| wait_for(text, || !query(text).is_empty());
    holds("count(up == 1) == 6");
    VIEWS.split_whitespace().for_each(|name| holds(&format!(r#"last_over_time({name}{{cluster="c"}}[1m])"#)));
    holds(r#"container_cpu_usage_seconds_total{namespace="default", pod="web-0", node="n1", image!=""}"#);
    holds(r#"node_uname_info{cluster="c", nodename="n1"}"#);
    holds("sum(icefield_raft_leader) == 1 and count(kube_node_info) == 1");
    for name in ["cluster", "service", "objectives"] {
        let dashboard: Value =
            serde_json::from_slice(&fs::read(environment.path(&format!("grafana/{name}.json"))).unwrap()).unwrap();
        for target in
            dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap())
        {
            let values =
                [("$cluster", "c"), ("$namespace", "default"), ("$service", "web"), ("$__rate_interval", "1m")];
            holds(
                &values
                    .iter()
                    .fold(target["expr"].as_str().unwrap().to_owned(), |text, (name, value)| text.replace(name, value)),
            );
        }
    }
    assert!(fs::read_to_string(environment.path("openslo/web.checkout.yaml")).unwrap().contains("target: 0.99}"));

    holds(r#"icefield:slo_budget_left{slo="checkout"} > 0.99"#);
    assert!(query("ALERTS").is_empty());
    environment.write("errors", "1");
    holds(r#"ALERTS{alertstate="firing", severity="page", service="web", slo="checkout"}"#);

    // The proxy of `icefield dashboard` exposes the API without TLS.
    let mut relay = Helper::start(environment.command().arg("dashboard").stdout(Stdio::piped()).stderr(Stdio::null()));
    let mut printed = String::new();
    std::io::BufRead::read_line(&mut std::io::BufReader::new(relay.0.stdout.take().unwrap()), &mut printed).unwrap();
    let (url, token) = printed.trim().split_once("/#token=").unwrap();
    let series = |head: &str| request_with(&format!("{url}/v1/series?service=web&since=1m"), "GET", head, "");
    assert_eq!(series("").0, 401);
    let from = |source: &str| {
        series(&format!("Authorization: Bearer {token}\r\n")).1.contains(&format!(r#""source":"{source}""#))
    };
    wait_for("a chart from Prometheus", || from("prometheus"));
    drop(prometheus);
    wait_for("a chart from the history", || from("fallback"));
}
