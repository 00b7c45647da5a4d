use icefield_api::{
    BaseStatus, JobStatus, ReplicaState, RolloutPhase, RolloutState, RolloutStatus, RunOutcome, ServiceStatus, Status,
};
use icefield_spec::{Revision, Timestamp};

use crate::format::time;

/// The progress of a cluster towards a spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The cluster has converged, except for unschedulable replicas.
    Done {
        /// The number of unschedulable replicas; 0 without `--allow-unplaced`.
        unplaceable: usize,
    },
    /// The cluster is still changing. A line for each service, base or job says what it waits for, or why it has failed.
    Waiting(Vec<String>),
    /// The remaining rollouts must be promoted or resumed manually. Holds a line for each service, base or job.
    NeedsApproval(Vec<String>),
    /// A rollout or a job has failed. A line for each says why.
    Failed(Vec<Failure>),
    /// Another spec was applied meanwhile.
    Superseded,
}

/// Returns the progress of a cluster towards the spec with this revision. Unschedulable replicas are waited for unless `allow_unplaced`.
pub fn progress(status: &Status, revision: &Revision, allow_unplaced: bool) -> Progress {
    if status.revision.as_ref() != Some(revision) {
        return Progress::Superseded;
    }
    let Tally { mut waiting, mut awaiting_approval, mut awaiting_dependency, mut failed } = Tally::default();
    let mut unplaceable = 0;
    for service in &status.services {
        let ignored_unschedulable = if allow_unplaced { unschedulable_count(service) } else { 0 };
        unplaceable += ignored_unschedulable;
        match service_progress(service, ignored_unschedulable) {
            Some(Unfinished::Waiting(line)) => {
                let phase = service.rollout.as_ref().and_then(|rollout| rollout.phase);
                awaiting_dependency += usize::from(phase == Some(RolloutPhase::Waiting));
                awaiting_approval += usize::from(service.rollout.as_ref().is_some_and(needs_approval));
                waiting.push(line);
            }
            Some(Unfinished::Failed(line)) => {
                failed.push(FailedObject::Service(service.name.to_string()).failure(line))
            }
            None => {}
        }
    }
    for base in &status.bases {
        match base_progress(base) {
            Some(Unfinished::Waiting(line)) => {
                awaiting_dependency += usize::from(base.rollout.phase == Some(RolloutPhase::Waiting));
                awaiting_approval += usize::from(needs_approval(&base.rollout));
                waiting.push(line);
            }
            Some(Unfinished::Failed(line)) => failed.push(FailedObject::Base(base.name.to_string()).failure(line)),
            None => {}
        }
    }
    for job in status.jobs.iter().filter(|job| job.schedule.is_none() && !job.succeeded) {
        match job_progress(job) {
            Unfinished::Waiting(line) => {
                awaiting_dependency += usize::from(job.awaits_dependency);
                waiting.push(line);
            }
            Unfinished::Failed(line) => failed.push(FailedObject::Job(job.name.to_string()).failure(line)),
        }
    }
    Tally { waiting, awaiting_approval, awaiting_dependency, failed }.progress(unplaceable)
}

/// A service, base or job that has failed, or cannot begin because of another's failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The object that can be retried; `None` if it only waits for another.
    pub subject: Option<FailedObject>,
    /// The name and the reason, for the user.
    pub line: String,
}

/// The kind and the name of what has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailedObject {
    /// The rollout of a service.
    Service(String),
    /// The rollout of a base.
    Base(String),
    /// The run of a job.
    Job(String),
}

impl FailedObject {
    /// Returns the failure of this object.
    pub const fn failure(self, line: String) -> Failure {
        Failure { subject: Some(self), line }
    }
}

impl Failure {
    /// Returns the lines of `failures`.
    pub fn lines(failures: Vec<Self>) -> Vec<String> {
        failures.into_iter().map(|failure| failure.line).collect()
    }
}

/// The services, bases and jobs that have not converged.
#[derive(Debug, Default)]
pub struct Tally {
    /// A progress line for each service, base or job that is still rolling out.
    pub waiting: Vec<String>,
    /// The number of rollouts that need manual approval.
    pub awaiting_approval: usize,
    /// The number of services and jobs that are waiting for a dependency.
    pub awaiting_dependency: usize,
    /// The services, bases and jobs that have failed.
    pub failed: Vec<Failure>,
}

