use icefield_api::ErrorCode;
use icefield_spec::{Name, ServiceName};
use serde::{Deserialize, Serialize};

use crate::state::{MissingSecret, VolumeSpecError};

/// The reason why an apply or a scale is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum SpecRejection {
    /// The spec belongs to another cluster: most likely it is the wrong file.
    #[error(
        "the spec is for cluster {declared}, but this is cluster {cluster}; select the other with --context, or write \
         cluster(\"{cluster}\") in the file"
    )]
    OtherCluster {
        /// The name of this cluster.
        cluster: Name,
        /// The name in the spec.
        declared: Name,
    },
    /// A team's stack was applied before the fleet's spec.
    #[error("the cluster has no machines yet; an operator must declare them first with `icefield apply FILE`")]
    NoFleet,
    /// The spec declares a service or job both with and without the namespace in its name.
    #[error("{0} is declared twice")]
    DuplicateName(ServiceName),
    /// The spec names secrets that do not exist.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    MissingSecrets(Vec<MissingSecret>),
    /// A replica or job would lose its data.
    #[error(transparent)]
    Volumes(VolumeSpecError),
    /// A daemon cannot be scaled.
    #[error("{service} is a daemon and cannot be scaled: it runs one replica on every eligible node")]
    ScaledDaemon {
        /// The service that the user tried to scale.
        service: ServiceName,
    },
    /// The service has no manual scale to reset.
    #[error("{service} is not scaled manually: it has the {replicas} of its spec")]
    NotScaled {
        /// The service that the user tried to scale.
        service: ServiceName,
        /// Its number of replicas.
        replicas: u32,
    },
}

impl SpecRejection {
    /// Returns the API error code.
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            Self::DuplicateName(_) => ErrorCode::InvalidSpec,
            Self::MissingSecrets(_) => ErrorCode::UnknownSecret,
            Self::ScaledDaemon { .. } => ErrorCode::Unsupported,
            Self::OtherCluster { .. } | Self::NoFleet | Self::NotScaled { .. } | Self::Volumes(_) => {
                ErrorCode::Conflict
            }
        }
    }
}
