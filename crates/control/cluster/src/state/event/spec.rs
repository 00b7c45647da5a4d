use icefield_spec::{Revision, ServiceName};
use serde::{Deserialize, Serialize};

use crate::count::count;
use crate::state::{ReplicaChange, SizeChange};

/// A change of the applied spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SpecEvent {
    /// A spec was applied.
    Applied {
        /// The spec's revision.
        revision: Revision,
        /// The number of its services.
        services: u64,
        /// The number of its nodes.
        nodes: u64,
    },
    /// A user scaled a service manually.
    Scaled {
        /// The service that was scaled.
        service: ServiceName,
        /// The previous replica count.
        from: u32,
        /// The new replica count.
        to: u32,
        /// The declared replica count.
        declared: u32,
    },
    /// The manual scale was reset to the declared replica count.
    Unscaled {
        /// The service that was scaled.
        service: ServiceName,
        /// The declared replica count.
        replicas: u32,
    },
    /// The autoscaler changed the replica count.
    Autoscaled(ReplicaChange),
    /// The vertical autoscaler changed the replica size.
    Resized(SizeChange),
    /// Autoscaling resumed after a manual scale.
    Unpinned {
        /// The service that was scaled.
        service: ServiceName,
    },
}

impl SpecEvent {
    pub(super) fn subject(&self) -> String {
        match self {
            Self::Applied { .. } => "spec".into(),
            Self::Scaled { service, .. }
            | Self::Unscaled { service, .. }
            | Self::Unpinned { service }
            | Self::Resized(SizeChange { service, .. })
            | Self::Autoscaled(ReplicaChange { service, .. }) => format!("service {service}"),
        }
    }

    pub(super) fn message(&self) -> String {
        match self {
            Self::Applied { revision, services, nodes } => {
                let services = count(*services, "service");
                let nodes = count(*nodes, "node");
                format!("spec {} applied: {services}, {nodes}", revision.short())
            }
            Self::Scaled { from, to, declared, .. } => {
                format!("scaled from {from} to {}; its spec declares {declared}", count((*to).into(), "replica"))
            }
            Self::Autoscaled(ReplicaChange { from, to, reason, .. }) => {
                format!("scaled from {from} to {}: {reason}", count((*to).into(), "replica"))
            }
            Self::Resized(SizeChange { from, to, reason, .. }) => {
                let cpu = (from.cpu != to.cpu).then(|| format!("cpu {} → {}", from.cpu, to.cpu));
                let memory = (from.memory != to.memory).then(|| format!("memory {} → {}", from.memory, to.memory));
                format!("{}: {reason}", cpu.into_iter().chain(memory).collect::<Vec<_>>().join(", "))
            }
            Self::Unpinned { .. } => "manual scale reset: autoscaling resumed".into(),
            Self::Unscaled { replicas, .. } => {
                format!("scaled back to the {} of its spec", count((*replicas).into(), "replica"))
            }
        }
    }
}
