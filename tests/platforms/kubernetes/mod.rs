//! Deployments to a real Kubernetes control plane.

mod apply;
mod istio;
mod lifecycle;
mod scheduler;
mod sync;
mod workloads;

use std::process::Command;

use icefield_kubelab::{ApiClient, ControlPlane, SimulatedKubelets};
use icefield_lab::require;
use serde_json::{Value, json};

use crate::common::{Outcome, TestEnvironment, assert_has, output, text};

/// A complete control plane, and a test environment with admin credentials for it.
struct KubernetesLab {
    _kubelets: SimulatedKubelets,
    plane: ControlPlane,
    environment: TestEnvironment,
    api: ApiClient,
}

impl KubernetesLab {
    /// Starts a cluster with a simulated node for each (name, zone, tier).
    fn start(nodes: &[(&str, &str, &str)]) -> Self {
        require::programs(&["etcd", "kube-apiserver", "kubectl"]);
        let mut environment = TestEnvironment::new();
        let mut plane = ControlPlane::start();
        plane.start_controllers();
        plane.start_scheduler("");
        environment.set("KUBECONFIG", plane.kubeconfig().to_str().unwrap());
        let api = plane.admin.clone();
        for (name, zone, tier) in nodes {
            api.add_node(
                name,
                "4",
                "8Gi",
                json!({ "topology.kubernetes.io/region": "r", "topology.kubernetes.io/zone": zone, "tier": tier }),
            );
        }
        Self { _kubelets: SimulatedKubelets::start(&plane), plane, environment, api }
    }

    /// Runs a command with `--on kubernetes`, and expects an exit code. Returns all that it has written.
    #[track_caller]
    fn expect(&self, code: i32, command: &str) -> String {
        let outcome: Outcome = self.environment.run(command.split(' ').chain(["--on", "kubernetes"]));
        assert_eq!(outcome.code, Some(code), "{command}:\n{}{}", outcome.stdout, outcome.stderr);
        outcome.stdout + &outcome.stderr
    }

    /// Installs the CRDs in the directory `ICEFIELD_CRDS`.
    fn install_crds(&self) {
        let definitions = std::env::var_os("ICEFIELD_CRDS").expect("ICEFIELD_CRDS must name a directory with the CRDs");
        let kubectl = || {
            let mut command = Command::new("kubectl");
            command.env("KUBECONFIG", self.plane.kubeconfig());
            command
        };
        output(kubectl().args(["apply", "--server-side", "-f"]).arg(definitions));
        output(kubectl().args(["wait", "--for=condition=established", "crd", "--all", "--timeout=120s"]));
    }

    /// Returns the pods of a service that are not terminating.
    fn pods(&self, service: &str) -> Vec<Value> {
        let mut pods = self.api.list(&format!("/api/v1/pods?labelSelector=icefield.dev/service={service}"));
        pods.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        pods
    }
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
