//! The labels, annotations and other names that Icefield uses on Kubernetes.

use std::collections::BTreeMap;

use icefield_spec::ServiceName;

/// The label that identifies an object's stack, by the stack's primary namespace.
pub const STACK: &str = "icefield.dev/stack";
/// The label of every object with the name in `cluster()`. Only objects with both labels are changed or pruned.
pub const CLUSTER: &str = "icefield.dev/cluster";
/// The label with the name of a service or job, without its namespace.
pub const SERVICE: &str = "icefield.dev/service";
/// The label of a pod with the hash of its template.
pub const REVISION: &str = "icefield.dev/revision";
/// The label that distinguishes stable pods ([`STABLE_TRACK`]) from candidate pods ([`CANDIDATE_TRACK`]).
pub const TRACK: &str = "icefield.dev/track";
/// The track of stable pods.
pub const STABLE_TRACK: &str = "main";
/// The track of candidate pods (canaries, or the new blue/green set), and the suffix of their Deployment's name.
pub const CANDIDATE_TRACK: &str = "next";
/// The annotation with a [`Record`](super::rollout::Record), and the label of workloads whose rollout is in progress.
pub const ROLLOUT: &str = "icefield.dev/rollout";
/// The label of pods and namespaces that the Icefield scheduler places, with the value [`PLACEMENT_LABEL_VALUE`]. Also the name of its scheduling gate,
/// and the annotation with [`PlacementHints`](super::PlacementHints).
pub const PLACEMENT: &str = "icefield.dev/placement";
/// The value of the label [`PLACEMENT`].
pub const PLACEMENT_LABEL_VALUE: &str = "engine";
/// The key of a secret's value in its Secret.
pub const SECRET_VALUE: &str = "value";
/// The annotation of a Secret with its version, and of a pod with the versions of its Secrets.
pub const SECRET_VERSION: &str = "icefield.dev/secret-version";
/// The pod labels that enable Istio, in sidecar and ambient mode.
pub const MESH: [&str; 2] = ["sidecar.istio.io/inject", "istio.io/dataplane-mode"];
/// The label with the name of a node.
pub const HOSTNAME: &str = "kubernetes.io/hostname";
/// The label with the grade of a node's clock, in nanoseconds. `icefield kubernetes scheduler clock` keeps it.
pub const CLOCK: &str = "icefield.dev/clock-error-ns";

/// Well-known Icefield node labels and their Kubernetes equivalents.
pub const NODE_LABELS: [(&str, &str); 4] = [
    ("node", HOSTNAME),
    (icefield_spec::CLOCK_LABEL, CLOCK),
    ("zone", "topology.kubernetes.io/zone"),
    ("region", "topology.kubernetes.io/region"),
];

/// Well-known Icefield resources and their Kubernetes equivalents.
pub const RESOURCES: [(&str, &str); 2] = [("disk", "ephemeral-storage"), ("gpu", "nvidia.com/gpu")];

/// Maps an Icefield node label to its Kubernetes key.
pub fn node_label(label: &str) -> &str {
    NODE_LABELS.iter().find(|(own, _)| *own == label).map_or(label, |(_, other)| other)
}

/// Maps an Icefield resource to its Kubernetes name. Extended resources need a domain prefix.
pub(super) fn resource(name: &str) -> String {
    match RESOURCES.iter().find(|(own, _)| *own == name) {
        Some((_, other)) => (*other).to_owned(),
        None if name.contains('/') || name.starts_with("hugepages-") => name.to_owned(),
        None => format!("icefield.dev/{name}"),
    }
}

/// Returns the labels of all pods of a service or job.
pub(super) fn selector(name: &ServiceName) -> BTreeMap<String, String> {
    [(SERVICE.to_owned(), name.name().to_owned())].into()
}

/// Returns the selector for a workload's stable pods.
pub(super) fn main_selector(name: &ServiceName) -> BTreeMap<String, String> {
    selector(name).into_iter().chain([(TRACK.to_owned(), STABLE_TRACK.to_owned())]).collect()
}
