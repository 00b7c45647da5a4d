//! Icefield's Kubernetes scheduler compared with kube-scheduler alone, on a real API server with simulated nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use icefield_kubelab::ControlPlane;
use icefield_kubernetes::manifests::{Options, compile, keys, quantity};
use icefield_placement::{Assignment, Demand, Exclusion, Host, Placement, ReplicaId, Unplaced};
use icefield_placement_checker::audit;
use icefield_placement_checker::fleet::Fleet;
use icefield_spec::{Name, Prefer, ReplicaIndex, ResolvedSpec, Spec};
use serde::Serialize;
use serde_json::{Value, json};

use crate::dev_cluster::binary;
use crate::statistics::TimeStatistics;
use crate::{Common, Failure};

/// Nodes of two sizes in five zones and racks of ten, a third with fast disks. Services have 2 to `most` replicas, five sizes and
/// three priorities. All are spread, a third prefer fast disks, and every fifth must be in a rack with the one before it.
const FLEET: &str = r#"
cluster("bench")
for n in range(var("nodes", default = 500)):
    labels = {"zone": "z%d" % (n // 10 % 5), "rack": "r%d" % (n // 10), "disk": "ssd" if n % 3 == 0 else "hdd"}
    node("n%d" % n, cpu = var("large", default = 8) if n % 4 == 0 else 2, memory = "32GiB" if n % 4 == 0 else "8GiB", labels = labels)
for n in range(var("services", default = 100)):
    service("s%d" % n,
        run = container("app:1"),
        replicas = 2 + n * 7 % (var("most", default = 18) - 1),
        cpu = ["250m", "500m", 1, "1500m", 2][n * 3 // 2 % 5],
        memory = "1GiB",
        ports = {"http": dynamic()},
        health = http("/", port = "http"),
        priority = [0, 10, 100][n % 3],
        spread = [spread("zone"), spread("rack"), spread("node")],
        prefer = [prefer("disk", "ssd", weight = 50)] if n // 3 % 3 == 0 else [],
        affinity = [near("s%d" % (n - 1), "rack")] if n % 5 == 4 else [],
    )
"#;

const BOUND_PODS: &str = "/api/v1/pods?fieldSelector=spec.nodeName!%3D";

#[derive(Debug, Args)]
pub(crate) struct SchedulerArguments {
    /// Number of nodes
    #[arg(long, default_value_t = 500)]
    nodes: u32,
    /// Number of services
    #[arg(long, default_value_t = 100)]
    services: u32,
    /// Maximum replicas per service; the minimum is 2
    #[arg(long, default_value_t = 18, value_parser = clap::value_parser!(u32).range(2..))]
    max_replicas: u32,
    /// The cores of every fourth node; the others have 2. With fewer, the fleet is fuller
    #[arg(long, default_value_t = 8)]
    large_cores: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// API rate limit of kube-scheduler, in requests per second; its default is 50
    #[arg(long, default_value_t = 50)]
    qps: u32,
}

#[derive(Debug, Serialize)]
pub(crate) struct SchedulerReport {
    manifests: TimeStatistics,
    pods: u64,
    /// The share of the fleet's CPU that the pods request.
    load: f64,
    /// A lower bound on the cost of any placement.
    min_cost: u64,
    stock: Vec<SchedulingRun>,
    bridge: Vec<SchedulingRun>,
}

#[derive(Debug, Serialize)]
pub(crate) struct SchedulingRun {
    /// The time from the start of the programs until the last binding.
    pub(crate) seconds: f64,
    /// The pods that have a node in the end.
    bound: usize,
    /// The pods that had one, and were evicted. Nothing replaces them.
    evicted: usize,
    /// The points for replicas that share a domain, and for preferences that are not met. See [`cost`] for pods without a node.
    cost: u64,
    violations: u64,
}

pub(crate) fn measure(common: &Common, arguments: &SchedulerArguments) -> Result<SchedulerReport, Failure> {
    let directory = tempfile::tempdir()?;
    let binary = std::path::absolute(binary(common)?)?;
    fs::write(directory.path().join("icefield.star"), FLEET)?;
    let icefield = |words: String| -> Result<Vec<u8>, Failure> {
        let output = Command::new(&binary).args(words.split(' ')).current_dir(directory.path()).output()?;
        if output.status.success() { Ok(output.stdout) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
    };
    let mut times = Vec::new();
    for round in 0..5 {
        let start = Instant::now();
        icefield(format!("compile --target kubernetes --out out-{round} -Dservices=1000"))?;
        times.push(start.elapsed());
    }
    let SchedulerArguments { nodes, services, max_replicas, large_cores, .. } = arguments;
    let variables = format!("-Dnodes={nodes} -Dservices={services} -Dmost={max_replicas} -Dlarge={large_cores}");
    let spec = icefield(format!("check --json {variables}"))?;
    let spec = serde_json::from_slice::<Spec>(&spec)?.resolve();
    let mut stock = Vec::new();
    let mut bridge = Vec::new();
    for _ in 0..arguments.runs {
        stock.push(schedule(&spec, None, arguments.qps)?);
        bridge.push(schedule(&spec, Some(&binary), arguments.qps)?);
    }
    Ok(SchedulerReport {
        manifests: TimeStatistics::new(Duration::from_secs(1), times),
        pods: spec.replica_count(),
        load: load(&spec),
        min_cost: min_cost(&spec),
        stock,
        bridge,
    })
}

fn load(spec: &Spec) -> f64 {
    let asked: u64 = spec.services.values().map(|own| own.unit.cpu.millis() * u64::from(own.replicas)).sum();
    asked as f64 / spec.fleet().map(|node| node.machine.cpu.millis()).sum::<u64>() as f64
}

/// Returns a lower bound of [`cost`]: replicas must share zones if there are more than five, and racks if they outnumber those that
/// they must be near.
fn min_cost(spec: &Spec) -> u64 {
    let mut points = 0;
    for service in spec.services.values() {
        let partner = service.rules.affinity.first().and_then(|near| spec.services.get(&near.service));
        let racks = u64::from(partner.unwrap_or(service).replicas);
        let shared = |earlier: u64| 128 * (earlier / racks.min(5)) + 64 * (earlier / racks);
        points += (0..u64::from(service.replicas)).map(shared).sum::<u64>();
    }
    points
}

/// Fills a new cluster with nodes and pending pods. Their names are those of their replicas.
fn fill(plane: &ControlPlane, spec: &ResolvedSpec, is_gated: bool) -> Result<(), Failure> {
    let api = &plane.admin;
    for node in spec.fleet() {
        let labels: BTreeMap<_, _> =
            node.machine.labels.iter().map(|(key, value)| (keys::node_label(key), value)).collect();
        api.add_node(
            node.name.as_str(),
            &quantity::cpu(node.machine.cpu).0,
            &quantity::bytes(node.machine.memory).0,
            json!(labels),
        );
    }
    let manifests = compile(spec, &Options::new("1.34".parse()?, spec.cluster.clone()))?;
    let mut objects: Vec<_> = manifests.objects.into_values().flatten().collect();
    objects.sort_by_key(|object| {
        ["Namespace", "PriorityClass", "ServiceAccount"]
            .iter()
            .position(|kind| *kind == object.text("/kind"))
            .unwrap_or(9)
    });
    for object in objects {
        match object.text("/kind") {
            "Namespace" => api.ok("POST", "/api/v1/namespaces", &object.0),
            "PriorityClass" => api.ok("POST", "/apis/scheduling.k8s.io/v1/priorityclasses", &object.0),
            "ServiceAccount" => api.ok("POST", "/api/v1/namespaces/bench/serviceaccounts", &object.0),
            "Deployment" => (0..object.count("/spec/replicas"))
                .map(|index| {
                    let mut pod = object.0["spec"]["template"].clone();
                    pod["metadata"]["name"] = format!("{}-{index}", object.id().name).into();
                    let owner = json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": object.id().name, "uid": object.id().name, "controller": true });
                    pod["metadata"]["ownerReferences"] = json!([owner]);
                    pod["spec"]["schedulingGates"] = json!(is_gated.then(|| [json!({ "name": keys::PLACEMENT })]));
                    // There is no kubelet to confirm that an evicted pod has terminated.
                    pod["spec"]["terminationGracePeriodSeconds"] = 0.into();
                    pod["spec"]["containers"][0]["lifecycle"] = Value::Null;
                    api.ok("POST", "/api/v1/namespaces/bench/pods", &pod)
                })
                .collect(),
            _ => Value::Null,
        };
    }
    Ok(())
}

/// Runs kube-scheduler until all pods are bound. With `icefield`, Icefield's scheduler places them first.
pub(crate) fn schedule(spec: &ResolvedSpec, icefield: Option<&Path>, qps: u32) -> Result<SchedulingRun, Failure> {
    let mut plane = ControlPlane::start();
    fill(&plane, spec, icefield.is_some())?;
    let bridge =
        icefield.map(|icefield| format!("env KUBECONFIG=admin.conf {} kubernetes scheduler", icefield.display()));
    let address = icefield_lab::reserve_port()?;
    if let Some(icefield) = icefield {
        Command::new(icefield)
            .args(["kubernetes", "scheduler", "install", "--address", &address.to_string()])
            .env("KUBECONFIG", plane.kubeconfig())
            .output()?;
    }
    let start = Instant::now();
    let mut seconds = 0.0;
    let mut bound = BTreeSet::new();
    plane.start_scheduler(&format!("--kube-api-qps={qps} --kube-api-burst={}", 2 * qps));
    bridge.into_iter().for_each(|bridge| plane.run(&format!("{bridge} run --listen {address}")));
    plane.admin.watch(BOUND_PODS, |pod| {
        if binding(pod).is_some_and(|(replica, _)| bound.insert(replica)) {
            seconds = start.elapsed().as_secs_f64();
        }
        bound.len() as u64 == spec.replica_count()
    });
    // The scheduler may have evicted pods for those of a higher priority.
    let mut placement = Placement::default();
    for (replica, node) in plane.admin.list(BOUND_PODS).iter().filter_map(binding) {
        let revision = spec.services[&replica.service].revision();
        placement.insert(replica, Assignment { node, revision, ports: Default::default() });
    }
    // The checker expects a reason for each replica without a node.
    let reasons = Arc::new(vec![Exclusion {
        kind: icefield_placement::RuleKind::Other,
        rule: "not bound".into(),
        nodes: 0,
        examples: Vec::new(),
        fix: String::new(),
    }]);
    let unplaced: Vec<_> = replicas(spec)
        .filter(|replica| placement.get(replica).is_none())
        .map(|replica| Unplaced { replica, reasons: Arc::clone(&reasons) })
        .collect();
    let hosts: BTreeMap<Name, Host> = spec.fleet().map(|node| (node.name.clone(), Host::ready(&node))).collect();
    // Pods have networks of their own, and nodes no drivers.
    let demand = |service| vec![Demand { ports: BTreeMap::new(), driver: None, ..Demand::whole(service) }];
    let services = spec.services.iter().map(|(name, service)| (name.clone(), demand(service))).collect();
    let fleet = Fleet { hosts, services, placement, ..Fleet::default() };
    Ok(SchedulingRun {
        seconds,
        bound: fleet.placement.len(),
        evicted: bound.len().saturating_sub(fleet.placement.len()),
        cost: cost(spec, &fleet.hosts, &fleet.placement),
        violations: audit(&fleet, &unplaced, true).len() as u64,
    })
}

/// Returns the replica and the node of a pod that has one.
fn binding(pod: &Value) -> Option<(ReplicaId, Name)> {
    let (service, index) = pod["metadata"]["name"].as_str()?.rsplit_once('-')?;
    let replica = ReplicaId::new(service.parse().ok()?, index.parse().ok()?);
    Some((replica, pod["spec"]["nodeName"].as_str()?.parse().ok()?))
}

fn replicas(spec: &Spec) -> impl Iterator<Item = ReplicaId> {
    spec.services.iter().flat_map(|(name, service)| {
        ReplicaIndex::all().take(service.replicas as usize).map(|index| ReplicaId::new(name.clone(), index))
    })
}

/// Adds up the points of a layout as `icefield_placement` defines them, without the engine's code.
///
/// A pod without a node costs what it would in the worst place: as if it shared every domain with all replicas of its service, and met
/// no preference. At a lower price, leaving pods out could make a layout cheaper.
fn cost(spec: &Spec, hosts: &BTreeMap<Name, Host>, placement: &Placement) -> u64 {
    let mut points = 0;
    for (name, service) in &spec.services {
        let rules = &service.rules;
        let mut placed = 0;
        let mut neighbours: BTreeMap<(usize, Option<&String>), u64> = BTreeMap::new();
        let weight = |rule: &Prefer| u64::from(rule.weight.unsigned_abs());
        for labels in placement.service(name.as_str()).map(|(_, assignment)| &hosts[&assignment.node].labels) {
            for (position, spread) in rules.spread.iter().enumerate() {
                let count = neighbours.entry((position, labels.get(&spread.label))).or_default();
                points += *count * (128 >> position);
                *count += 1;
            }
            let missed = rules.prefer.iter().filter(|rule| labels.get(&rule.label) != Some(&rule.value));
            points += missed.map(weight).sum::<u64>();
            placed += 1;
        }
        let per_neighbour: u64 = (0..rules.spread.len()).map(|position| 128 >> position).sum();
        let preferences: u64 = rules.prefer.iter().map(weight).sum();
        points +=
            (placed..u64::from(service.replicas)).map(|earlier| earlier * per_neighbour + preferences).sum::<u64>();
    }
    points
}
