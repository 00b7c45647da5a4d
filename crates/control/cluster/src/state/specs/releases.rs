//! The stacks of teams, and their release history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::{BranchName, HistoryEntry, Release, Stack, StateVersion};
use icefield_spec::{Spec, StackName, Timestamp};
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
        let Stack { name, commit, message, variables, withdraws } = stack;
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
        let message = message.or_else(|| releases.iter().find(|release| release.commit == commit)?.message.clone());
        releases.retain(|release| (&release.spec, &release.commit) != (&spec, &commit));
        releases.insert(0, Release { entry, commit, message, branch, variables, withdrawn: false, spec });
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
}

#[cfg(test)]
mod tests;
