//! Derives the cluster's conditions from the state, the observations and the status of its parts.

use std::cmp::Reverse;

use icefield_api::Severity::{Page, Ticket};
use icefield_api::{
    BaseStatus, Condition, ConditionKind, JobStatus, NodeCondition, NodeConditionKind, NodeProblem, NodeProblemKind,
    NodeState, NodeStatus, ReplicaState, ReplicaStatus, RolloutState, RunOutcome, ServiceStatus, Status,
    describe_clock_drift,
};
use icefield_pki::Identity;
use icefield_placement::{Assignment, ReplicaId};
use icefield_spec::{Millis, ServiceName, Spec, Timestamp};

use super::backups::{failed_backups, lagging_archives, overdue_backups, unavailable_backups};
use crate::count::count;
use crate::observe::Observations;
use crate::reconcile::{architecture_mismatch, differences};
use crate::{State, network};

/// The maximum number of differences from a backup that are listed.
const MAX_DIFFERENCES: usize = 10;

/// The parts of the status that conditions follow from. Services need no replicas.
pub(super) struct StatusParts<'a> {
    pub(super) nodes: &'a [NodeStatus],
    pub(super) services: Vec<&'a ServiceStatus>,
    pub(super) bases: &'a [BaseStatus],
    pub(super) jobs: &'a [JobStatus],
}

impl<'a> From<&'a Status> for StatusParts<'a> {
    fn from(Status { nodes, services, bases, jobs, .. }: &'a Status) -> Self {
        Self { nodes, services: services.iter().collect(), bases, jobs }
    }
}

/// Returns all conditions, the most urgent first. `of_services` has the [`service_conditions`] of all services.
pub(super) fn conditions(
    state: &State,
    seen: &Observations,
    status: &StatusParts<'_>,
    of_services: impl Iterator<Item = Condition>,
) -> Vec<Condition> {
    let mut all = recorded_conditions(state, seen.node_conditions().all(), seen.last_tick(), status);
    all.extend(quorum_at_risk(seen));
    all.extend(recovering(state, seen));
    all.extend(status.nodes.iter().filter_map(failing_log_sink));
    all.extend(status.nodes.iter().flat_map(|node| reported_problems(state, node)));
    all.extend(of_services);
    all.extend(state.jobs.keys().flat_map(|job| volume_conditions(state, seen, job)));
    all.extend(super::standbys::standby_conditions(state, seen));
    all.extend(network::conditions(state));
    all.extend(lagging_archives(state, seen, seen.last_tick()));
    all.extend(overdue_backups(state, seen, seen.last_tick()));
    all.extend(seen.findings().cloned());
    sorted(all)
}

/// Returns the conditions that follow from the replicas of one service.
pub(super) fn service_conditions(state: &State, seen: &Observations, service: &ServiceStatus) -> Vec<Condition> {
    let mut all = Vec::from_iter(unhealthy(state, seen, service));
    all.extend(failed_units(state, seen, &service.name));
    all.extend(super::floating_ips::condition(state, seen, service));
    all.extend(volume_conditions(state, seen, &service.name));
    all
}

/// Returns the conditions that any server knows of, because they are in the replicated state.
pub(super) fn recorded_conditions(
    state: &State,
    node_conditions: &[NodeCondition],
    now: Timestamp,
    status: &StatusParts<'_>,
) -> Vec<Condition> {
    let mut all: Vec<Condition> =
        node_conditions.iter().map(|node_condition| machine_condition(node_condition, now)).collect();
    all.extend(status.nodes.iter().filter_map(|node| lost(state, node)));
    for node in status.nodes.iter().filter(|node| !matches!(node.state, NodeState::Lost | NodeState::Joining)) {
        all.extend(failed_drivers(node).into_iter().chain(wrong_architecture(state, node)));
    }
    all.extend(state.volume_problems().map(|problem| {
        let kind = if problem.is_conflict() { ConditionKind::VolumeConflict } else { ConditionKind::VolumeUnavailable };
        Condition::new(kind, Page, format!("volume/{}", problem.owner), problem.to_string())
    }));
    for service in &status.services {
        let Some(rollout) = &service.rollout else { continue };
        all.extend(failed_rollout("service", service.name.as_str(), rollout.state, &rollout.message));
    }
    for base in status.bases {
        all.extend(failed_rollout("base", base.name.as_str(), base.outcome(), &base.rollout.message));
    }
    all.extend(state.spec.iter().flat_map(|spec| dangling_references(spec)));
    all.extend(state.spec.iter().flat_map(|spec| super::routes::route_conditions(spec)));
    all.extend(state.disaster_recovery_conditions(now));
    all.extend(failed_backups(state));
    all.extend(unavailable_backups(state));
    all.extend(status.jobs.iter().filter_map(failed_job));
    all.extend(status.jobs.iter().filter_map(|job| overdue_job(job, now)));
    all
}

