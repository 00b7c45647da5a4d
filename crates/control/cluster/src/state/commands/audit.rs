//! The hash-chained audit log.

use std::sync::Arc;

use icefield_api::{AuditEntry, AuditRecord, NodeAction, RepositoryChange, RepositoryStep};
use icefield_pki::TokenId;
use icefield_spec::StackName;
use serde::{Deserialize, Serialize};

use crate::Command;
use crate::state::{SecretStep, TrustStep, VolumeStep};

/// The number of entries that the state keeps. Each server's audit file has all of them.
const MAX_ENTRIES: usize = 10_000;

/// The last entries of the audit log: changes and rejections with their authors. Each entry has the hash of the one
/// before.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Audit {
    entries: imbl::Vector<Arc<AuditEntry>>,
}

impl Audit {
    /// Returns true if the log has no entries yet.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the entries after sequence number `number`, oldest first.
    pub fn after(&self, number: u64) -> impl Iterator<Item = &Arc<AuditEntry>> {
        let first = self.entries.front().map_or(1, |entry| entry.number);
        let skip = (number + 1).saturating_sub(first);
        self.entries.iter().skip(usize::try_from(skip).unwrap_or(usize::MAX))
    }

    /// Returns the sequence number of the newest entry; 0 if there is none.
    pub fn last(&self) -> u64 {
        self.entries.back().map_or(0, |entry| entry.number)
    }

    /// Adds an entry.
    pub(in crate::state) fn add(&mut self, facts: AuditRecord) {
        let entry = AuditEntry::chained_to(self.entries.back().map(|last| &**last), facts);
        self.entries.push_back(Arc::new(entry));
        while self.entries.len() > MAX_ENTRIES {
            self.entries.pop_front();
        }
    }
}

impl Command {
    /// Returns the object that the command is about, for the audit log; `None` if the path of its request names it.
    pub fn subject(&self) -> Option<String> {
        match self {
            Self::Trust { step, .. } => subject_of_trust(step),
            Self::Secret { step: SecretStep::Set { id, .. }, .. } => Some(format!("secret {id}")),
            Self::Secret { step: SecretStep::Import { values, .. }, .. } => {
                values.keys().next().map(|id| format!("secret {id} and {} more", values.len() - 1))
            }
            Self::Secret { step: SecretStep::Remove { id, .. }, .. } => Some(format!("secret {id}, removed")),
            Self::Declare { stack, .. } => Some(format!("stack {}", stack.name)),
            Self::Repository {
                name,
                change: RepositoryChange { step: RepositoryStep::Move { branch, to }, .. },
                ..
            } => {
                Some(format!("repository {name}, branch {branch} {}", to.as_ref().map_or("deleted", |to| to.as_str())))
            }
            Self::SetGitopsSource { change, .. } => {
                let url = change.source.as_ref().map_or("nothing", |source| source.url.as_str());
                Some(format!("{}, GitOps source {url}", StackName::describe(change.stack.as_ref())))
            }
            Self::Node { node, action, .. } => Some(format!("node {node}, {}", word(*action))),
            Self::Backup { step, .. } => step.subject(),
            Self::Volume { step, .. } => Some(match step {
                VolumeStep::Release { owner } => format!("volumes of {owner}, released"),
                VolumeStep::Use(choice) => format!("volumes of {} on {}, chosen", choice.owner, choice.node),
                VolumeStep::Detach(detach) => format!("volume {} of {}, detached", detach.key, detach.service),
                VolumeStep::Remove(removal) => format!("volumes of {} on {}, removed", removal.owner, removal.node),
                VolumeStep::Move { owner, node } => format!("volumes of {owner}, to {node}"),
                VolumeStep::BeginCutover { replica, .. }
                | VolumeStep::CompleteMove { replica, .. }
                | VolumeStep::AbortMove { replica, .. } => {
                    format!("volumes of {replica}, move")
                }
                VolumeStep::Admit { .. }
                | VolumeStep::SetStandby { .. }
                | VolumeStep::FailOver { .. }
                | VolumeStep::Retire { .. }
                | VolumeStep::Sync { .. }
                | VolumeStep::Resume { .. } => return None,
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
        NodeAction::Drain | NodeAction::ForceDrain => "drain",
        NodeAction::Uncordon => "uncordon",
        NodeAction::Rollback => "rollback",
        NodeAction::Remove | NodeAction::ForceRemove => "remove",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::time;

    #[test]
    fn keeps_the_last_ten_thousand_which_are_a_chain() {
        let mut audit = Audit::default();
        for at in 0..10_500 {
            let [actor, from, operation, subject, outcome] =
                ["user anna", "::1", "apply", "/v1/apply", "done"].map(String::from);
            audit.add(AuditRecord { at: time(at), actor, from, operation, subject, revision: None, outcome });
        }
        let numbers = |after| audit.after(after).map(|entry| entry.number).collect::<Vec<u64>>();
        assert_eq!((numbers(0).len(), numbers(0)[0]), (10_000, 501));
        assert_eq!(numbers(10_498), [10_499, 10_500]);
        assert_eq!(numbers(u64::MAX - 1), [0; 0]);
        assert_eq!(AuditEntry::verify(audit.after(0).map(|entry| &**entry)), Ok(()));
        assert_eq!(audit.last(), 10_500);
    }
}
