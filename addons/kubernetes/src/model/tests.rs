use serde_json::{Value, json};

use super::*;

fn node(name: &str, zone: &str, more: &Value) -> Arc<NodeInfo> {
    let labels = json!({ "zone": zone, keys::HOSTNAME: name });
    let status = json!({ "allocatable": { "cpu": "2", "memory": "4Gi", "pods": "110" }, "conditions": [{ "type": "Ready", "status": "True" }] });
    let metadata = json!({ "name": name, "labels": labels, "annotations": more["annotations"] });
    Arc::new(
        NodeInfo::of(&typed(&json!({ "metadata": metadata, "spec": more["spec"], "status": status })).unwrap())
            .unwrap(),
    )
}

/// Returns a pod of the service that its name begins with. It is gated unless `spec` has a node.
fn pod(name: &str, cpu: &str, mut spec: Value) -> Arc<PodInfo> {
    spec["containers"] = json!([{ "name": "c", "resources": { "requests": { "cpu": cpu } } }]);
    if spec["nodeName"].is_null() {
        spec["schedulingGates"] = json!([{ "name": keys::PLACEMENT }]);
    }
    let labels = json!({ keys::SERVICE: name.split('-').next() });
    let metadata = json!({ "name": name, "namespace": "shop", "uid": name, "labels": labels });
    Arc::new(PodInfo::of(&typed(&json!({ "metadata": metadata, "spec": spec })).unwrap()).unwrap())
}

fn two_nodes() -> Vec<Arc<NodeInfo>> {
    vec![node("ip-1.ec2.internal", "a", &json!({})), node("n2", "b", &json!({}))]
}

fn decide(nodes: Vec<Arc<NodeInfo>>, pods: Vec<Arc<PodInfo>>) -> Vec<String> {
    let decisions = Snapshot { nodes, pods, ..Snapshot::default() }.decide().into_iter();
    decisions
        .map(|decision| format!("{}: {}", decision.pod.id.name, decision.node.unwrap_or(decision.reason)))
        .collect()
}

fn affinity(kind: &str, service: &str) -> Value {
    let term = json!({ "labelSelector": { "matchLabels": { keys::SERVICE: service } }, "topologyKey": "zone" });
    json!({ "affinity": { kind: { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } })
}

#[test]
fn running_pods_use_capacity_and_are_never_moved() {
    let pods = vec![
        pod("old-1", "1", json!({ "nodeName": "n2" })),
        pod("web-1", "1500m", json!({})),
        pod("web-2", "1500m", json!({})),
    ];
    assert_eq!(
        decide(two_nodes(), pods),
        ["web-1: ip-1.ec2.internal", "web-2: delegated to kube-scheduler because no node fits: cpu"]
    );
}

#[test]
fn pods_are_near_and_far_from_others_and_come_after_them() {
    let mut db = affinity("podAntiAffinity", "batch");
    db["nodeName"] = "n2".into();
    let pods = vec![
        pod("db-1", "1m", db),
        pod("api-1", "1m", affinity("podAffinity", "batch")),
        pod("batch-1", "1", json!({})),
    ];
    assert_eq!(decide(two_nodes(), pods), ["batch-1: ip-1.ec2.internal", "api-1: ip-1.ec2.internal"]);
}

#[test]
fn a_higher_priority_gets_the_node_on_which_the_scheduler_can_preempt() {
    let running = |name, node: &str, priority: i32| pod(name, "2", json!({ "nodeName": node, "priority": priority }));
    let pods = vec![
        running("a-1", "ip-1.ec2.internal", 9),
        running("b-1", "n2", -20),
        pod("web-1", "1", json!({ "priority": 5 })),
    ];
    assert_eq!(decide(two_nodes(), pods), ["web-1: n2"]);
}

#[test]
fn taints_and_risks_keep_pods_away() {
    let tainted = json!({ "spec": { "taints": [{ "key": "gpu", "value": "a100", "effect": "NoSchedule" }] } });
    let nodes = vec![
        node("n1", "a", &tainted),
        node("n2", "a", &json!({ "annotations": { RISK_ANNOTATION: "raised" } })),
        node("n3", "a", &json!({})),
    ];
    let tolerant = json!({ "tolerations": [{ "key": "gpu", "operator": "Exists" }] });
    let pods = vec![
        pod("old-1", "1", json!({ "nodeName": "n3" })),
        pod("train-1", "2", tolerant),
        pod("web-1", "1", json!({})),
    ];
    assert_eq!(decide(nodes, pods), ["train-1: n1", "web-1: n3"]);
}

#[test]
fn what_the_engine_cannot_judge_is_left_to_kubernetes() {
    let volumes = json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "v" } }] });
    let decisions = decide(two_nodes(), vec![pod("db-1", "1", volumes), pod("huge-1", "9e30", json!({}))]);
    let [db, huge] = &decisions[..] else { panic!("{decisions:?}") };
    assert!(db.ends_with("its volumes constrain where it can run") && huge.contains("no node fits"), "{decisions:?}");
}

#[test]
fn a_max_skew_that_counts_unrelated_pods_is_delegated() {
    let spread = |services: &[&str]| {
        let selector = json!({ "matchExpressions": [{ "key": keys::SERVICE, "operator": "In", "values": services }] });
        let rule = json!({ "topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector });
        let pods = vec![
            pod("old-1", "1", json!({ "nodeName": "n2" })),
            pod("web-1", "1", json!({ "topologySpreadConstraints": [rule] })),
        ];
        decide(two_nodes(), pods).remove(0)
    };
    assert_eq!(spread(&["web"]), "web-1: ip-1.ec2.internal");
    assert!(spread(&["web", "old"]).ends_with("its topology spread counts pods of other workloads"));
}

#[test]
fn pods_without_rules_are_spread_as_kubernetes_would() {
    let pods = vec![
        pod("old-1", "1", json!({ "nodeName": "n2" })),
        pod("web-1", "0", json!({})),
        pod("web-2", "0", json!({})),
    ];
    assert_eq!(decide(two_nodes(), pods), ["web-1: ip-1.ec2.internal", "web-2: n2"]);
}