/// Sorts conditions by severity, and deduplicates them by key.
pub(super) fn sorted(mut conditions: Vec<Condition>) -> Vec<Condition> {
    conditions.sort_by_cached_key(Condition::key);
    conditions.dedup_by(|later, first| later.kind == first.kind && later.subject == first.subject);
    conditions.sort_by_key(|condition| Reverse(condition.severity));
    conditions
}

/// Returns the condition of a server that knows of no leader. It may also be cut off from a cluster that works.
pub fn quorum_lost(server: &str) -> Condition {
    let message = format!("quorum lost: {server} cannot reach a leader, so nothing is deployed or rescheduled");
    Condition::new(ConditionKind::QuorumLost, Page, "cluster".into(), message).hint(
        "running replicas are unaffected; bring a majority of the servers back, or repair the network between them",
    )
}

/// Returns the condition for a problem that the leader has found with a machine.
pub fn machine_condition(NodeCondition { machine, since, kind }: &NodeCondition, now: Timestamp) -> Condition {
    let name = machine.name();
    let (role, effect) = match machine {
        Identity::Server(_) => ("server", "rejects writes"),
        Identity::Node(_) => ("node", "gets no new replicas"),
    };
    let new = |kind, severity, what: String| {
        Condition::new(kind, severity, machine.to_string(), format!("{role} {name} {what}")).since(*since)
    };
    match kind {
        NodeConditionKind::Unreachable => new(ConditionKind::ServerLost, Ticket, "does not respond".into())
            .hint(format!(
                "bring it back, run `icefield install --as-server` for it if its address has changed, or `icefield cluster member \
                 remove {name}` if it is gone for good"
            )),
        NodeConditionKind::FullDisk(disk) => {
            new(ConditionKind::DiskPressure, Page, format!("has a full disk ({disk}) and {effect}"))
                .hint("free some disk space on that machine")
        }
        NodeConditionKind::UnreadableConfig { reason } => {
            new(ConditionKind::ConfigRejected, Page, format!("cannot read its config and {effect}: {reason}"))
                .hint("its agent is probably older than the servers: see `icefield node list`, and run `icefield cluster upgrade`")
        }
        NodeConditionKind::RunawayClock { ppm } => {
            let what = format!("has a clock that {}, but leases tolerate only 2% drift", describe_clock_drift(*ppm));
            new(ConditionKind::ClockSkew, Ticket, what)
                .hint("check its time daemon and hypervisor, or the leader's if many nodes report this")
        }
        NodeConditionKind::CertificateExpiring { expires: ends } => {
            let what = format!("has not renewed its certificate, which {}", expiry(*ends, now));
            let has_expired = *ends <= now;
            let hint = match machine {
                Identity::Node(_) if has_expired => {
                    format!(
                        "run `icefield install` for it again, or give its agent a token of `icefield auth join-token create --node {name}`"
                    )
                }
                _ => "see the machine's log, and check that it reaches the servers".into(),
            };
            new(ConditionKind::CertificateExpiring, if has_expired { Page } else { Ticket }, what).hint(hint)
        }
    }
}

fn failed_drivers(NodeStatus { name, info, .. }: &NodeStatus) -> Option<Condition> {
    let (_, cause) = info.failed_drivers().next()?;
    let drivers: Vec<&str> = info.failed_drivers().map(|(driver, _)| driver.as_str()).collect();
    let message =
        format!("node {name} fails its check of {}, and gets no such new replicas: {cause}", drivers.join(" and "));
    let condition = Condition::new(ConditionKind::DriverFailed, Ticket, format!("node/{name}"), message);
    Some(condition.hint("repair the machine; its agent checks again every minute"))
}

