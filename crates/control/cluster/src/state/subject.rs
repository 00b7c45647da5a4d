use icefield_api::{NodeAction, RepositoryChange, RepositoryStep};
use icefield_pki::TokenId;
use icefield_spec::StackName;

use super::{SecretStep, TrustStep, VolumeStep};
use crate::Command;

impl Command {
    /// Returns the object that the command is about, for the audit log; `None` if the path of its request names it.
    pub fn subject(&self) -> Option<String> {
        match self {
            Self::Trust { step, .. } => subject_of_trust(step),
            Self::Secret { step: SecretStep::Set { id, .. }, .. } => Some(format!("secret {id}")),
            Self::Secret { step: SecretStep::Remove { id, .. }, .. } => Some(format!("secret {id}, removed")),
            Self::Declare { stack, .. } => Some(format!("stack {}", stack.name)),
            Self::Repository {
                name,
                change: RepositoryChange { step: RepositoryStep::Move { branch, to }, .. },
                ..
            } => {
                Some(format!("repository {name}, branch {branch} {}", to.as_ref().map_or("deleted", |to| to.as_str())))
            }
            Self::Follow { change, .. } => {
                let url = change.follow.as_ref().map_or("nothing", |follow| follow.url.as_str());
                Some(format!("{}, follows {url}", StackName::describe(change.stack.as_ref())))
            }
            Self::Node { node, action, .. } => Some(format!("node {node}, {}", word(*action))),
            Self::Volume { step, .. } => Some(match step {
                VolumeStep::Release { owner } => format!("volumes of {owner}, released"),
                VolumeStep::Use(choice) => format!("volumes of {} on {}, chosen", choice.owner, choice.node),
                VolumeStep::Detach(detach) => format!("volume {} of {}, detached", detach.key, detach.service),
                VolumeStep::Remove(removal) => format!("volumes of {} on {}, removed", removal.owner, removal.node),
                VolumeStep::Move { owner, node } => format!("volumes of {owner}, to {node}"),
                VolumeStep::CompleteMove { replica, .. } | VolumeStep::AbortMove { replica, .. } => {
                    format!("volumes of {replica}, their move")
                }
                VolumeStep::Sync { .. } | VolumeStep::Resume { .. } => return None,
            }),
            _ => None,
        }
    }
}

fn subject_of_trust(step: &TrustStep) -> Option<String> {
    let join = |id: &TokenId| format!("join token {id}");
    Some(match step {
        TrustStep::CreateJoinToken { id, record } => match &record.name {
            Some(name) => format!("{} for {} {name}", join(id), record.role),
            None => format!("{} for any {}", join(id), record.role),
        },
        TrustStep::RevokeJoinToken { id } => join(id),
        TrustStep::CreateUser { name, record } if record.namespaces.is_empty() => {
            format!("token of {name}, {}", record.role)
        }
        TrustStep::CreateUser { name, record } => {
            let namespaces: Vec<&str> = record.namespaces.iter().map(|namespace| namespace.as_str()).collect();
            format!("token of {name}, {} of {}", record.role, namespaces.join(", "))
        }
        TrustStep::ConfigureSso { config } => {
            format!("SSO configuration {}", icefield_spec::Revision::of(config).short())
        }
        TrustStep::SetSshKeys { name, .. } => format!("SSH keys of {name}"),
        TrustStep::RotateUser { name, .. } | TrustStep::RevokeUser { name } => format!("token of {name}"),
        _ => return None,
    })
}

const fn word(action: NodeAction) -> &'static str {
    match action {
        NodeAction::Cordon => "cordon",
        NodeAction::Drain => "drain",
        NodeAction::Uncordon => "uncordon",
        NodeAction::Rollback => "rollback",
        NodeAction::Remove | NodeAction::ForceRemove => "remove",
    }
}
