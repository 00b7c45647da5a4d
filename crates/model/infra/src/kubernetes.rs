//! Pools of Kubernetes nodes. kubeadm bootstraps them at boot; the NixOS modules here run the components.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use icefield_spec::{Base, Bytes, Cpu, Host, Machine, Name, NixModule, Pool, SecretName, Spec};
use serde::{Deserialize, Serialize};

use crate::{InfraError, Infrastructure, Subject};

/// A pool of Kubernetes machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesPool {
    /// The number of machines.
    pub count: u32,
    /// The base that the image extends; `None` for plain NixOS.
    pub base: Option<Name>,
    /// The Nix system type.
    pub system: String,
    /// The labels of its nodes.
    pub labels: BTreeMap<String, String>,
    /// The taints of its nodes, as `KEY` or `KEY=VALUE`. Their effect is `NoSchedule`.
    pub taints: BTreeSet<String>,
    /// The role of its machines.
    pub role: KubernetesRole,
}

/// The role of a machine in Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KubernetesRole {
    /// A worker node.
    Worker {
        /// The API server.
        endpoint: Endpoint,
        /// The join credentials; `None` if the same file declares the control plane.
        credentials: Option<WorkerCredentials>,
    },
    /// It runs etcd, the API server, the controller manager and the scheduler.
    ControlPlane(ControlPlane),
}

/// Join credentials, as printed by `kubeadm token create --print-join-command`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerCredentials {
    /// The secret with a bootstrap token.
    pub token: SecretName,
    /// The hash of the CA's public key: `sha256:` and 64 hexadecimal digits.
    pub ca_hash: String,
}

/// The settings of a control plane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlPlane {
    /// The API server endpoint for workers and users.
    pub endpoint: Endpoint,
    /// The pod CIDR.
    pub pods: String,
    /// The service CIDR.
    pub services: String,
}

/// The host and the port of an API server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    host: String,
    /// The API server's port.
    pub port: u16,
}

impl FromStr for Endpoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const ADVICE: &str = "write a host name or an address with a port, like \"k8s.example.com:6443\"";
        let text = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
        let (host, port) = match text.rsplit_once(':') {
            // The colons within brackets belong to an IPv6 address.
            Some(parts) if !text.ends_with(']') => parts,
            _ => (text, "6443"),
        };
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        if bare.is_some() != host.contains(':') || Host::new(bare.unwrap_or(host)).is_err() {
            return Err(ADVICE);
        }
        Ok(Self { host: host.to_owned(), port: port.parse().ok().filter(|port| *port > 0).ok_or(ADVICE)? })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl KubernetesPool {
    /// Returns the API server of the pool's cluster.
    pub const fn endpoint(&self) -> &Endpoint {
        match &self.role {
            KubernetesRole::Worker { endpoint, .. } | KubernetesRole::ControlPlane(ControlPlane { endpoint, .. }) => {
                endpoint
            }
        }
    }

    /// Returns the NixOS modules that its image has alongside its base.
    pub fn modules(&self) -> Vec<NixModule> {
        let module = |name: &str, text: String| NixModule { name: name.into(), text, path: None };
        let mut modules = vec![module("kubernetes-node.nix", include_str!("kubernetes-node.nix").into())];
        if let KubernetesRole::ControlPlane(plane) = &self.role {
            let text = include_str!("kubernetes-control-plane.nix")
                .replace("@PORT@", &plane.endpoint.port.to_string())
                .replace("@PODS@", &plane.pods)
                .replace("@SERVICES@", &plane.services);
            modules.push(module("kubernetes-control-plane.nix", text));
        }
        modules
    }
}

impl Infrastructure {
    /// Returns a spec with the Kubernetes pool `name` and its complete base, for building its image; `None` for other pools.
    pub fn image_spec(&self, spec: &Spec, name: &Name) -> Option<Spec> {
        let pool = self.kubernetes.get(name)?;
        let mut base: Base = pool.base.as_ref().and_then(|base| spec.bases.get(base)).cloned().unwrap_or_default();
        // The root file system of another Linux brings kubeadm, the kubelet and containerd as its own packages.
        if base.root.is_none() {
            base.modules.extend(pool.modules());
        }
        let machine = Machine::new(Cpu::from_millis(1_000), Bytes::new(1 << 30));
        let machine = Machine { base: Some(name.clone()), system: pool.system.clone(), ..machine };
        let pools = [(name.clone(), Pool { count: pool.count, machine })].into();
        Some(Spec { bases: [(name.clone(), base)].into(), pools, ..Spec::empty(spec.cluster.clone()) })
    }

