//! The team that owns each namespace, and with it the namespace's services, secrets, volumes, backups and repositories.
//!
//! A name does not say who owns it: `shop-eu` may be a team, or the environment of the branch `eu` of `shop`. So each command that puts
//! something into a namespace *claims* it for a team. [`State::apply`] checks and records the claims, and all access checks read the record.
//!
//! - A namespace that holds anything never changes its team.
//! - The record of an empty environment is dropped, because branches come and go.
//! - The record of a team stays. Its logs and metrics outlive its services, and the fleet may still refer to them. So only an operator can
//!   give its name to another team.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use icefield_api::RepositoryStep;
use icefield_plan::NodeConfig;
use icefield_spec::{Name, Spec, StackName};
use serde::{Deserialize, Serialize};

use super::{AccessRejection, Author, Command, SecretStep, State, TrustStep};

/// The namespaces that a command puts something into, each with the team that it acts for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claims(BTreeMap<Name, Name>);

/// A kind of object that keeps a namespace with its team.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Content {
    /// `namespace()` in the fleet's stack.
    Declaration,
    /// Tokens, or role bindings of single sign-on.
    Users,
    /// Services, jobs or log sinks, also while their replicas stop.
    Workloads,
    /// Secrets.
    Secrets,
    /// Volumes, also orphaned ones.
    Volumes,
    /// Backups, also those of deleted volumes.
    Backups,
    /// Git repositories or GitOps sources.
    Repositories,
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Declaration => "a namespace() in the fleet's file",
            Self::Users => "tokens or SSO bindings",
            Self::Workloads => "services or jobs",
            Self::Secrets => "secrets",
            Self::Volumes => "volumes",
            Self::Backups => "backups",
            Self::Repositories => "repositories",
        })
    }
}

impl Claims {
    /// Returns the claims of `spec` as a team's stack; `None` is the fleet's.
    pub fn of_stack(stack: Option<&StackName>, spec: &Spec) -> Self {
        let Some(stack) = stack else {
            let declared = spec.namespaces.iter().filter(|(_, quota)| quota.team.is_none());
            return Self::of_namespaces(declared.map(|(name, _)| name), None);
        };
        let used: BTreeSet<&str> = spec.workloads().into_iter().filter_map(|name| name.namespace()).collect();
        let used: Vec<Name> = used.into_iter().filter_map(|name| Name::new(name).ok()).collect();
        Self::of_namespaces(&used, Some(stack.team()))
    }

    /// Returns the claims of `team` to `namespaces`. Without a team, each namespace is a team of its own.
    pub fn of_namespaces<'a>(namespaces: impl IntoIterator<Item = &'a Name>, team: Option<&Name>) -> Self {
        let mut claims = BTreeMap::new();
        for namespace in namespaces {
            let team = team.unwrap_or(namespace);
            claims.insert(namespace.clone(), team.clone());
            claims.insert(team.clone(), team.clone());
        }
        Self(claims)
    }

    pub(super) fn of_command(command: &Command) -> Self {
        match command {
            Command::Apply { spec, .. } => Self::of_stack(None, spec),
            Command::Declare { stack, spec, .. } => Self::of_stack(Some(&stack.name), spec),
            Command::Repository { name, change, .. } => match change.step {
                RepositoryStep::Store { .. } | RepositoryStep::Try { .. } | RepositoryStep::Move { .. } => {
                    Self::of_namespaces([&name.team], None)
                }
                _ => Self::default(),
            },
            Command::SetGitopsSource { change, .. } if change.source.is_some() => {
                Self::of_namespaces(change.stack.as_ref().map(StackName::team), None)
            }
            Command::Secret { step: SecretStep::Set { id, team, .. }, .. } => {
                Self::of_namespaces(&id.namespace, team.as_ref())
            }
            Command::Secret {
                step: SecretStep::Import { values, team, .. } | SecretStep::Generate { values, team, .. },
                ..
            } => Self::of_namespaces(values.keys().flat_map(|id| &id.namespace), team.as_ref()),
            Command::Trust { step: TrustStep::CreateUser { record, .. }, .. } => {
                Self::of_namespaces(&record.namespaces, None)
            }
            Command::Trust { step: TrustStep::ConfigureSso { config }, .. } => {
                Self::of_namespaces(config.namespaces(), None)
            }
            _ => Self::default(),
        }
    }
}

impl State {
    /// Returns the team that owns `namespace`. One that nobody has claimed is its own team.
    pub fn team_of<'a>(&'a self, namespace: &'a str) -> &'a str {
        self.owners.get(namespace).map_or(namespace, Name::as_str)
    }

