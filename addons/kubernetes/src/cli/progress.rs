//! Presents Kubernetes rollouts in the same form as native ones.

use std::collections::BTreeMap;

use icefield::paint::{one_line, style};
use icefield::platform::{FailedObject, Progress, ProgressView, Tally};
use icefield::render::{Table, rollout_state};
use icefield_api::RolloutState;
use icefield_spec::ServiceName;
use serde::Serialize;

use crate::manifests::ObjectId;
use crate::manifests::rollout::{Phase, ReplicaCounts, revision_of};
use crate::rollouts::Rollout;
use crate::{ApiError, Kubernetes};

/// The maximum number of workloads whose pods are diagnosed at once. The display has no more lines than this.
const MAX_DIAGNOSED: usize = 12;

/// The status of one workload.
#[derive(Serialize)]
pub(super) struct WorkloadRow {
    name: ServiceName,
    namespace: String,
    is_job: bool,
    healthy: u32,
    desired: u32,
    revision: String,
    rollout: RolloutState,
    /// The reason it is waiting or has failed; empty if it is up to date.
    note: String,
}

/// Builds a status row per workload. Dependencies are looked up in `all`.
pub(super) async fn rows(api: &Kubernetes, shown: &[Rollout], all: &[Rollout]) -> Vec<WorkloadRow> {
    let mut rows = Vec::new();
    let mut examined = 0;
    for rollout in shown {
        let record = &rollout.record;
        let counts = rollout.counts();
        let (mut note, has_slow_pods) = note(rollout, &counts, all);
        if has_slow_pods && examined < MAX_DIAGNOSED {
            examined += 1;
            note.extend(rollout.diagnose(api).await.ok().flatten().map(|diagnosis| format!(", {diagnosis}")));
        }
        rows.push(WorkloadRow {
            name: record.policy.service.clone(),
            namespace: rollout.live.id().namespace,
            is_job: counts.is_job,
            healthy: counts.available,
            desired: counts.desired,
            revision: counts.revision,
            rollout: match record.phase {
                Phase::Done => RolloutState::Done,
                Phase::Failed => RolloutState::Failed,
                Phase::RollingBack => RolloutState::RollingBack,
                Phase::RolledBack => RolloutState::RolledBack,
                _ => RolloutState::Progressing,
            },
            note: one_line(note),
        });
    }
    rows.sort_by(|a, b| (a.is_job, &a.namespace, &a.name).cmp(&(b.is_job, &b.namespace, &b.name)));
    rows
}

/// Describes what a rollout is waiting for. The flag is true if it is waiting for pods.
fn note(rollout: &Rollout, counts: &ReplicaCounts, all: &[Rollout]) -> (String, bool) {
    let record = &rollout.record;
    let target = revision_of(&rollout.record.target);
    let note = match record.phase {
        _ if record.earlier.is_some() => {
            "waiting for the previous rollout to finish; it has already switched traffic".into()
        }
        Phase::Waiting if rollout.candidate_counts().is_some() => {
            "waiting for the previous candidate pods to terminate".into()
        }
        Phase::Waiting => rollout.pending_dependency(all).map_or("begins".into(), |name| format!("waiting for {name}")),
        Phase::Starting => {
            let healthy = rollout.candidate_counts().map_or(0, |candidates| candidates.healthy_new());
            return (
                format!("{healthy}/{} candidate replicas of {target} healthy", record.candidates.unwrap_or(0)),
                true,
            );
        }
        Phase::Baking if record.needs_promotion() => {
            format!(
                "{target} is healthy; continue with `icefield rollout promote {} --on kubernetes`",
                record.policy.service
            )
        }
        Phase::Baking => format!("{target} is healthy; waiting for the bake time to elapse"),
        Phase::Switched => format!("switched to {target}; waiting to scale down the old replicas"),
        Phase::Done if counts.is_complete() => String::new(),
        Phase::Rolling | Phase::Done if counts.is_job => return ("runs".into(), true),
        Phase::Rolling | Phase::Done if !counts.is_current => "waiting for Kubernetes to observe the change".into(),
        Phase::Rolling | Phase::Done => {
            return (format!("{}/{} updated to {target}", counts.healthy_new(), counts.desired), true);
        }
        Phase::RollingBack => format!("rolling back, because {}", record.reason),
        Phase::RolledBack => format!("rolled back, because {}", record.reason),
        Phase::Failed => record.reason.clone(),
    };
    (note, false)
}

pub(super) fn table(rows: &[WorkloadRow]) -> String {
    let mut table = Table::new(["SERVICE", "HEALTHY", "NAMESPACE", "REVISION", "ROLLOUT", "NOTE"]);
    for row in rows {
        let healthy = if row.is_job { "job".to_owned() } else { format!("{}/{}", row.healthy, row.desired) };
        let healthy = if row.healthy >= row.desired { style(healthy).green() } else { style(healthy).yellow() };
        let state = rollout_state(row.rollout).to_string();
        table.row([
            row.name.to_string(),
            healthy.to_string(),
            row.namespace.clone(),
            row.revision.clone(),
            state,
            row.note.clone(),
        ]);
    }
    table.render()
}

/// Returns the progress of the rollout to `revisions`, or of the rollback if `is_undo`.
pub(super) async fn view(
    api: &Kubernetes,
    stepped: Vec<(Rollout, Option<ApiError>)>,
    revisions: &BTreeMap<ObjectId, String>,
    is_undo: bool,
) -> ProgressView {
    let mut tally = Tally::default();
    let is_followed = |rollout: &Rollout| {
        revisions.get(&rollout.live.id()).is_some_and(|own| own == revision_of(&rollout.record.target))
    };
    for (rollout, error) in stepped.iter().filter(|(rollout, _)| is_followed(rollout)) {
        tally.waiting.extend(error.iter().map(|error| one_line(format!("{}: {error}", rollout.record.policy.service))));
    }
    let all: Vec<Rollout> = stepped.into_iter().map(|(rollout, _)| rollout).collect();
    let followed: Vec<Rollout> = all.iter().filter(|rollout| is_followed(rollout)).cloned().collect();
    if followed.len() < revisions.len() {
        return ProgressView { progress: Progress::Superseded, table: String::new() };
    }
    tally.awaiting_approval = followed.iter().filter(|own| own.record.needs_promotion()).count();
    tally.awaiting_dependency = followed
        .iter()
        .filter(|own| own.record.phase == Phase::Waiting && own.pending_dependency(&all).is_some())
        .count();
    let rows = rows(api, &followed, &all).await;
    for row in rows.iter().filter(|row| !row.note.is_empty()) {
        let line = format!("{}{}: {}", if row.is_job { "job " } else { "" }, row.name, row.note);
        match row.rollout {
            RolloutState::RolledBack if is_undo => {}
            RolloutState::Failed | RolloutState::RolledBack => {
                let object = if row.is_job { FailedObject::Job } else { FailedObject::Service };
                tally.failed.push(object(row.name.to_string()).failure(line));
            }
            _ => tally.waiting.push(line),
        }
    }
    ProgressView { progress: tally.progress(0), table: table(&rows) }
}
