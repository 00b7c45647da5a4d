//! Dashboards for Grafana, in its classic JSON.

use std::collections::BTreeSet;

use icefield_spec::{MetricsEndpoint, Spec};
use serde_json::{Value, json};

use super::NamedText;
use crate::queries::{Requests, replica_charts, resource_charts};

const WINDOW: &str = "$__rate_interval";
const CLUSTER: &str = r#"cluster="$cluster""#;
const SERVICE: &str = r#"cluster="$cluster",namespace="$namespace",service="$service""#;

/// A chart: its title, its unit, and its lines, each with a legend and a query.
type Panel = (&'static str, &'static str, Vec<(&'static str, String)>);

/// Returns the dashboards of a cluster, of a service, and of all SLOs.
pub fn grafana_dashboards(spec: &Spec) -> Vec<NamedText> {
    let declared = spec.services.values().filter_map(|service| service.metrics.as_ref()?.request_metric.as_deref());
    let names: BTreeSet<&str> = declared.chain(MetricsEndpoint::REQUEST_METRICS).collect();
    let requests = Requests { names: Vec::from_iter(names).join("|"), matchers: SERVICE.into() };
    let objectives = [("Error budget left", "percentunit", "slo_budget_left"), ("Burn rate", "none", "slo_burn_rate")];
    let objectives = objectives.map(|(title, unit, name)| {
        (title, unit, vec![("{{service}} {{slo}}", format!("icefield:{name}{{{CLUSTER}}}"))])
    });
    vec![
        dashboard("cluster", &["cluster"], cluster()),
        dashboard("service", &["cluster", "namespace", "service"], service(&requests)),
        dashboard("objectives", &["cluster"], objectives.into()),
    ]
}

fn resources(matchers: &str) -> Vec<Panel> {
    let charts = resource_charts(matchers, WINDOW).into_iter();
    [("CPU time", "none"), ("Memory", "bytes")]
        .into_iter()
        .zip(charts)
        .map(|((title, unit), chart)| (title, unit, vec![chart]))
        .collect()
}

fn cluster() -> Vec<Panel> {
    let one = |title, unit, legend, query: &str| {
        (title, unit, vec![(legend, query.replace("$C", CLUSTER).replace("$W", WINDOW))])
    };
    let own = vec![
        ("Replicas", "none", replica_charts(CLUSTER)),
        one("Nodes", "none", "{{state}}", "max by (state) (icefield_nodes{$C})"),
        one("Unplaced replicas", "none", "unplaced", r#"sum(icefield_service_replicas{$C,state="unplaced"})"#),
        one("Rollouts", "none", "{{state}}", "count by (state) (icefield_rollout_info{$C})"),
        one(
            "Reconcile duration",
            "s",
            "p99",
            "histogram_quantile(0.99, sum by (le) (rate(icefield_decision_seconds_bucket{$C}[$W])))",
        ),
        one("Raft: leader", "none", "{{instance}}", "icefield_raft_leader{$C}"),
        one("Raft: entries applied", "ops", "{{instance}}", "rate(icefield_raft_applied_entries_total{$C}[$W])"),
        one("DNS queries", "reqps", "{{outcome}}", "sum by (outcome) (rate(icefield_dns_queries_total{$C}[$W]))"),
        one(
            "Closures and packages fetched",
            "ops",
            "{{outcome}}",
            "sum by (outcome) (rate(icefield_cache_fetches_total{$C}[$W]))",
        ),
        one("Server memory", "bytes", "{{instance}}", r#"process_resident_memory_bytes{$C,job="icefield-servers"}"#),
    ];
    [resources(CLUSTER), own].concat()
}

fn service(requests: &Requests) -> Vec<Panel> {
    let containers = SERVICE.replace(",service=", ",container=");
    let mut rates = requests.charts(WINDOW);
    let latencies = rates.split_off(2);
    let restarts =
        format!("sum by (pod) (increase(kube_pod_container_status_restarts_total{{{containers}}}[{WINDOW}]))");
    let own = vec![
        ("Requests", "reqps", rates),
        ("Latency", "s", latencies),
        ("Replicas", "none", replica_charts(SERVICE)),
        ("Restarts", "none", vec![("{{pod}}", restarts)]),
    ];
    [own, resources(&containers)].concat()
}

fn dashboard(name: &str, labels: &[&str], panels: Vec<Panel>) -> NamedText {
    let source = json!({"type": "prometheus", "uid": "${datasource}"});
    let mut variables = vec![json!({"name": "datasource", "type": "datasource", "query": "prometheus"})];
    for (at, label) in labels.iter().enumerate() {
        let chosen: Vec<String> = labels[..at].iter().map(|label| format!(r#"{label}="${label}""#)).collect();
        let query = format!("label_values(icefield_service_replicas{{{}}}, {label})", chosen.join(","));
        variables.push(
            json!({"name": label, "type": "query", "datasource": source, "query": query, "refresh": 2, "sort": 1}),
        );
    }
    let panel = |(at, (title, unit, lines)): (usize, Panel)| {
        let targets = lines
            .into_iter()
            .zip('A'..)
            .map(|((legend, query), id)| json!({"refId": id, "expr": query, "legendFormat": legend}));
        json!({
            "id": at + 1,
            "type": "timeseries",
            "title": title,
            "datasource": source,
            "gridPos": {"x": at % 2 * 12, "y": at / 2 * 8, "w": 12, "h": 8},
            "fieldConfig": {"defaults": {"unit": unit}, "overrides": []},
            "targets": targets.collect::<Vec<Value>>(),
        })
    };
    let dashboard = json!({
        "uid": format!("icefield-{name}"),
        "title": format!("Icefield / {name}"),
        "tags": ["icefield"],
        "schemaVersion": 39,
        "refresh": "30s",
        "time": {"from": "now-3h", "to": "now"},
        "templating": {"list": variables},
        "panels": panels.into_iter().enumerate().map(panel).collect::<Vec<_>>(),
    });
    (format!("{name}.json"), format!("{dashboard:#}\n"))
}
