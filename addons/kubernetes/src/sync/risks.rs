//! Scores the warning signs of nodes as Icefield's own servers do, and marks the nodes at risk.

use std::collections::{BTreeMap, BTreeSet};

use icefield::CommandError;
use icefield_api::{FailureSignal, Risk};
use icefield_autoscale::{Member, Risks};
use icefield_spec::Name;
use serde_json::json;

use crate::Kubernetes;
use crate::manifests::{Object, keys};
use crate::model::{PREDICTED_RISK_ANNOTATION, engine_name};
use crate::prometheus::{Prometheus, Series, Times};

/// The annotation with the reason for a predicted risk.
const REASON_ANNOTATION: &str = "icefield.dev/predicted-risk-reason";

/// The time in which a signal counts once, in seconds. It is the range of the queries.
const STEP: u32 = 600;
/// A day, after which the longest-lived signal has a sixteenth of its score.
const STEPS: u32 = 144;

/// Each query has a sample for a node if the signal has occurred. The metrics are those of node_exporter, node-problem-detector and
/// kube-state-metrics.
const SIGNALS: [(FailureSignal, &str); 5] = [
    (
        FailureSignal::MemoryErrors,
        "increase(node_edac_correctable_errors_total[10m]) > 0 or increase(node_edac_uncorrectable_errors_total[10m]) > 0",
    ),
    (FailureSignal::DiskErrors, r#"increase(problem_counter{reason=~"Ext4Error|IOError"}[10m]) > 0"#),
    // The boot time jitters with the clock.
    (FailureSignal::Restarts, "delta(node_boot_time_seconds[10m]) > 60"),
    (FailureSignal::BadClock, "abs(node_time_seconds - timestamp(node_time_seconds)) > 10"),
    // A cordoned node was switched off on purpose.
    (
        FailureSignal::Lost,
        r#"resets(kube_node_status_condition{condition="Ready", status="true"}[10m]) > 0
           unless on (node) max_over_time(kube_node_spec_unschedulable[10m]) == 1"#,
    ),
];

/// Has a series for each node that is monitored.
const MONITORED: &str = r#"node_time_seconds or kube_node_status_condition{condition="Ready", status="true"}"#;

/// Updates the marks of all monitored nodes. Returns the nodes as they are afterwards.
pub(super) async fn mark_nodes(
    api: &Kubernetes,
    prometheus: &Prometheus,
    now: u32,
    report: &mut dyn FnMut(String),
) -> Result<Vec<Object>, CommandError> {
    let mut nodes = api.list("Node", "", "").await?;
    let index = NodeIndex::new(&nodes);
    let monitored: BTreeSet<usize> =
        prometheus.query(MONITORED, Times::at(now)).await?.iter().filter_map(|series| index.find(series)).collect();
    if monitored.is_empty() && !nodes.is_empty() {
        return Err(CommandError::new("Prometheus has no recent metrics of any node, so nothing was changed")
            .hint("let it scrape node_exporter and kube-state-metrics"));
    }
    let times = Times { end: now, step: STEP, count: STEPS };
    let mut signals: BTreeMap<u32, Vec<(usize, FailureSignal)>> = BTreeMap::new();
    for (signal, query) in SIGNALS {
        for series in prometheus.query(query, times).await? {
            let Some(node) = index.find(&series) else { continue };
            series.samples().for_each(|(time, _)| signals.entry(time).or_default().push((node, signal)));
        }
    }
    let risks = replay(&nodes, &signals, times);
    for (at, (node, risk)) in nodes.iter_mut().zip(risks).enumerate() {
        let id = node.id();
        let level = risk.map(|risk| risk.level.to_string());
        if !monitored.contains(&at) {
            report(format!("{}: has no recent metrics, so its risk is unchanged", id.name));
        } else if node.annotation(PREDICTED_RISK_ANNOTATION) != level.as_deref() {
            let reason = risk.map(|risk| risk.to_string());
            let annotations = json!({ PREDICTED_RISK_ANNOTATION: level, REASON_ANNOTATION: reason });
            *node = api.patch(&id, &json!({ "metadata": { "annotations": annotations } })).await?;
            report(format!("{}: {}", id.name, reason.as_deref().unwrap_or("no longer at risk of failure")));
        }
    }
    Ok(nodes)
}

/// Returns the risk of each node after the `signals`, which are keyed by time.
fn replay(nodes: &[Object], signals: &BTreeMap<u32, Vec<(usize, FailureSignal)>>, times: Times) -> Vec<Option<Risk>> {
    let names: Vec<Name> = nodes.iter().map(|node| engine_name(node.text("/metadata/name"))).collect();
    let member = |(node, name)| Member {
        name,
        rack: Object::label(node, "rack"),
        zone: Object::label(node, keys::node_label("zone")),
    };
    let fleet: Vec<Member<'_>> = nodes.iter().zip(&names).map(member).collect();
    let mut scores = Risks::default();
    let mut risks = BTreeMap::new();
    for time in (times.start()..=times.end).step_by(times.step as usize) {
        scores.note(&fleet, signals.get(&time).map_or(&[], Vec::as_slice), time);
        risks = scores.evaluate(&fleet, &risks, time);
    }
    names.iter().map(|name| risks.get(name).copied()).collect()
}

/// The position of each node, by its name and by each of its addresses.
struct NodeIndex(BTreeMap<String, usize>);

impl NodeIndex {
    fn new(nodes: &[Object]) -> Self {
        let mut index = BTreeMap::new();
        for (at, node) in nodes.iter().enumerate() {
            let addresses = node.items("/status/addresses").iter().filter_map(|entry| entry["address"].as_str());
            index.extend(addresses.chain([node.text("/metadata/name")]).map(|key| (key.to_owned(), at)));
        }
        Self(index)
    }

    /// Finds the node of a series by its label `node`, or else by the host in `instance`.
    fn find(&self, series: &Series) -> Option<usize> {
        let instance = series.label("instance");
        let host = instance.rsplit_once(':').map_or(instance, |(host, _)| host).trim_matches(['[', ']']);
        // With a label `node`, the instance may be kube-state-metrics on another node.
        self.0.get(Some(series.label("node")).filter(|node| !node.is_empty()).unwrap_or(host)).copied()
    }
}
