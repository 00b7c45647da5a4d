//! The stacks of teams, and their release history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{BranchName, HistoryEntry, Release, Stack, StateVersion};
use icefield_spec::{Name, Spec, StackName, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::{Applied, Author, Command, SpecRejection, State};

/// The maximum number of releases that are kept of one stack.
const MAX_RELEASES: usize = 10;
/// The maximum JSON size of a stack's past specs, in bytes. The two newest are always kept.
const MAX_BYTES: usize = 256 << 10;

/// The last releases of each stack, the current one first.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RetainedReleases(BTreeMap<StackName, Arc<Vec<Release>>>);

impl RetainedReleases {
    /// Returns true if no team has a stack.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the releases of a stack, the current one first.
    pub fn of(&self, name: &StackName) -> &[Release] {
        self.0.get(name).map_or(&[], |releases| releases)
    }

    /// Returns the names of all stacks.
    pub fn names(&self) -> impl Iterator<Item = &StackName> {
        self.0.keys()
    }

    /// Returns the specs of all releases.
    pub(in crate::state) fn specs(&self) -> impl Iterator<Item = &Spec> {
        self.0.values().flat_map(|releases| releases.iter()).map(|release| &*release.spec)
    }

    /// Adds a release, unless it is the current one. Returns true if it is added.
    fn add(&mut self, stack: Stack, branch: Option<BranchName>, spec: Arc<Spec>, entry: HistoryEntry) -> bool {
        let Stack { name, commit, variables, withdraws } = stack;
        let releases = Arc::make_mut(self.0.entry(name).or_default());
        if let Some(current) = releases.first().cloned() {
            if (&current.spec, &current.commit, &current.variables) == (&spec, &commit, &variables) {
                return false;
            }
            if withdraws && current.spec != spec {
                let same = releases.iter_mut().filter(|release| release.spec == current.spec);
                same.for_each(|release| release.withdrawn = true);
            }
        }
        releases.retain(|release| (&release.spec, &release.commit) != (&spec, &commit));
        releases.insert(0, Release { entry, commit, branch, variables, withdrawn: false, spec });
        let mut bytes = 0;
        let fitting = releases.iter().take_while(|release| {
            bytes += serde_json::to_string(&release.spec).map_or(MAX_BYTES, |text| text.len());
            bytes <= MAX_BYTES
        });
        let kept = fitting.count().clamp(2, MAX_RELEASES);
        // A release that fails is replaced by the one before it. So failures must not push the good ones out.
        while releases.len() > kept {
            let oldest = releases.len() - 1;
            releases.remove(releases.iter().rposition(|release| release.withdrawn).unwrap_or(oldest));
        }
        true
    }
}

/// The release that a command is about to apply.
pub(in crate::state) struct NewRelease {
    pub(in crate::state) stack: Stack,
    spec: Arc<Spec>,
    at: Timestamp,
}

impl State {
    /// Returns the applied spec with the stack `part` replaced by `new`, using declared replica counts.
    ///
    /// # Errors
    /// The part is a team's, and the fleet has not been declared yet.
    pub fn with_stack(&self, part: Option<&StackName>, new: Spec) -> Result<Spec, SpecRejection> {
        match (&self.spec, part) {
            (None, Some(_)) => Err(SpecRejection::NoFleet),
            (Some(spec), _) if part.is_some() || !spec.declared_by.is_empty() => {
                Ok(Arc::unwrap_or_clone(self.scales.unscaled_spec(spec)).with_stack(part, new))
            }
            _ => Ok(new),
        }
    }

    /// Turns a command with the spec of one stack into an apply of the whole spec. Other commands stay as they are.
    pub(in crate::state) fn with_whole_spec(
        &self,
        command: Command,
    ) -> Result<(Command, Option<NewRelease>), SpecRejection> {
        Ok(match command {
            Command::Apply { at, spec, expect } => {
                (Command::Apply { at, spec: Box::new(self.with_stack(None, *spec)?), expect }, None)
            }
            Command::Declare { at, stack, spec, expect } => {
                let whole = Box::new(self.with_stack(Some(&stack.name), Spec::clone(&spec))?);
                (Command::Apply { at, spec: whole, expect }, Some(NewRelease { stack, spec, at }))
            }
            other => (other, None),
        })
    }

    /// Records the release of an apply that was accepted, and forgets the stacks that have nothing left.
    pub(in crate::state) fn retain_release(
        &mut self,
        version: StateVersion,
        new: Option<NewRelease>,
        author: Option<&Author>,
        applied: &Applied,
    ) {
        if let Some(NewRelease { stack, spec, at }) = new
            && let Some(last) = self.history.back_mut()
        {
            let entry = match applied {
                Applied::Done(_) => {
                    last.stack = Some(stack.name.clone());
                    last.clone()
                }
                // A new commit may declare the same as the one before.
                _ => HistoryEntry {
                    version,
                    revision: last.revision,
                    at,
                    changed: Vec::new(),
                    more_changed: 0,
                    scaled_to: None,
                    by: author.map(|author| author.actor.clone()),
                    stack: Some(stack.name.clone()),
                },
            };
            let branch = self.pushed_branch(&stack);
            if self.releases.add(stack, branch, spec, entry) {
                self.version = version;
            }
        } else if let Some(last) = self.history.back_mut().filter(|last| last.version == version) {
            last.stack = None;
        }
        let used: BTreeSet<&StackName> = self.spec.iter().flat_map(|spec| spec.declared_by.values()).collect();
        self.releases.0.retain(|name, _| used.contains(name));
    }

    /// Returns the team that `namespace` belongs to, whether it exists or not: `shop` for `shop-staging`.
    ///
    /// A team is a namespace that the fleet declares, that a token or role binding names, or that has stacks. Of `shop` and `shop-eu`,
    /// the second one owns `shop-eu` and `shop-eu-staging`. An environment that exists stays with its team.
    pub fn team_of<'a>(&self, namespace: &'a Name) -> Option<&'a str> {
        let quota = |name: &str| self.spec.as_ref().and_then(|spec| spec.namespaces.get(name));
        let is_team = |name: &&str| {
            quota(name).is_some_and(|quota| quota.team.as_ref().is_none_or(|team| team == name))
                || self.trust.users.values().any(|user| user.namespaces.contains(*name))
                || self.trust.sso.namespaces().any(|bound| bound == name)
        };
        let text = namespace.as_str();
        let mut shorter = text.rmatch_indices('-').map(|(at, _)| &text[..at]);
        match quota(text).and_then(|quota| quota.team.as_ref()) {
            _ if is_team(&text) => Some(text),
            Some(team) => shorter.find(|name| team == name),
            None => shorter.find(is_team),
        }
    }

    /// Returns a namespace with volumes, services or secrets that another team would lose to the new team `team`, and that other team.
    pub fn taken_by_team(&self, team: &Name) -> Option<(Name, String)> {
        let running = self.spec.iter().flat_map(|spec| spec.namespaces.keys());
        let with_secrets = self.secrets.records.keys().filter_map(|id| id.namespace.as_ref());
        // A node can report unrecorded volumes in any namespace.
        let recorded = self.volumes.iter().filter(|(_, record)| !record.is_unrecorded());
        let with_volumes = recorded.filter_map(|(owner, _)| owner.service.namespace());
        let used = running.chain(with_secrets).map(Name::as_str).chain(with_volumes);
        used.filter(|used| used.starts_with(&format!("{team}-"))).find_map(|used| {
            let used = Name::new(used).ok()?;
            let owner = self.team_of(&used).filter(|owner| owner.len() < team.as_str().len())?.to_owned();
            Some((used, owner))
        })
    }

    /// Returns `teams` with their environments: those that exist, and `wanted` if it is one.
    pub fn with_environments(&self, mut teams: BTreeSet<Name>, wanted: Option<&Name>) -> BTreeSet<Name> {
        if teams.is_empty() {
            return teams;
        }
        let existing = self.spec.iter().flat_map(|spec| &spec.namespaces);
        let existing = existing.filter(|(_, quota)| quota.team.as_ref().is_some_and(|team| teams.contains(team)));
        let is_own = |namespace: &&Name| self.team_of(namespace).is_some_and(|team| teams.contains(team));
        let environments: Vec<Name> = existing.map(|(name, _)| name).chain(wanted).filter(is_own).cloned().collect();
        teams.extend(environments);
        teams
    }
}

#[cfg(test)]
mod tests;
