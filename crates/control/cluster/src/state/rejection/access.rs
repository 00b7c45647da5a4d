use std::collections::BTreeSet;

use icefield_spec::{Name, ServiceName};
use serde::{Deserialize, Serialize};

use super::names;
use crate::state::Content;

/// A change outside the namespaces that its author may change, or in those of another team.
/// `author` is named as in the audit log (`user anna`).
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
    /// A tenant's claim to a namespace that another team has, or may need. It does not say what is in there.
    #[error("namespace {0} belongs to another team; give the branch another name")]
    ForeignNamespace(Name),
    /// A tenant's claim to a namespace that has data, but no recorded team.
    #[error(
        "namespace {0} has volumes of an unknown team; give the branch another name, or ask an operator to deploy it once or to remove them"
    )]
    UnknownOwner(Name),
    /// An operator's claim to a namespace that another team uses.
    #[error("{}", in_use(.namespace, .owner, .claimant, .contents))]
    NamespaceInUse {
        /// The namespace.
        namespace: Name,
        /// The team that owns it.
        owner: Name,
        /// The team that would get it.
        claimant: Name,
        /// The objects that keep it with its owner.
        contents: BTreeSet<Content>,
    },
    /// An environment that no branch of its team can have.
    #[error("namespace {namespace} cannot be an environment of the team {team}; those are named {team}-BRANCH")]
    EnvironmentName {
        /// The namespace.
        namespace: Name,
        /// The team that would get it.
        team: Name,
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

fn in_use(namespace: &Name, owner: &Name, claimant: &Name, contents: &BTreeSet<Content>) -> String {
    let contents = contents.iter().map(Content::to_string).collect::<Vec<_>>().join(", ");
    let (what, team) = match namespace == owner {
        true => ("a team of its own".to_owned(), claimant),
        false => (format!("an environment of the team {owner}"), owner),
    };
    format!(
        "namespace {namespace} is {what}, and has {contents}; choose another name, or remove those first (a secret for a branch of \
         {team} needs --team {team})"
    )
}

fn belongs(namespace: Option<&Name>) -> String {
    namespace.map_or("has no namespace".into(), |namespace| format!("is in namespace {namespace}"))
}

fn and_more(more: u64) -> String {
    if more == 0 { String::new() } else { format!(" and {more} more") }
}
