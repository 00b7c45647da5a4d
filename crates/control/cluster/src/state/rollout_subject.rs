use std::fmt;

use icefield_spec::{Name, Revision, ServiceName, StorePath};
use serde::{Deserialize, Serialize};

/// The service or base that a rollout changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutSubject {
    /// A service, whose replicas are replaced.
    Service(ServiceName),
    /// A base, whose nodes switch to another system.
    Base(Name),
}

/// The version that a rollout leads to or comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutTarget {
    /// The revision of a service.
    Revision(Revision),
    /// The system of a base.
    System(StorePath),
}

impl RolloutTarget {
    /// Returns the noun for versions of this kind.
    pub(super) const fn noun(&self) -> &'static str {
        match self {
            Self::Revision(_) => "revision",
            Self::System(_) => "system",
        }
    }

    /// Returns the version in short.
    pub(super) fn short(&self) -> String {
        match self {
            Self::Revision(revision) => revision.short(),
            Self::System(system) => system.short(),
        }
    }
}

impl fmt::Display for RolloutSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(service) => service.fmt(f),
            Self::Base(base) => write!(f, "base {base}"),
        }
    }
}
