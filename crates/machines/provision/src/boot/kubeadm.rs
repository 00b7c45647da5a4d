//! The first boot of a Kubernetes machine. kubeadm writes its certificates and the kubelet's settings; systemd runs the programs.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use icefield_fs::write_private;
use icefield_spec::Name;
use serde_json::{Value, json};

use crate::kubernetes::BootstrapToken;
use crate::seed::{ControlPlaneSeed, KubernetesSeed, Seed};
use crate::system::{Context as _, run};

/// The version of kubeadm's configuration, from Kubernetes 1.31 on.
const API: &str = "kubeadm.k8s.io/v1beta4";
const PKI: &str = "/etc/kubernetes/pki";
/// The file that the kubelet writes once it has its certificate.
const KUBELET_CONF: &str = "/etc/kubernetes/kubelet.conf";

/// Skip the preflight checks: they reject files from an earlier attempt, and for `init` they pull unused images, since the control plane
/// runs as systemd units, not pods.
const INIT: [&str; 2] = ["init", "--skip-phases=preflight,etcd,control-plane,wait-control-plane,show-join-command"];
const JOIN: [&str; 2] = ["join", "--skip-phases=preflight"];

/// The inputs for running kubeadm on this machine.
pub(super) struct KubeadmRun<'a> {
    pub(super) seed: &'a Seed,
    pub(super) kubernetes: &'a KubernetesSeed,
    pub(super) node: &'a Name,
    /// The node's address; `None` for that of the default route.
    pub(super) address: Option<IpAddr>,
}

impl KubeadmRun<'_> {
    /// Runs `kubeadm init` or `join`, unless that is already done. Returns true if it ran. `data` is its state directory.
    pub(super) fn run_once(&self, data: &Path) -> io::Result<bool> {
        let done = data.join("kubeadm.done");
        let file = data.join("kubeadm.yaml");
        // A second `join` would be rejected, because the node exists. A second `init` only does what is left.
        if done.exists() || self.kubernetes.control_plane.is_none() && Path::new(KUBELET_CONF).exists() {
            return Ok(false);
        }
        fs::create_dir_all(data)?;
        let (command, documents) = match &self.kubernetes.control_plane {
            Some(plane) => (INIT, self.prepare_init(plane)?),
            None => (JOIN, vec![self.join_configuration()]),
        };
        let text: Vec<String> = documents.iter().map(Value::to_string).collect();
        write_private(&file, text.join("\n---\n").as_bytes())?;
        let outcome = run(Command::new("kubeadm").args(command).arg("--config").arg(&file));
        fs::remove_file(&file)?;
        outcome.map_err(|error| io::Error::other(format!("kubeadm {} failed: {}", command[0], reason(&error))))?;
        write_private(&done, b"").map(|()| true)
    }

    fn endpoint(&self) -> &str {
        self.seed.servers.first().map_or("", |url| url.trim_start_matches("https://"))
    }

    fn registration(&self) -> Value {
        let zone = self.seed.zone.iter().map(|zone| format!("topology.kubernetes.io/zone={zone}"));
        let labels: Vec<String> =
            self.kubernetes.labels.iter().map(|(key, value)| format!("{key}={value}")).chain(zone).collect();
        let options = [("hostname-override", self.node.to_string()), ("node-labels", labels.join(","))];
        let options = options.into_iter().chain(self.address.map(|address| ("node-ip", address.to_string())));
        let own = self.kubernetes.control_plane.iter().map(|_| "node-role.kubernetes.io/control-plane");
        let taints = self.kubernetes.taints.iter().map(String::as_str).chain(own).map(|taint| {
            let (key, value) = taint.split_once('=').unwrap_or((taint, ""));
            json!({"key": key, "value": value, "effect": "NoSchedule"})
        });
        json!({
            "name": self.node,
            "criSocket": "unix:///run/containerd/containerd.sock",
            "taints": taints.collect::<Value>(),
            "kubeletExtraArgs": options.map(|(name, value)| json!({"name": name, "value": value})).collect::<Value>(),
        })
    }

    fn join_configuration(&self) -> Value {
        let token = json!({"apiServerEndpoint": self.endpoint(), "token": self.seed.token, "caCertHashes": [self.kubernetes.ca_hash]});
        // The reason of a failure is shown only after this time, and the attempt is repeated anyway.
        json!({"apiVersion": API, "kind": "JoinConfiguration", "discovery": {"bootstrapToken": token},
            "timeouts": {"discovery": "30s"}, "nodeRegistration": self.registration()})
    }

    /// Installs the CA, and returns the `kubeadm init` configuration.
    fn prepare_init(&self, plane: &ControlPlaneSeed) -> io::Result<Vec<Value>> {
        fs::create_dir_all(PKI).context(format_args!("create {PKI}"))?;
        write_private(&Path::new(PKI).join("ca.key"), plane.key.as_bytes())?;
        write_private(&Path::new(PKI).join("ca.crt"), plane.certificate.as_bytes())?;
        // Otherwise kubeadm asks the internet for the newest one.
        let version = run(Command::new("kubeadm").args(["version", "--output", "short"]))?;
        let port: Option<u16> = self.endpoint().rsplit(':').next().and_then(|port| port.parse().ok());
        let token = json!({"token": self.seed.token, "ttl": format!("{}h", BootstrapToken::TTL_HOURS)});
        Ok(vec![
            json!({"apiVersion": API, "kind": "InitConfiguration", "bootstrapTokens": [token],
                "localAPIEndpoint": {"advertiseAddress": self.address, "bindPort": port}, "nodeRegistration": self.registration()}),
            // Nothing renews these certificates, so they last as long as the CA.
            json!({"apiVersion": API, "kind": "ClusterConfiguration", "kubernetesVersion": version,
                "controlPlaneEndpoint": self.endpoint(), "certificateValidityPeriod": "87600h",
                "networking": {"podSubnet": plane.pods, "serviceSubnet": plane.services}}),
        ])
    }
}

/// Extracts the error line from kubeadm's output.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    text.lines().rfind(|line| line.starts_with("error")).or(text.lines().last()).unwrap_or_default().to_owned()
}
