use std::collections::BTreeSet;

use icefield_spec::{Name, ServiceName};
use serde::{Deserialize, Serialize};

use super::names;

/// A change outside the namespaces that its author may change. `author` is named as in the audit log (`user anna`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum AccessRejection {
    /// A secret of another namespace, or of none.
    #[error("{author} may only change secrets in namespaces {} (--namespace)", names(.allowed))]
    Secret {
        /// The user who made the request.
        author: String,
        /// The namespaces that the author may change.
        allowed: BTreeSet<Name>,
    },
    /// A service of another namespace, or of none.
    #[error(
        "{author} may only change services in namespaces {}, but service {service} {}",
        names(.allowed),
        belongs(.namespace.as_ref())
    )]
    Service {
        /// The user who made the request.
        author: String,
        /// The namespaces that the author may change.
        allowed: BTreeSet<Name>,
        /// The service that the user tried to change.
        service: ServiceName,
        /// The service's namespace.
        namespace: Option<Name>,
    },
    /// A job of another namespace, or of none.
    #[error("{author} may only run jobs in namespaces {}", names(.allowed))]
    Job {
        /// The user who made the request.
        author: String,
        /// The namespaces that the author may change.
        allowed: BTreeSet<Name>,
    },
    /// A stack or a repository of another team.
    #[error("{author} may only use namespaces {}, but this needs {}", names(.allowed), .needed.as_ref().map_or("all", Name::as_str))]
    Team {
        /// The user who made the request.
        author: String,
        /// The namespaces that the author may change.
        allowed: BTreeSet<Name>,
        /// The team's namespace; `None` for the fleet.
        needed: Option<Name>,
    },
    /// A spec that changes more than the author's namespaces.
    #[error(
        "{author} may only change services in namespaces {}, but this changes {}{}",
        names(.allowed),
        .outside.join(", "),
        and_more(*.more)
    )]
    Spec {
        /// The user who made the request.
        author: String,
        /// The namespaces that the author may change.
        allowed: BTreeSet<Name>,
        /// The first few things outside of them that the spec changes: `service web`, `node n1`.
        outside: Vec<String>,
        /// The number of changes omitted from that list.
        more: u64,
    },
}

fn belongs(namespace: Option<&Name>) -> String {
    namespace.map_or("has no namespace".into(), |namespace| format!("is in namespace {namespace}"))
}

fn and_more(more: u64) -> String {
    if more == 0 { String::new() } else { format!(" and {more} more") }
}