impl Tally {
    /// Returns the overall progress.
    pub fn progress(self, unplaceable: usize) -> Progress {
        let Self { waiting, awaiting_approval, awaiting_dependency, failed } = self;
        // A failure is final only when nothing else is in progress, so that the message also tells how a rollback ended.
        match (waiting.is_empty(), failed.is_empty()) {
            (true, true) => Progress::Done { unplaceable },
            (true, false) => Progress::Failed(failed),
            // A service or a job that comes after a failed one never begins.
            (false, false) if awaiting_dependency == waiting.len() => {
                let blocked = waiting.into_iter().map(|line| Failure { subject: None, line });
                Progress::Failed(failed.into_iter().chain(blocked).collect())
            }
            (false, true) if awaiting_approval > 0 && awaiting_approval + awaiting_dependency == waiting.len() => {
                Progress::NeedsApproval(waiting)
            }
            (false, _) => Progress::Waiting([Failure::lines(failed), waiting].concat()),
        }
    }
}

/// Returns the number of replicas that the servers could not place. A replica without a node and without a message has not been
/// tried yet.
fn unschedulable_count(service: &ServiceStatus) -> usize {
    service.replicas.iter().filter(|replica| replica.node.is_none() && replica.message.is_some()).count()
}

/// Returns true if a rollout must be promoted or resumed manually.
fn needs_approval(rollout: &RolloutStatus) -> bool {
    rollout.paused || rollout.awaits_promotion
}

/// The state of a service, base or job that is not up to date, with a line for the user.
#[derive(Debug, PartialEq, Eq)]
pub enum Unfinished {
    /// The rollout or job is still in progress.
    Waiting(String),
    /// The rollout or job has failed.
    Failed(String),
}

/// Returns why a service is pending or has failed; `None` if it is up to date. `ignored_unschedulable` is the number of unschedulable replicas to
/// ignore.
pub fn service_progress(service: &ServiceStatus, ignored_unschedulable: usize) -> Option<Unfinished> {
    let name = &service.name;
    if let Some(rollout) = &service.rollout {
        if let Some(restarted) = rollout.restarted {
            let mut progress = format!("{name}: {restarted}/{} restarted", service.desired);
            if !rollout.message.is_empty() {
                progress += &format!(", {}", rollout.message);
            }
            return Some(Unfinished::Waiting(progress + &since(rollout)));
        }
        match rollout.state {
            RolloutState::Failed => return Some(Unfinished::Failed(format!("{name}: {}", rollout.message))),
            RolloutState::RolledBack => {
                return Some(Unfinished::Failed(format!("{name}: rolled back, because {}", rollout.message)));
            }
            RolloutState::RollingBack => {
                return Some(Unfinished::Waiting(format!(
                    "{name}: rolling back, because {}{}",
                    rollout.message,
                    since(rollout)
                )));
            }
            RolloutState::Progressing | RolloutState::Done | RolloutState::Superseded => {}
        }
    }
    let wanted = (service.desired as usize).saturating_sub(ignored_unschedulable);
    // A rollout never ends while a replica is unschedulable, so its end is not waited for.
    let rolled =
        ignored_unschedulable > 0 || service.rollout.as_ref().is_none_or(|rollout| rollout.state == RolloutState::Done);
    if service.updated as usize >= wanted && rolled && service.replicas.len() <= service.desired as usize {
        return None;
    }
    let mut line = format!("{name}: {}/{} updated to {}", service.updated, service.desired, service.revision.short());
    let rollout = service.rollout.as_ref().filter(|rollout| !rollout.message.is_empty());
    let rests = |rollout: &&RolloutStatus| {
        rollout.paused
            || matches!(rollout.phase, Some(RolloutPhase::Waiting | RolloutPhase::Held | RolloutPhase::Switched))
    };
    if let Some(rollout) = rollout.filter(rests) {
        line.push_str(&format!(", {}{}", rollout.message, since(rollout)));
    } else if let Some(slow) = service.replicas.iter().find(|replica| replica.state != ReplicaState::Healthy) {
        // Only the rollout knows what it does about an extra replica without a node.
        let has_extra = service.replicas.len() > service.desired as usize;
        if let Some(rollout) = rollout
            && has_extra
            && service.replicas.iter().any(|replica| replica.node.is_none())
        {
            line.push_str(&format!(", {}", rollout.message));
        }
        line.push_str(&format!(", {name}/{} is {}", slow.index, slow.state));
        if let Some(message) = &slow.message {
            line.push_str(&format!(" ({message})"));
        }
        line.push_str(&service.rollout.as_ref().map(since).unwrap_or_default());
    } else if let Some(rollout) = rollout {
        line.push_str(&format!(", {}{}", rollout.message, since(rollout)));
    }
    Some(Unfinished::Waiting(line))
}

