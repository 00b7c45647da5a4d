//! The status of standbys, their conditions, and the warnings of a plan about them.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{Condition, ConditionKind, Severity, StandbyStatus};
use icefield_pki::Identity;
use icefield_placement::Placement;
use icefield_plan::StandbyId;
use icefield_spec::{Bytes, Millis, Name, Service, ServiceName, Spec, StandbyPolicy};

use crate::State;
use crate::observe::Observations;
use crate::reconcile::{FailoverObstacle, can_take_over, judge_failover, standby_report};
use crate::state::{Outage, Standby, StandbyGroup, format_duration};

/// The time that a first copy may take without a condition.
const FIRST_COPY_TIME: Millis = Millis::new(600_000);
/// The rate at which files are compared during a pause, in bytes per millisecond. It is an estimate.
const COMPARE_RATE: u64 = 1 << 20;

/// Returns the standby of each owner that should have one.
pub(super) fn standbys(state: &State, seen: &Observations) -> Vec<StandbyStatus> {
    let mut all = Vec::new();
    for group in state.standby_groups() {
        let standby = state.standby_with(&group.volumes);
        let report = standby.and_then(|(id, standby)| standby_report(seen, id, standby));
        all.extend(group.owners.iter().filter(|owner| state.volumes.pin(owner).is_some()).map(|owner| StandbyStatus {
            owner: owner.clone(),
            node: standby.map(|(_, standby)| standby.node.clone()),
            max_loss: group.policy.max_loss,
            copied_at: report.and_then(|(_, time)| time),
            pause: report.and_then(|(report, _)| Some(report.copy.as_ref()?.pause)),
            progress: report.and_then(|(report, _)| report.progress),
        }));
    }
    all.sort_by(|one, other| one.owner.cmp(&other.owner));
    all
}

/// Returns a condition for each group that waits for a decision, or could not fail over within its `max_loss`.
pub(super) fn standby_conditions(state: &State, seen: &Observations) -> Vec<Condition> {
    let condition = |group: StandbyGroup| {
        let (owner, subject) = (group.owner(), format!("volume/{}", group.owner()));
        let standby = state.standby_with(&group.volumes);
        if let Some((standby, outage)) = standby.and_then(|found| Some((found, found.1.outage?))) {
            let (message, hint) = decision(state, seen, &group, standby, outage)?;
            return Some(Condition::new(ConditionKind::VolumeUnavailable, Severity::Page, subject, message).hint(hint));
        }
        let (problem, hint) = match standby {
            Some(standby) => lag(state, seen, &group, standby)?,
            None => absence(state, &group)?,
        };
        Some(
            Condition::new(ConditionKind::StandbyLagging, Severity::Ticket, subject, format!("{owner} {problem}"))
                .hint(hint),
        )
    };
    state
        .standby_groups()
        .into_iter()
        .filter(|group| state.move_of(group.owner()).is_none())
        .filter_map(condition)
        .collect()
}

/// Describes why a standby does not take over from a lost node, and the choices.
fn decision(
    state: &State,
    seen: &Observations,
    group: &StandbyGroup,
    standby: (StandbyId, &Standby),
    outage: Outage,
) -> Option<(String, String)> {
    let (owner, Standby { from, node, .. }) = (group.owner(), standby.1);
    let (loss, obstacle) = judge_failover(state, seen, group, standby, outage);
    let waits = format!("{owner} waits for its volumes on {from}");
    let Some(loss) = loss.filter(|_| state.is_available(node)) else {
        return Some((
            format!("{waits}: its standby on {node} has no complete copy, or is unavailable"),
            format!("bring {from} back"),
        ));
    };
    let because = match (obstacle?, group.policy.max_loss) {
        (FailoverObstacle::Announced, _) => format!(", and {from} has shut down in order"),
        (FailoverObstacle::Loss, Some(max_loss)) => format!(", more than its max_loss of {max_loss}"),
        (FailoverObstacle::Loss, None) => ", and it has no max_loss".into(),
        (FailoverObstacle::Unsafe | FailoverObstacle::NoCopy, _) => ", and is not ready to take over".into(),
    };
    Some((
        format!("{waits}: its standby on {node} lacks up to {} of writes{because}", format_duration(loss)),
        format!("bring {from} back, or accept the loss with `icefield volume use {owner} {node} --allow-outdated`"),
    ))
}