    /// Returns the one of `teams` that a write to `namespace` is meant for: its owner, or else the team that could have an environment
    /// of this name. This grants nothing; see [`Self::check_claims`].
    pub fn claimant<'a>(&self, teams: &'a BTreeSet<Name>, namespace: &Name) -> Option<&'a Name> {
        let owner = teams.get(self.team_of(namespace.as_str()));
        owner.or_else(|| teams.iter().rfind(|team| is_environment_name(namespace, team)))
    }

    /// Returns `teams` with the environments that they own, and with `wanted` if one of them may claim it.
    pub fn with_environments(&self, mut teams: BTreeSet<Name>, wanted: Option<&Name>) -> BTreeSet<Name> {
        if teams.is_empty() {
            return teams;
        }
        let may_claim = |namespace: &&Name| {
            let claims = self.claimant(&teams, namespace).map(|team| Claims::of_namespaces([*namespace], Some(team)));
            claims.is_some_and(|claims| self.check_claims_as(&claims, false).is_ok())
        };
        let owned = self.owners.iter().filter(|(_, team)| teams.contains(*team)).map(|(namespace, _)| namespace);
        let environments: Vec<Name> = owned.chain(wanted.filter(may_claim)).cloned().collect();
        teams.extend(environments);
        teams
    }

    /// Checks that `claims` take nothing from another team. Without an author, they are the leader's own. The caller checks that the author
    /// may act for the claiming teams.
    ///
    /// # Errors
    /// The first namespace that its team cannot have.
    pub fn check_claims(&self, claims: &Claims, author: Option<&Author>) -> Result<(), AccessRejection> {
        self.check_claims_as(claims, author.is_none_or(|author| author.namespaces.is_empty()))
    }

    fn check_claims_as(&self, claims: &Claims, is_operator: bool) -> Result<(), AccessRejection> {
        if self.new_claims(claims).next().is_none() {
            return Ok(());
        }
        let mut all_contents = self.namespace_contents();
        for (namespace, team) in self.new_claims(claims) {
            if namespace != team && !is_environment_name(namespace, team) {
                return Err(AccessRejection::EnvironmentName { namespace: namespace.clone(), team: team.clone() });
            }
            match (self.owners.get(namespace), all_contents.remove(namespace.as_str())) {
                (Some(owner), Some(contents)) if is_operator => {
                    return Err(AccessRejection::NamespaceInUse {
                        namespace: namespace.clone(),
                        owner: owner.clone(),
                        claimant: team.clone(),
                        contents,
                    });
                }
                _ if is_operator => {}
                (Some(_), Some(_)) => return Err(AccessRejection::ForeignNamespace(namespace.clone())),
                // Nodes have found volumes that are newer than the backup from which this state was restored.
                (None, Some(_)) => return Err(AccessRejection::UnknownOwner(namespace.clone())),
                _ if self.is_reserved_against(namespace, team) => {
                    return Err(AccessRejection::ForeignNamespace(namespace.clone()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns true if `namespace` is the name of another team, or one that a team with a longer name needs for its branches.
    fn is_reserved_against(&self, namespace: &Name, team: &Name) -> bool {
        let teams = self.owners.iter().filter(|(name, owner)| name == owner).map(|(name, _)| name);
        let mut longer = teams.filter(|other| is_environment_name(other, team));
        longer.any(|other| other == namespace || is_environment_name(namespace, other))
    }

    fn new_claims<'a>(&'a self, claims: &'a Claims) -> impl Iterator<Item = (&'a Name, &'a Name)> {
        claims.0.iter().filter(|(namespace, team)| self.owners.get(*namespace) != Some(*team))
    }

    /// Records checked claims. Whenever one is new, the empty environments are forgotten, which bounds the table.
    pub(super) fn record_claims(&mut self, claims: Claims) {
        if self.new_claims(&claims).next().is_none() {
            return;
        }
        let contents = self.namespace_contents();
        let kept = self.owners.iter().filter(|(name, team)| name == team || contents.contains_key(name.as_str()));
        let mut owners: imbl::OrdMap<Name, Name> = kept.map(|(name, team)| (name.clone(), team.clone())).collect();
        owners.extend(claims.0);
        self.owners = owners;
    }

    /// Returns what each namespace holds, without the empty ones. It reads the whole state, so it is only for new claims.
    fn namespace_contents(&self) -> BTreeMap<&str, BTreeSet<Content>> {
        let mut contents = BTreeMap::<&str, BTreeSet<Content>>::new();
        let mut add = |content, namespaces: Vec<_>| {
            for namespace in namespaces {
                contents.entry(namespace).or_default().insert(content);
            }
        };
        for (name, quota) in self.spec.iter().flat_map(|spec| &spec.namespaces) {
            add(if quota.team.is_none() { Content::Declaration } else { Content::Workloads }, vec![name.as_str()]);
        }
        let of_tokens = self.trust.users.values().flat_map(|user| &user.namespaces);
        add(Content::Users, of_tokens.chain(self.trust.sso.namespaces()).map(Name::as_str).collect());
        // A rollback applies an earlier release again.
        let released = self.releases.specs().flat_map(Spec::workloads);
        let workloads = self.services.keys().chain(self.jobs.keys()).chain(released);
        add(Content::Workloads, workloads.filter_map(|name| name.namespace()).collect());
        add(Content::Secrets, self.secrets.records.keys().flat_map(|id| &id.namespace).map(Name::as_str).collect());
        add(Content::Volumes, self.volumes.iter().filter_map(|(owner, _)| owner.service.namespace()).collect());
        let backed_up = self.backups.records.keys();
        add(Content::Backups, backed_up.filter_map(|subject| subject.owner.service.namespace()).collect());
        let repositories = self
            .repositories
            .iter()
            .filter(|(_, repository)| !repository.branches.is_empty() || repository.pending_update.is_some());
        let synced = self.gitops_sources.iter().flat_map(|source| &source.stack).map(StackName::team);
        add(Content::Repositories, repositories.map(|(name, _)| &name.team).chain(synced).map(Name::as_str).collect());
        contents
    }

    /// Writes the recorded teams into a node's config. The spec forgets an environment before its last replicas have stopped.
    pub(super) fn fill_teams(&self, config: &mut NodeConfig) {
        for (namespace, team) in &mut config.teams {
            if let Some(owner) = self.owners.get(namespace) {
                team.clone_from(owner);
            }
        }
    }
}

/// Returns true if a branch of `team` could have the namespace `namespace`. That says nothing about who owns it.
fn is_environment_name(namespace: &Name, team: &Name) -> bool {
    namespace.as_str().strip_prefix(team.as_str()).is_some_and(|branch| branch.starts_with('-'))
}

#[cfg(test)]
mod tests;
