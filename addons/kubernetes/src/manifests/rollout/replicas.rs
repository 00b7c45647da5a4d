use crate::manifests::{Object, keys};

/// Returns the revision of a workload's template; empty if Icefield has not made it.
pub fn revision_of(workload: &Object) -> &str {
    workload.0["spec"]["template"]["metadata"]["labels"][keys::REVISION].as_str().unwrap_or_default()
}

/// A workload's pod counts, from its status.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// The revision of its template.
    pub revision: String,
    /// True if the controller has observed the current template.
    pub is_current: bool,
    /// True if it is a Job. Its one replica is available once it has succeeded.
    pub is_job: bool,
    /// The desired pod count.
    pub desired: u32,
    /// The number of pods of any revision.
    pub present: u32,
    /// The number of pods with its current template.
    pub updated: u32,
    /// The number of pods of any revision that have been healthy for long enough.
    pub available: u32,
    /// The reason a Job failed permanently.
    pub failure: Option<String>,
}

impl ReplicaCounts {
    /// Reads the status of a Deployment, a StatefulSet, a DaemonSet or a Job.
    pub fn of(live: &Object) -> Self {
        let revision = revision_of(live).to_owned();
        let fields = match live.text("/kind") {
            "Job" => {
                let conditions =
                    live.items("/status/conditions").iter().filter(|condition| condition["status"] == "True");
                let find = |kind: &str| conditions.clone().find(|condition| condition["type"] == kind);
                let failure =
                    find("Failed").map(|failed| failed["message"].as_str().unwrap_or("the job has failed").to_owned());
                let available = find("Complete").is_some().into();
                return Self {
                    revision,
                    is_current: true,
                    is_job: true,
                    desired: 1,
                    present: 1,
                    updated: 1,
                    available,
                    failure,
                };
            }
            "DaemonSet" => [
                "/status/desiredNumberScheduled",
                "/status/currentNumberScheduled",
                "/status/updatedNumberScheduled",
                "/status/numberAvailable",
            ],
            _ => ["/spec/replicas", "/status/replicas", "/status/updatedReplicas", "/status/availableReplicas"],
        };
        let [desired, present, updated, available] = fields.map(|field| live.count(field));
        let is_current = live.count("/status/observedGeneration") >= live.count("/metadata/generation");
        Self { revision, is_current, is_job: false, desired, present, updated, available, failure: None }
    }

    /// True if exactly the desired number of pods exist, and all are up to date.
    pub const fn is_uniform(&self) -> bool {
        self.is_current && self.updated == self.desired && self.present == self.desired
    }

    /// True if exactly the desired number of pods exist, and all are up to date and available.
    pub const fn is_complete(&self) -> bool {
        self.is_uniform() && self.available >= self.desired
    }

    /// Returns a lower bound on the number of healthy updated pods.
    pub const fn healthy_new(&self) -> u32 {
        if self.is_current { self.updated.saturating_add(self.available).saturating_sub(self.present) } else { 0 }
    }
}