fn absence(state: &State, group: &StandbyGroup) -> Option<(String, String)> {
    let Some(user) = state.unfenced_user(&group.owners) else {
        let hint = "add a node that its rules admit, or free capacity on one; its node must be up, too";
        return (!state.volume_users(&group.owners).is_empty())
            .then(|| ("has no standby: no other node can run it".into(), hint.into()));
    };
    let is_coming = state.services.get(&user.service).is_some_and(|record| record.rollout.is_in_progress());
    let hint = format!("declare a standby for {} too, and complete its rollout", user.service);
    (!is_coming).then(|| (format!("has no standby, because {user} uses it without one"), hint))
}

fn lag(
    state: &State,
    seen: &Observations,
    group: &StandbyGroup,
    (id, standby): (StandbyId, &Standby),
) -> Option<(String, String)> {
    let (node, now) = (&standby.node, seen.last_tick());
    let elsewhere = || format!("`icefield node cordon {node}` moves the standby to another node that can run it");
    if !can_take_over(state, standby) {
        let problem = format!("cannot fail over: {node}, which has its standby, is unavailable or lacks the capacity");
        return Some((problem, format!("repair {node}, or add a node that can run it")));
    }
    let (report, time) = standby_report(seen, id, standby)?;
    let cause = report.failure.as_ref().map(|failure| format!(": {failure}")).unwrap_or_default();
    let problem = match time {
        Some(time) if now - time > group.policy.max_lag() => {
            format!("has a standby on {node} that is more than {} behind{cause}", group.policy.max_lag())
        }
        None if report.failure.is_some() || now - standby.since > FIRST_COPY_TIME => {
            format!("has no complete copy on its standby {node} yet{cause}")
        }
        _ => return None,
    };
    let slow = || "the copies take too long: raise max_loss, or use faster disks or a faster network".into();
    Some((problem, if report.failure.is_some() { elsewhere() } else { slow() }))
}

/// Returns the warnings for the services whose standby `spec` adds or changes, if their replicas are at `placement`.
pub(super) fn standby_warnings(
    state: &State,
    spec: &Spec,
    placement: &Placement,
) -> BTreeMap<ServiceName, Vec<String>> {
    let servers = state.trust.enrolled.keys().filter(|machine| matches!(machine, Identity::Server(_))).count();
    let mut all = BTreeMap::new();
    for (name, service) in &spec.services {
        let before = state.spec.as_ref().and_then(|before| before.services.get(name)?.standby);
        let Some(policy) = service.standby.filter(|policy| before != Some(*policy)) else { continue };
        let nodes = placement.service(name.as_str()).map(|(_, assignment)| &assignment.node);
        let slow: BTreeSet<&Name> =
            nodes.filter(|node| state.nodes.get(*node).is_some_and(|own| !own.info.has_snapshots)).collect();
        let mut warnings = Vec::from_iter(slow.first().and_then(|node| pause_warning(spec, service, policy, node)));
        if spec.node_count() < 2 {
            warnings.push("its standby needs a second node".into());
        }
        if (1..3).contains(&servers) {
            warnings.push(
                "with fewer than three servers, it stops whenever a server is down, and cannot fail over then".into(),
            );
        }
        all.extend((!warnings.is_empty()).then(|| (name.clone(), warnings)));
    }
    all
}

fn pause_warning(spec: &Spec, service: &Service, policy: StandbyPolicy, node: &Name) -> Option<String> {
    let allowed_pause = (policy.max_lag() - spec.failure_detection_time()) / 100;
    let limit = Bytes::new(allowed_pause.get() * COMPARE_RATE);
    let local = service.unit.volumes.values().filter(|volume| volume.source.is_host());
    let size = local.map(|volume| volume.size.map(Bytes::get)).reduce(|sum, size| sum?.checked_add(size?)).flatten();
    size.is_none_or(|size| size > limit.get()).then(|| {
        format!(
            "{node} has no btrfs, so each copy for the standby pauses it while the files that are being written are read again. \
             With more than {limit} of them, that is over 1 % of the time; with 10GiB, no copy succeeds"
        )
    })
}
