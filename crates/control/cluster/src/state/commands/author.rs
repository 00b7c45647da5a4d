use std::collections::BTreeSet;

use icefield_api::AuditRecord;
use icefield_spec::{Name, Revision, ServiceName, Timestamp};
use serde::{Deserialize, Serialize};

use crate::access::Scope;
use crate::state::{AccessRejection, SecretId, SecretStep};

/// The author of a command and the request that it came with: for the audit log, and for the checks that only the state
/// can make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The time of the request.
    pub at: Timestamp,
    /// The author's name in the audit log: `user anna`, `node n1`, …
    pub actor: String,
    /// The address that the request came from.
    pub from: String,
    /// The id of the API operation.
    pub operation: String,
    /// The target of the request. Defaults to the request path.
    pub subject: String,
    /// The teams whose namespaces the author may change; all if empty. Their environments are not listed: [`Scope`] knows them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub namespaces: BTreeSet<Name>,
}

impl Author {
    /// The maximum length of [`Self::subject`] in characters, because the path is untrusted and is stored in the audit log.
    pub const MAX_SUBJECT_CHARS: usize = 300;

    /// Returns the entry for the audit log.
    pub fn facts(self, revision: Option<Revision>, outcome: String) -> AuditRecord {
        let Self { at, actor, from, operation, subject, .. } = self;
        AuditRecord { at, actor, from, operation, subject, revision, outcome }
    }

    /// Checks that the author may act for `team`; `None` means the fleet.
    ///
    /// # Errors
    /// It is not one of the author's teams.
    pub fn check_team(&self, team: Option<&Name>) -> Result<(), AccessRejection> {
        match self.namespaces.is_empty() || team.is_some_and(|team| self.namespaces.contains(team)) {
            true => Ok(()),
            false => Err(AccessRejection::Team {
                author: self.actor.clone(),
                allowed: self.namespaces.clone(),
                needed: team.cloned(),
            }),
        }
    }

    /// Checks that the author may set the secret `id` for `team`; `None` means that the secret's namespace is a team of its own.
    ///
    /// # Errors
    /// The namespaces that the author may change.
    pub fn check_secret(&self, id: &SecretId, team: Option<&Name>) -> Result<(), AccessRejection> {
        let team = id.namespace.as_ref().map(|namespace| team.unwrap_or(namespace));
        self.check_team(team).map_err(|_| self.secret_rejection())
    }

    fn secret_rejection(&self) -> AccessRejection {
        AccessRejection::Secret { author: self.actor.clone(), allowed: self.namespaces.clone() }
    }
}

impl crate::state::State {
    /// Checks that `author` may access the volumes and backups of `owner`, whose service or environment may be gone.
    ///
    /// # Errors
    /// The owner is outside the author's namespaces.
    pub fn check_volume_access(
        &self,
        owner: &icefield_api::VolumeOwner,
        author: &Author,
    ) -> Result<(), AccessRejection> {
        if Scope::new(self, &author.namespaces).has(&owner.service) {
            return Ok(());
        }
        Err(AccessRejection::Service {
            author: author.actor.clone(),
            allowed: author.namespaces.clone(),
            service: owner.service.clone(),
            namespace: owner.service.namespace().and_then(|namespace| Name::new(namespace).ok()),
        })
    }

    /// Returns true if `author` may change objects in `namespace`; `None` means objects without a namespace.
    fn may_change(&self, namespace: Option<&Name>, author: &Author) -> bool {
        Scope::new(self, &author.namespaces).has_namespace(namespace.map(Name::as_str))
    }

    /// Rejects a change of a secret outside its author's namespaces.
    pub(in crate::state) fn check_secret_step(
        &self,
        step: &SecretStep,
        author: &Author,
    ) -> Result<(), AccessRejection> {
        match step {
            SecretStep::Set { id, team, .. } => author.check_secret(id, team.as_ref()),
            SecretStep::Import { values, team, .. } => {
                values.keys().try_for_each(|id| author.check_secret(id, team.as_ref()))
            }
            SecretStep::Remove { id, .. } if !self.may_change(id.namespace.as_ref(), author) => {
                Err(author.secret_rejection())
            }
            SecretStep::Remove { .. }
            | SecretStep::Generate { .. }
            | SecretStep::Public { .. }
            | SecretStep::Grant { .. }
            | SecretStep::Key { .. } => Ok(()),
        }
    }

    /// Rejects a command about a service outside its author's namespaces.
    pub(in crate::state) fn check_namespace_of(
        &self,
        service: &ServiceName,
        author: &Author,
    ) -> Result<(), AccessRejection> {
        let declared = self.spec.as_ref().and_then(|spec| spec.services.get(service));
        let namespace = declared.and_then(|service| service.namespace.as_ref());
        if self.may_change(namespace, author) {
            return Ok(());
        }
        Err(AccessRejection::Service {
            author: author.actor.clone(),
            allowed: author.namespaces.clone(),
            service: service.clone(),
            namespace: namespace.cloned(),
        })
    }

    /// Rejects a session with a replica of a service, or an attempt of a job, outside its author's namespaces. Whoever may deploy
    /// there can see its secrets anyway.
    pub fn check_session_access(&self, name: &ServiceName, author: &Author) -> Result<(), AccessRejection> {
        match self.spec.as_ref().is_some_and(|spec| spec.jobs.contains_key(name)) {
            true => self.check_job(name, author),
            false => self.check_namespace_of(name, author),
        }
    }

    /// Rejects a command about a job outside its author's namespaces.
    pub(in crate::state) fn check_job(&self, job: &ServiceName, author: &Author) -> Result<(), AccessRejection> {
        let declared = self.spec.as_ref().and_then(|spec| spec.jobs.get(job));
        let namespace = declared.and_then(|declared| declared.namespace.as_ref());
        match self.may_change(namespace, author) {
            true => Ok(()),
            false => Err(AccessRejection::Job { author: author.actor.clone(), allowed: author.namespaces.clone() }),
        }
    }

    /// Rejects a spec that changes something outside its author's namespaces.
    pub(in crate::state) fn check_namespaces(
        &self,
        spec: &icefield_spec::Spec,
        author: &Author,
    ) -> Result<(), AccessRejection> {
        /// The number of changes that a rejection names.
        const MAX_LISTED: usize = 5;
        if author.namespaces.is_empty() {
            return Ok(());
        }
        // The spec has the declared replica counts. Scaling by others must not count as this author's change.
        let mut spec = spec.clone();
        self.fill_in_replicas(&mut spec);
        let namespaces = self.with_environments(author.namespaces.clone(), None);
        let mut outside = crate::access::changes_outside(self.spec.as_deref(), &spec, &namespaces);
        if outside.is_empty() {
            return Ok(());
        }
        let more = outside.len().saturating_sub(MAX_LISTED) as u64;
        outside.truncate(MAX_LISTED);
        Err(AccessRejection::Spec { author: author.actor.clone(), allowed: author.namespaces.clone(), outside, more })
    }
}
