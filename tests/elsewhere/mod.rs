//! Declarations on other platforms: a real control plane of Kubernetes, and a model of Nomad's API.

mod answers;
mod applying;
mod bridge;
mod commands;
mod conformance;
mod istio;
mod lifecycle;
mod nomad;

use icefield_kubelab::{ApiClient, ControlPlane, SimulatedKubelets};
use serde_json::{Value, json};

use crate::common::{Outcome, TestEnvironment, program};

/// A control plane with all its programs, and an environment whose commands are its administrator.
struct KubernetesLab {
    _kubelets: SimulatedKubelets,
    plane: ControlPlane,
    environment: TestEnvironment,
    api: ApiClient,
}

impl KubernetesLab {
    /// Starts a cluster with a simulated node for each (name, zone, tier). Returns `None` if its programs are missing.
    fn start(nodes: &[(&str, &str, &str)]) -> Option<Self> {
        program("kube-apiserver")?;
        let (mut environment, mut plane) = (TestEnvironment::new(), ControlPlane::start());
        plane.start_controllers();
        plane.start_scheduler("");
        environment.set("KUBECONFIG", plane.kubeconfig().to_str().unwrap());
        let api = plane.admin.clone();
        for (name, zone, tier) in nodes {
            api.add_node(name, "4", "8Gi", json!({ "topology.kubernetes.io/zone": zone, "tier": tier }));
        }
        Some(Self { _kubelets: SimulatedKubelets::start(&plane), plane, environment, api })
    }

    /// Runs a command with `--on kubernetes`, and expects an exit code. Returns all that it has written.
    #[track_caller]
    fn expect(&self, code: i32, command: &str) -> String {
        let outcome: Outcome = self.environment.run(command.split(' ').chain(["--on", "kubernetes"]));
        assert_eq!(outcome.code, Some(code), "{command}:\n{}{}", outcome.stdout, outcome.stderr);
        outcome.stdout + &outcome.stderr
    }

    /// Returns the pods of a service that are not ending.
    fn pods(&self, service: &str) -> Vec<Value> {
        let mut pods = self.api.list(&format!("/api/v1/pods?labelSelector=icefield.dev/service={service}"));
        pods.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        pods
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the value of a variable in a pod's first container.
fn variable<'p>(pod: &'p Value, name: &str) -> &'p str {
    let mut variables = pod["spec"]["containers"][0]["env"].as_array().into_iter().flatten();
    variables.find(|variable| variable["name"] == name).map_or("", |variable| text(&variable["value"]))
}

fn is_ready(pod: &Value) -> bool {
    pod["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|own| own["type"] == "Ready" && own["status"] == "True")
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
