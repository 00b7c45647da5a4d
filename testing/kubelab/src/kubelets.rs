use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::{ApiClient, ControlPlane};

/// The value of any variable with which a simulated container fails at once.
pub const BROKEN: &str = "broken";

/// Simulates, through the API, a volume provisioner and the kubelets of all nodes that have none.
///
/// A pod is ready as soon as it is bound, and one of a job succeeds, unless it is [`BROKEN`].
#[derive(Debug)]
pub struct SimulatedKubelets {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl SimulatedKubelets {
    /// Starts the simulation, which stops on drop.
    pub fn start(plane: &ControlPlane) -> Self {
        let api = plane.admin.for_another_thread();
        let volumes = plane.path("volumes").display().to_string();
        let is_over = Arc::new(AtomicBool::new(false));
        let has_ended = Arc::clone(&is_over);
        let thread = std::thread::spawn(move || {
            while !has_ended.load(Ordering::Relaxed) {
                let nodes = api.list("/api/v1/nodes");
                let is_simulated = |pod: &&Value| {
                    nodes.iter().any(|node| {
                        node["metadata"]["name"] == pod["spec"]["nodeName"]
                            && node["status"]["nodeInfo"]["kubeletVersion"] == ""
                    })
                };
                api.list("/api/v1/pods").iter().filter(is_simulated).for_each(|pod| play(&api, pod));
                api.list("/api/v1/persistentvolumeclaims").iter().for_each(|claim| provision(&api, claim, &volumes));
                std::thread::sleep(Duration::from_millis(200));
            }
        });
        Self { is_over, thread: Some(thread) }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn play(api: &ApiClient, pod: &Value) {
    let meta = &pod["metadata"];
    let container = &pod["spec"]["containers"][0];
    let path = format!("/api/v1/namespaces/{}/pods/{}", text(&meta["namespace"]), text(&meta["name"]));
    if meta["deletionTimestamp"].is_string() {
        api.send("DELETE", &path, &json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": meta["uid"] } }));
    }
    if pod["status"]["phase"] != "Pending" {
        return;
    }
    let is_broken = container["env"].as_array().into_iter().flatten().any(|variable| variable["value"] == BROKEN);
    let is_job = pod["spec"]["restartPolicy"] == "Never";
    let now = jiff::Timestamp::try_from(SystemTime::now()).unwrap();
    let now = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let is_ready = !is_broken && !is_job;
    let ended = json!({ "terminated": { "exitCode": u8::from(is_broken), "reason": "Error", "finishedAt": now } });
    let state = if is_ready { json!({ "running": {} }) } else { ended };
    let status = json!({ "name": container["name"], "image": container["image"], "imageID": "", "restartCount": 0, "ready": is_ready, "state": state });
    let condition = |kind, holds| json!({ "type": kind, "status": if holds { "True" } else { "False" }, "lastTransitionTime": now });
    let status = json!({
        "phase": match (is_job, is_broken) { (false, _) => "Running", (true, false) => "Succeeded", (true, true) => "Failed" },
        "podIP": "10.244.9.9",
        "conditions": [condition("PodScheduled", true), condition("Ready", is_ready)],
        "containerStatuses": [status],
    });
    api.send("PATCH", &format!("{path}/status"), &json!({ "metadata": { "uid": meta["uid"] }, "status": status }));
}

fn provision(api: &ApiClient, claim: &Value, directory: &str) {
    let meta = &claim["metadata"];
    if claim["spec"]["volumeName"].is_null() {
        let path = format!("{directory}/{}", text(&meta["uid"]));
        std::fs::create_dir_all(&path).unwrap();
        // The kubelet gives volumes of other kinds to the pod's group.
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        let spec = json!({
            "capacity": claim["spec"]["resources"]["requests"],
            "accessModes": claim["spec"]["accessModes"],
            "claimRef": { "namespace": meta["namespace"], "name": meta["name"] },
            "hostPath": { "path": path },
        });
        api.send("POST", "/api/v1/persistentvolumes", &json!({ "metadata": { "name": meta["uid"] }, "spec": spec }));
    }
}

impl Drop for SimulatedKubelets {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