    pub(crate) fn check_kubernetes(&self, spec: &Spec, errors: &mut Vec<InfraError>) {
        let is_plane = |pool: &&KubernetesPool| matches!(pool.role, KubernetesRole::ControlPlane(_));
        let plane = self.kubernetes.values().find(is_plane);
        let mut machines = spec.node_count();
        for (name, pool) in &self.kubernetes {
            let mut report = |key: &str, message: String, help: &str| {
                let error = InfraError::new(Subject::Pool(name.clone()), message).at(Some(key));
                errors.push(if help.is_empty() { error } else { error.help(help) });
            };
            machines += u64::from(pool.count);
            if machines > Spec::MAX_NODES {
                report("count", format!("a file may declare at most {} machines", Spec::MAX_NODES), "");
            }
            if spec.pools.contains_key(name) {
                report("name", format!("pool {name} is already declared"), "rename one of the two pools");
            }
            if Name::new(&format!("{name}-{}", pool.count)).is_err() {
                report("name", "the names of the pool's machines would be too long".into(), "");
            }
            let base = pool.base.as_ref().map(|base| (base, spec.bases.get(base)));
            if let Some((base, None)) = base {
                report("base", format!("base {base} not found"), "");
            }
            let pairs = pool.labels.iter().map(|(key, value)| ("labels", key.as_str(), value.as_str()));
            let taints = pool.taints.iter().map(|taint| taint.split_once('=').unwrap_or((taint, "")));
            for (field, key, value) in pairs.chain(taints.map(|(key, value)| ("taints", key, value))) {
                if let Some(reason) = label_error(key, value, field == "labels") {
                    report(field, format!("{key:?} {reason}"), "");
                }
            }
            match &pool.role {
                KubernetesRole::Worker { endpoint, credentials: None }
                    if plane.map(KubernetesPool::endpoint) != Some(endpoint) =>
                {
                    let help = "set token and ca_hash from the output of `kubeadm token create --print-join-command`";
                    report("join", format!("this file declares no control plane at {endpoint}"), help);
                }
                KubernetesRole::Worker { .. } => {}
                KubernetesRole::ControlPlane(_) if plane.is_some_and(|first| !std::ptr::eq(first, pool)) => {
                    report(
                        "base",
                        "a control plane is already declared".into(),
                        "declare each Kubernetes cluster in its own file",
                    );
                }
                KubernetesRole::ControlPlane(_) if pool.count > 1 => {
                    report(
                        "count",
                        "a control plane must be a single machine".into(),
                        "for a highly available control plane, create it with kubeadm and join workers to it",
                    );
                }
                KubernetesRole::ControlPlane(_)
                    if base.is_some_and(|(_, base)| base.is_some_and(|base| base.root.is_some())) =>
                {
                    report(
                        "base",
                        "a control plane must run NixOS, but this base has a custom root file system".into(),
                        "",
                    );
                }
                KubernetesRole::ControlPlane(_) => {}
            }
        }
    }
}

/// Returns the reason why a kubelet would reject a label or a taint.
fn label_error(key: &str, value: &str, is_label: bool) -> Option<&'static str> {
    let is_word = |text: &str| {
        let is_alphanumeric = |letter: char| letter.is_ascii_alphanumeric();
        text.len() <= 63
            && text.starts_with(is_alphanumeric)
            && text.ends_with(is_alphanumeric)
            && text.chars().all(|letter| is_alphanumeric(letter) || "-_.".contains(letter))
    };
    let (domain, name) = key.split_once('/').map_or((None, key), |(domain, name)| (Some(domain), name));
    if !is_word(name)
        || !(value.is_empty() || is_word(value))
        || domain.is_some_and(|domain| Host::new(domain).is_err())
    {
        return Some("or its value is not valid in Kubernetes: at most 63 letters, digits, '-', '_' and '.'");
    }
    let is_within = |parent: &str| domain.is_some_and(|domain| format!(".{domain}").ends_with(parent));
    let is_allowed = is_within(".node.kubernetes.io")
        || is_within(".kubelet.kubernetes.io")
        || ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"].contains(&key);
    (is_label && !is_allowed && (is_within(".kubernetes.io") || is_within(".k8s.io")))
        .then_some("is a label that a kubelet may not set on its own node")
}
