//! The two versions of a job that rollouts need, marked by Nomad's version tags.
//!
//! Nomad's own history does not do: it has only six versions, counts each change of the replica count as one, and forgets deployments and
//! finished jobs. A tagged version stays, and so does its job. Unlike `Meta`, a tag restarts no task.

use icefield::CommandError;
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{Nomad, job_path, text};
use crate::state::{JobState, state};

/// The role of a version.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Tag {
    /// The one that the file declares. After a rollback, it is not the present one.
    Applied,
    /// The last good one before the applied revision.
    LastGood,
}

impl Tag {
    const fn name(self) -> &'static str {
        match self {
            Self::Applied => "icefield-applied",
            Self::LastGood => "icefield-last-good",
        }
    }

    /// Returns true if the version `job` has this tag.
    pub(crate) fn is_on(self, job: &Value) -> bool {
        job["VersionTag"]["Name"] == self.name()
    }

    /// Returns the newest version of `job` with this tag.
    pub(crate) async fn find(self, nomad: &Nomad, job: &Value) -> Result<Option<Value>, CommandError> {
        Ok(self.versions(nomad, job).await?.into_iter().next())
    }

    /// Moves this tag to the version `job`, where it replaces any other.
    pub(crate) async fn set(self, nomad: &Nomad, job: &Value) -> Result<(), CommandError> {
        self.remove(nomad, job).await?;
        nomad.post(&self.path(job), &json!({ "Version": job["Version"] })).await.map(drop)
    }

    /// Removes this tag from all versions of `job`.
    pub(crate) async fn remove(self, nomad: &Nomad, job: &Value) -> Result<(), CommandError> {
        for _ in self.versions(nomad, job).await? {
            nomad.send(Method::DELETE, &self.path(job), None).await?;
        }
        Ok(())
    }

    /// Returns the versions with this tag, newest first. Nomad copies it when it derives a version, as for `nomad job scale`.
    async fn versions(self, nomad: &Nomad, job: &Value) -> Result<Vec<Value>, CommandError> {
        let response = nomad.get(&job_path(text(&job["ID"]), "/versions")).await?;
        let versions = response["Versions"].as_array().into_iter().flatten();
        Ok(versions.filter(|version| self.is_on(version)).cloned().collect())
    }

    fn path(self, job: &Value) -> String {
        job_path(text(&job["ID"]), &format!("/versions/{}/tag", self.name()))
    }
}

/// Returns Icefield's revision of a job, which does not depend on its replica count or placement.
pub(crate) fn revision(job: &Value) -> Option<&Value> {
    job["TaskGroups"][0]["Tasks"].as_array()?.iter().find_map(|task| task["Env"].get("ICEFIELD_REVISION"))
}

/// Registers `job` in place of `live`, which is null for a new job, and tags both. Returns the registered version.
///
/// # Errors
/// Somebody has changed the job since `live` was read.
pub(crate) async fn roll_out(nomad: &Nomad, job: &Value, live: &Value) -> Result<Value, CommandError> {
    let is_update = !live.is_null() && live["Type"] != "batch" && revision(live) != revision(job);
    let replaces_good = is_update && (live["Stable"] == true || state(nomad, live).await? == JobState::Done);
    let registered = nomad.register(job, live).await?;
    if replaces_good {
        Tag::LastGood.set(nomad, live).await?;
    }
    Tag::Applied.set(nomad, &registered).await?;
    Ok(registered)
}
