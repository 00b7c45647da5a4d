//! Runs a control plane with four simulated nodes for manual testing, until stdin is closed.

use icefield_kubelab::{ControlPlane, SimulatedKubelets};
use serde_json::json;

#[expect(clippy::print_stdout, reason = "it is a program")]
fn main() {
    let mut plane = ControlPlane::start();
    plane.start_controllers();
    plane.start_scheduler("");
    for (tier, zone) in [("front", "a"), ("front", "b"), ("back", "a"), ("back", "b")] {
        let labels = json!({ "tier": tier, "topology.kubernetes.io/zone": zone });
        plane.admin.add_node(&format!("{tier}-{zone}"), "4", "8Gi", labels);
    }
    let _kubelets = SimulatedKubelets::start(&plane);
    println!("export KUBECONFIG={}", plane.kubeconfig().display());
    std::io::stdin().lines().for_each(drop);
}