fn wrong_architecture(state: &State, NodeStatus { name, info, .. }: &NodeStatus) -> Option<Condition> {
    let declared = architecture_mismatch(state.spec.as_deref()?.fleet_node(name.as_str())?.machine, info)?;
    let message =
        format!("node {name} is {}, but declared as {declared}, so it gets no images or closures", info.system);
    let condition = Condition::new(ConditionKind::ArchitectureMismatch, Ticket, format!("node/{name}"), message);
    Some(condition.hint("remove its `system`, which is detected"))
}

/// Describes when a certificate expires: `expires in 3 days`.
pub fn expiry(ends: Timestamp, now: Timestamp) -> String {
    const DAY: u64 = 24 * 3_600_000;
    match (ends - now).get() {
        0 => "has expired".into(),
        1..DAY => "expires within a day".into(),
        left => format!("expires in {}", count(left / DAY, "day")),
    }
}

fn quorum_at_risk(seen: &Observations) -> Option<Condition> {
    let voters = seen.servers().values().filter(|server| server.is_voter);
    let all = voters.clone().count();
    let working = voters.filter(|server| server.unreachable_since().is_none() && server.disk.is_none()).count();
    if working == all || working > all / 2 + 1 {
        return None;
    }
    let message = match working > all / 2 {
        true => format!("quorum at risk: only {working} of {all} servers can vote, so no other may fail"),
        false => format!("only {working} of {all} servers can vote, which is no quorum; bring the others back"),
    };
    Some(Condition::new(ConditionKind::QuorumAtRisk, Page, "cluster".into(), message))
}

fn recovering(state: &State, seen: &Observations) -> Option<Condition> {
    let recovery = state.recovery?;
    let differences = differences(state, seen);
    let mut listed: Vec<String> = differences.iter().take(MAX_DIFFERENCES).map(ToString::to_string).collect();
    if differences.len() > MAX_DIFFERENCES {
        listed.push(format!("and {} more", differences.len() - MAX_DIFFERENCES));
    }
    let mut message = "the cluster was restored, and neither starts nor stops replicas with volumes yet".to_owned();
    if !listed.is_empty() {
        message += &format!(": {}", listed.join("; "));
    }
    let hint = "deploy the current files, choose between copies with `icefield volume use`, and accept what still differs with \
                `icefield volume resume`";
    Some(Condition::new(ConditionKind::Recovering, Page, "cluster".into(), message).hint(hint).since(recovery.since))
}

fn lost(state: &State, node: &NodeStatus) -> Option<Condition> {
    if node.state != NodeState::Lost {
        return None;
    }
    let name = &node.name;
    let new = |message| Condition::new(ConditionKind::NodeLost, Ticket, format!("node/{name}"), message);
    if node.returns.is_some() {
        let condition = new(format!("node {name} is back, but is flapping"));
        return Some(condition.hint("the node becomes schedulable after a backoff"));
    }
    if state.node_conditions.has_unreadable_config(name) {
        return Some(
            new(format!("node {name} counts as lost until it can read its config"))
                .hint("run `icefield cluster upgrade`"),
        );
    }
    let mut hint = format!("bring it back, or `icefield node remove {name}` if it is gone for good");
    let mut volumes = state.volumes.iter().filter(|(_, volume)| volume.is_attached() && volume.node == *name);
    // All tenants see this condition, so it names no owner.
    if volumes.any(|(owner, _)| state.restore_hint(owner).is_some()) {
        hint += "; `icefield backup restore OWNER` restores volumes on another node";
    }
    Some(new(format!("node {name} is lost")).hint(hint))
}

/// Returns a condition for each problem that a node's agent reports.
fn reported_problems<'a>(state: &State, node: &'a NodeStatus) -> impl Iterator<Item = Condition> + use<'a> {
    let name = &node.name;
    let is_present = state.is_available(name);
    // An agent without root, as under `icefield dev`, is not expected to enforce limits.
    let has_root = state.nodes.get(name).is_some_and(|record| record.routes_for_host());
    let counts =
        move |problem: &&NodeProblem| is_present && (has_root || problem.kind != NodeProblemKind::LimitsUnenforced);
    node.problems.iter().filter(counts).map(move |NodeProblem { kind, detail }| {
        let (kind, severity) = kind.condition();
        Condition::new(kind, severity, format!("node/{name}"), format!("node {name}: {detail}"))
    })
}

