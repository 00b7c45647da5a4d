//! The metrics of the cluster under Icefield's own names.

use std::collections::BTreeMap;
use std::fmt;

use icefield_api::{Condition, RolloutState, ServiceStatus, StandbyStatus, Status};

use super::{Exposition, word};

/// Returns true if a service should serve and has no healthy replica. One that is starting for the first time is not down.
pub fn is_down(service: &ServiceStatus) -> bool {
    let is_new = service
        .rollout
        .as_ref()
        .is_some_and(|rollout| rollout.from.is_none() && rollout.state == RolloutState::Progressing);
    service.desired > 0 && service.healthy == 0 && !is_new
}

/// Writes the metrics of placement, rollouts, discovery and nodes.
pub fn expose_cluster(out: &mut Exposition<'_>, status: &Status) -> fmt::Result {
    let mut family = out.gauge(
        "icefield_service_replicas",
        "Number of replicas of a service: desired, healthy, updated and unplaced.",
    )?;
    for service in &status.services {
        let unplaced = service.replicas.iter().filter(|replica| replica.node.is_none()).count() as u32;
        let counts = [
            ("desired", service.desired),
            ("healthy", service.healthy),
            ("updated", service.updated),
            ("unplaced", unplaced),
        ];
        counts.into_iter().try_for_each(|(state, count)| {
            family.add_service(("service", &service.name), &[("state", state)], count)
        })?;
    }
    let mut family =
        out.gauge("icefield_service_down", "1 if a service should be serving but has no healthy replica.")?;
    status
        .services
        .iter()
        .try_for_each(|service| family.add_service(("service", &service.name), &[], u8::from(is_down(service))))?;
    let rollouts = || status.services.iter().filter_map(|service| Some((&service.name, service.rollout.as_ref()?)));
    let mut family = out.gauge("icefield_rollout_info", "The last rollout of a service.")?;
    for (service, rollout) in rollouts() {
        family.add_service(
            ("service", service),
            &[("revision", &rollout.to.short()), ("state", &word!(rollout.state))],
            1,
        )?;
    }
    let mut family =
        out.gauge("icefield_rollout_start_time_seconds", "Start of a service's last rollout, in Unix time.")?;
    rollouts().try_for_each(|(service, rollout)| {
        family.add_service(("service", service), &[], (rollout.started.millis() / 1_000) as f64)
    })?;
    let mut family = out.gauge("icefield_job_succeeded", "1 if the last run of a job has succeeded.")?;
    let mut jobs = status.jobs.iter().filter(|job| job.last.is_some());
    jobs.try_for_each(|job| family.add_service(("name", &job.name), &[], u8::from(job.succeeded)))?;
    let mut family = out.gauge(
        "icefield_standby_copy_time_seconds",
        "Unix time up to which the standby of a volume has all writes; 0 without a copy.",
    )?;
    for StandbyStatus { owner, copied_at, .. } in &status.standbys {
        let seconds = copied_at.map_or(0, |time| time.millis() / 1_000) as f64;
        family.add_service(("name", &owner.service), &[("owner", &owner.to_string())], seconds)?;
    }
    let mut states = BTreeMap::from([("ready".to_owned(), 0_u32), ("lost".to_owned(), 0)]);
    status.nodes.iter().for_each(|node| *states.entry(word!(node.state)).or_default() += 1);
    let mut family = out.gauge("icefield_nodes", "Number of nodes by state.")?;
    states.iter().try_for_each(|(state, count)| family.add(&[("state", state)], *count))?;
    let mut family =
        out.gauge("icefield_node_reserved", "CPU cores and memory bytes reserved by replicas on a node.")?;
    for node in &status.nodes {
        family.add(&[("node", node.name.as_str()), ("resource", "cpu")], node.cpu_used.millis() as f64 / 1e3)?;
        family.add(&[("node", node.name.as_str()), ("resource", "memory")], node.memory_used.get() as f64)?;
    }
    let mut family = out.gauge("icefield_node_clock_error_seconds", "Upper bound on a node's clock error.")?;
    for (node, bound) in status.nodes.iter().filter_map(|node| Some((node, node.clock.as_ref()?.bound?))) {
        family.add(&[("node", node.name.as_str())], bound.error.duration().as_secs_f64())?;
    }
    let mut family = out.gauge("icefield_condition", "1 for each active cluster condition.")?;
    status.conditions.iter().try_for_each(|Condition { kind, subject, severity, .. }| {
        family.add(&[("kind", &kind.to_string()), ("subject", subject), ("severity", &severity.to_string())], 1.0)
    })
}