/// Returns what a base waits for, or why it has failed; `None` if its nodes are up to date.
fn base_progress(base: &BaseStatus) -> Option<Unfinished> {
    let name = &base.name;
    let rollout = &base.rollout;
    match base.outcome() {
        RolloutState::Done | RolloutState::Superseded if base.pending == 0 => None,
        RolloutState::Failed => Some(Unfinished::Failed(format!("base {name}: {}", rollout.message))),
        RolloutState::RolledBack => {
            Some(Unfinished::Failed(format!("base {name}: rolled back, because {}", rollout.message)))
        }
        RolloutState::RollingBack => Some(Unfinished::Waiting(format!(
            "base {name}: rolling back, because {}{}",
            rollout.message,
            since(rollout)
        ))),
        RolloutState::Progressing | RolloutState::Done | RolloutState::Superseded => {
            let done = base.updated;
            let all = base.desired;
            let system = base.system.short();
            let waits = if rollout.message.is_empty() { String::new() } else { format!(", {}", rollout.message) };
            Some(Unfinished::Waiting(format!("base {name}: {done}/{all} nodes with {system}{waits}{}", since(rollout))))
        }
    }
}

/// Returns the ", since TIME" suffix of a progress line. Empty if the time is unknown, or if the rollout is done: its timestamp
/// then predates whatever is pending, such as a scale-up.
fn since(rollout: &RolloutStatus) -> String {
    if rollout.since == Timestamp::EPOCH || rollout.state == RolloutState::Done {
        String::new()
    } else {
        format!(", since {}", time(rollout.since, "%H:%M:%S"))
    }
}

/// Returns what a job that has not succeeded waits for, or why it has failed.
fn job_progress(job: &JobStatus) -> Unfinished {
    let name = &job.name;
    match (&job.run, &job.last) {
        (Some(run), _) => {
            Unfinished::Waiting(match (&job.message, run.open().and_then(|attempt| attempt.node.as_ref())) {
                (Some(message), _) => format!("job {name}: {message}"),
                (None, Some(node)) => format!("job {name}: runs on {node}"),
                (None, None) => format!("job {name}: is being scheduled"),
            })
        }
        (None, Some(last)) if last.revision == job.revision && last.outcome == Some(RunOutcome::Failed) => {
            Unfinished::Failed(format!("job {name}: {}", last.message))
        }
        (None, _) => Unfinished::Waiting(format!("job {name}: has not started")),
    }
}

#[cfg(test)]
mod tests {
    use icefield_lab::status::{HEALTHY, status};

    use super::*;

    #[test]
    fn is_done_when_all_are_healthy() {
        let status = status([HEALTHY, HEALTHY], RolloutState::Done);
        assert_eq!(progress(&status, &Revision::of("spec"), false), Progress::Done { unplaceable: 0 });
        assert_eq!(progress(&status, &Revision::of("other"), false), Progress::Superseded);
    }

    #[test]
    fn a_replica_that_was_not_tried_yet_is_waited_for() {
        let status = status([HEALTHY, (None, None)], RolloutState::Progressing);
        assert!(matches!(progress(&status, &Revision::of("spec"), true), Progress::Waiting(_)));
    }

    #[test]
    fn a_replica_that_fits_nowhere_is_waited_for_unless_that_is_allowed() {
        let status = status([HEALTHY, (None, Some("no node has the memory"))], RolloutState::Progressing);
        assert_eq!(progress(&status, &Revision::of("spec"), true), Progress::Done { unplaceable: 1 });
        let Progress::Waiting(lines) = progress(&status, &Revision::of("spec"), false) else { panic!("not waiting") };
        assert!(lines[0].contains("no node has the memory"), "{lines:?}");
    }

    #[test]
    fn pending_approval_differs_from_in_progress() {
        let mut status = status([HEALTHY, HEALTHY], RolloutState::Progressing);
        let rollout = status.services[0].rollout.as_mut().unwrap();
        rollout.phase = Some(RolloutPhase::Held);
        rollout.awaits_promotion = true;
        let revision = Revision::of("spec");
        assert!(matches!(progress(&status, &revision, false), Progress::NeedsApproval(_)));
        status.services[0].rollout.as_mut().unwrap().awaits_promotion = false;
        assert!(matches!(progress(&status, &revision, false), Progress::Waiting(_)));
        status.services[0].rollout.as_mut().unwrap().paused = true;
        assert!(matches!(progress(&status, &revision, false), Progress::NeedsApproval(_)));
    }

    #[test]
    fn a_restart_that_waits_for_nothing_gives_no_reason() {
        let mut status = status([HEALTHY, HEALTHY], RolloutState::Done);
        let rollout = status.services[0].rollout.as_mut().unwrap();
        rollout.restarted = Some(1);
        rollout.message = String::new();
        let Progress::Waiting(lines) = progress(&status, &Revision::of("spec"), false) else { panic!("not waiting") };
        assert_eq!(lines, ["web: 1/2 restarted"]);
    }

    #[test]
    fn a_rollback_is_a_failure() {
        let status = status([HEALTHY, HEALTHY], RolloutState::RolledBack);
        let Progress::Failed(lines) = progress(&status, &Revision::of("spec"), false) else { panic!("not failed") };
        assert_eq!(lines, [FailedObject::Service("web".into()).failure("web: rolled back, because it broke".into())]);
    }
}