fn failing_log_sink(node: &NodeStatus) -> Option<Condition> {
    let (sink, reason) = node.log_sinks.iter().find_map(|sink| Some((&sink.sink, sink.failure.as_ref()?)))?;
    let message = format!("node {} cannot send to the log sink {sink}: {reason}", node.name);
    Some(Condition::new(ConditionKind::LogSinkFailing, Ticket, format!("node/{}", node.name), message))
}

fn dangling_references(spec: &Spec) -> impl Iterator<Item = Condition> {
    spec.declared_by.iter().filter_map(|(user, stack)| {
        let used = spec.dangling_reference(user)?;
        let object = if spec.jobs.contains_key(user) { "job" } else { "service" };
        let message = format!("{user} uses {used}, which was removed or has changed its ports");
        let condition = Condition::new(ConditionKind::DanglingReference, Ticket, format!("{object}/{user}"), message);
        Some(condition.hint(format!("update the stack {stack}, and apply it again")))
    })
}

/// Returns the problems that nodes report with the volumes of a service's or a job's replicas.
fn volume_conditions(state: &State, seen: &Observations, name: &ServiceName) -> Vec<Condition> {
    let mut all = Vec::new();
    for (index, Assignment { node, .. }) in state.placed.placement().service(name.as_str()) {
        let replica = ReplicaId::new(name.clone(), index);
        let Some(report) = seen.report(node.as_str(), &replica) else { continue };
        let new = |kind, message| Condition::new(kind, Ticket, format!("volume/{replica}"), message);
        if let Some(key) = &report.oversized_volume {
            let message = format!(
                "the volume {key:?} of {replica} exceeds its size, so the replica is stopped if the disk of {node} runs low"
            );
            all.push(new(ConditionKind::VolumeSizeExceeded, message).hint("delete data, or raise its size"));
        }
        if let Some(error) = &report.load_error {
            let condition =
                new(ConditionKind::RestoreFailed, format!("{replica} cannot load its restored dump: {error}"));
            all.push(condition.hint("its node keeps trying; to use another command or snapshot, restore again"));
        }
    }
    all
}

fn failed_units(state: &State, seen: &Observations, name: &ServiceName) -> Option<Condition> {
    let is_nixos = matches!(state.spec.as_deref()?.services.get(name)?.unit.run, icefield_spec::Run::Nixos(_));
    let mut replicas = is_nixos.then(|| state.placed.placement().service(name.as_str()))?;
    let (replica, units) = replicas.find_map(|(index, assignment)| {
        let replica = ReplicaId::new(name.clone(), index);
        let units = seen.report(assignment.node.as_str(), &replica)?.unit_failures.as_ref()?;
        Some((replica, units))
    })?;
    let condition =
        Condition::new(ConditionKind::UnitFailed, Ticket, format!("service/{name}"), format!("{replica} has {units}"));
    Some(condition.hint(format!("see `icefield exec {replica} -- systemctl status --failed`")))
}

/// Returns the worst condition of a service's replicas.
fn unhealthy(state: &State, seen: &Observations, service: &ServiceStatus) -> Option<Condition> {
    let ServiceStatus { name, desired, healthy, .. } = service;
    let describe = |replica: &ReplicaStatus| {
        format!("{name}/{}: {}", replica.index, replica.message.clone().unwrap_or_else(|| replica.state.to_string()))
    };
    let new = |kind, severity, what: String| Condition::new(kind, severity, format!("service/{name}"), what);
    if let Some(crashing) = service.replicas.iter().find(|replica| replica.state == ReplicaState::CrashLoop) {
        let message = format!("{name} is in a crash loop ({})", describe(crashing));
        let hint = format!("`icefield logs {name}/{}` may say why", crashing.index);
        return Some(new(ConditionKind::CrashLoop, Page, message).hint(hint));
    }
    let rollout = service.rollout.as_ref().filter(|rollout| rollout.state == RolloutState::Progressing);
    let is_first = rollout.is_some_and(|rollout| rollout.from.is_none());
    if *healthy > 0 && !is_first && has_only_standbys(seen, service) {
        let condition = new(ConditionKind::ServiceDown, Page, format!("{name} has standbys, but no active replica"));
        return Some(condition.hint(format!("`icefield logs {name}` may say why")));
    }
    if healthy >= desired || is_first {
        return None;
    }
    // Not all nodes have sent a new leader a heartbeat yet.
    let is_known = |replica: &&ReplicaStatus| replica.node.as_ref().is_none_or(|node| seen.knows_health_of(node));
    // A rollout excuses the replicas that it is replacing, until they fail.
    let is_excused = |replica: &&ReplicaStatus| {
        let rollout =
            state.services.get(name).map(|record| &record.rollout).filter(|_| rollout.is_some() && *healthy > 0);
        rollout.is_some_and(|rollout| {
            rollout.is_extra(replica.index)
                || rollout.advanced.contains(&replica.index)
                    && !matches!(replica.state, ReplicaState::Unhealthy | ReplicaState::Failed)
                    && replica.node.as_ref().is_none_or(|node| state.is_available(node))
        })
    };
    let unexpected = service.replicas.iter().filter(is_known).filter(|replica| !is_excused(replica));
    // A replica without its node is the likelier cause: the survivor of a store fails because it has no quorum.
    let has_node = |replica: &&ReplicaStatus| replica.node.as_ref().is_none_or(|node| state.is_available(node));
    let failing = unexpected.filter(|replica| !replica.state.is_successful()).min_by_key(has_node)?;
    let cause = describe(failing);
    let condition = match healthy {
        0 => new(ConditionKind::ServiceDown, Page, format!("{name} has no healthy replica ({cause})")),
        _ => {
            let message = format!("{name} has {healthy} of {desired} replicas healthy ({cause})");
            new(ConditionKind::ServiceDegraded, Ticket, message)
        }
    };
    let replica = ReplicaId::new(name.clone(), failing.index);
    if crate::reconcile::is_waking(state, seen, &replica) {
        return None;
    }
    Some(match state.replica_recovery_hint(&replica) {
        Some(hint) if !cause.contains(&hint) => condition.hint(format!("if its node is gone for good, {hint}")),
        _ => condition,
    })
}

fn has_only_standbys(seen: &Observations, service: &ServiceStatus) -> bool {
    service.replicas.iter().all(|replica| {
        let Some(node) = &replica.node else { return true };
        if replica.state != ReplicaState::Healthy {
            return seen.knows_health_of(node);
        }
        let id = ReplicaId::new(service.name.clone(), replica.index);
        seen.report(node.as_str(), &id).is_some_and(|report| report.active == Some(false))
    })
}

fn failed_rollout(object: &str, name: &str, state: RolloutState, reason: &str) -> Option<Condition> {
    let outcome = match state {
        RolloutState::Failed => "has failed",
        RolloutState::RollingBack => "is being rolled back",
        RolloutState::RolledBack => "was rolled back",
        RolloutState::Progressing | RolloutState::Done | RolloutState::Superseded => return None,
    };
    let message = format!("the rollout of {name} {outcome}: {reason}");
    Some(Condition::new(ConditionKind::RolloutFailed, Ticket, format!("{object}/{name}"), message))
}

fn failed_job(job: &JobStatus) -> Option<Condition> {
    let name = &job.name;
    // A run of another revision says nothing about a job that runs once.
    let is_current = |revision| revision == job.revision || job.schedule.is_some();
    let run = job.last.as_ref().filter(|run| run.outcome == Some(RunOutcome::Failed) && is_current(run.revision))?;
    let message = format!("run {} of job {name} has failed: {}", run.number, run.message);
    let condition = Condition::new(ConditionKind::JobFailed, Ticket, format!("job/{name}"), message);
    Some(Condition { since: run.ended, ..condition.hint(format!("see `icefield describe {name}`")) })
}

fn overdue_job(job: &JobStatus, now: Timestamp) -> Option<Condition> {
    /// The time that an attempt may wait for a node.
    const MAX_PENDING: Millis = Millis::new(10_000);
    let name = &job.name;
    let run = job.run.as_ref()?;
    let is_pending = run.open().is_some_and(|attempt| attempt.node.is_none() && now - attempt.began >= MAX_PENDING);
    let what = if is_pending {
        job.message.as_deref().unwrap_or("fits on no node")
    } else if job.schedule.as_ref()?.timetable().ok()?.next_run_after(run.requested)? <= now {
        "has not finished, and the next one was skipped"
    } else {
        return None;
    };
    let message = format!("run {} of job {name} {what}", run.number);
    Some(
        Condition::new(ConditionKind::JobOverdue, Ticket, format!("job/{name}"), message)
            .since(run.requested)
            .hint(format!("cancel it with `icefield job cancel {name}`")),
    )
}
