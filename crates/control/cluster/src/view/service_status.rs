use std::collections::BTreeMap;

use icefield_api::{ReplicaReport, ReplicaState, ReplicaStatus, ServiceStatus};
use icefield_placement::{Assignment, ReplicaId, RuleKind};
use icefield_spec::{Autoscale, Name, ReplicaIndex, ServiceName};

use super::rollout::status_of;
use crate::State;
use crate::count::count;
use crate::observe::Observations;
use crate::reconcile::{DesiredReplicas, awaits_driver};
use crate::state::ServiceRecord;

/// Returns one service's status; `None` if there is neither a service nor a leftover replica of that name.
pub(super) fn service_status(
    state: &State,
    seen: &Observations,
    wanted: &DesiredReplicas,
    name: &ServiceName,
    orphan_replicas: &[(&Name, &ReplicaReport)],
) -> Option<ServiceStatus> {
    let record = state.services.get(name);
    let revision =
        record.map(|record| record.target).or_else(|| orphan_replicas.first().map(|(_, report)| report.revision))?;
    let declared = state.spec.as_ref().and_then(|spec| spec.services.get(name));
    let desired_now = declared.zip(record);
    let own = desired_now.map_or_else(Vec::new, |(service, record)| wanted.own(name, service, record));
    let indexes = desired_now.map_or_else(Vec::new, |(service, record)| wanted.all(name, service, record));
    let placed: BTreeMap<ReplicaIndex, &Assignment> = state.placed.placement().service(name.as_str()).collect();
    let beyond = placed.keys().copied().filter(|index| indexes.binary_search(index).is_err());
    let row = |index: ReplicaIndex| {
        let replica = ReplicaId::new(name.clone(), index);
        match placed.get(&index) {
            Some(assignment) => placed_row(state, seen, &replica, assignment),
            None => unplaced_row(state, seen, &replica, record),
        }
    };
    let mut replicas: Vec<ReplicaStatus> = indexes.iter().copied().chain(beyond).map(row).collect();
    let is_hidden = |row: &&ReplicaStatus| record.is_some_and(|record| record.rollout.is_hidden(row.index));
    let serving = replicas.iter().filter(|row| !is_hidden(row));
    let counted = |test: &dyn Fn(&ReplicaStatus) -> bool| serving.clone().filter(|row| test(row)).count() as u32;
    let is_own = |row: &ReplicaStatus| own.binary_search(&row.index).is_ok();
    let healthy = |row: &ReplicaStatus| row.state == ReplicaState::Healthy;
    let mut status = ServiceStatus {
        name: name.clone(),
        revision,
        daemon: declared.is_some_and(|service| service.daemon),
        namespace: declared.and_then(|service| service.namespace.clone()),
        priority: declared.map_or(0, |service| service.priority),
        desired: u32::try_from(own.len()).unwrap_or(u32::MAX),
        auto: declared.and_then(|service| service.autoscale.as_ref()).map(Autoscale::bounds),
        size: declared
            .filter(|service| service.unit.autosize.is_some())
            .map(|service| super::sizing(state, name, &service.unit)),
        floating_ip: super::floating_ips::status(state, seen, name),
        scale: state.scales.get(name).cloned(),
        running: counted(&|row| row.state.is_running()),
        healthy: counted(&healthy),
        updated: counted(&|row| is_own(row) && row.state.is_successful() && row.revision == Some(revision)),
        unknown: counted(&|row| row.state == ReplicaState::Unknown),
        // The record outlives a removed service for a moment. Its last failure would look like one of the removal.
        rollout: desired_now.map(|(_, record)| status_of(state, seen, wanted, name, record)),
        replicas: Vec::new(),
    };
    replicas.extend(orphan_replicas.iter().map(|(node, report)| orphan_row(state, seen, node, report)));
    // The sort is stable, so that leftover replicas come after the ones that belong there.
    replicas.sort_by_key(|row| row.index);
    status.replicas = replicas;
    Some(status)
}

/// Returns the replicas of services that are placed on a node.
pub fn replicas_on(state: &State, seen: &Observations, node: &Name) -> Vec<(ServiceName, ReplicaStatus)> {
    let placed =
        state.placed.on_node(node.as_str()).filter(|(replica, _)| state.services.contains_key(&replica.service));
    placed
        .map(|(replica, assignment)| (replica.service.clone(), placed_row(state, seen, replica, assignment)))
        .collect()
}

fn placed_row(state: &State, seen: &Observations, replica: &ReplicaId, assignment: &Assignment) -> ReplicaStatus {
    let node = &assignment.node;
    let ip = state.nodes.get(node).and_then(|record| state.network.replica_address(record, replica));
    let pending = |message: String| ReplicaStatus {
        index: replica.index,
        node: Some(node.clone()),
        state: ReplicaState::Pending,
        pid: None,
        ip,
        ports: node_ports(state, replica, assignment),
        revision: Some(assignment.revision),
        restarts: 0,
        message: Some(message),
    };
    if state.nodes.get(node).is_some_and(|record| record.lost) {
        return pending(format!("node {node} is lost"));
    }
    let Some(observed) = seen.node(node.as_str()) else {
        let row = pending(format!("no heartbeat from {node} since the leader election"));
        return ReplicaStatus { state: ReplicaState::Unknown, ..row };
    };
    let mut row = match seen.report(node.as_str(), replica) {
        None if let Some(reason) = &observed.unreadable_config => {
            pending(format!("node {node} cannot read its config: {reason}"))
        }
        None => pending(format!("node {node} has not applied the replica's config yet")),
        Some(report) if report.restart != state.restart_of(replica) => ReplicaStatus {
            state: ReplicaState::Stopping,
            message: Some("restart pending".into()),
            ..reported_row(node, report, node_ports(state, replica, assignment))
        },
        Some(report) => reported_row(node, report, node_ports(state, replica, assignment)),
    };
    row.ip = ip;
    if !row.state.is_running()
        && let Some(reason) = waits_for_data(state, replica)
    {
        row.message = Some(reason);
    }
    // An agent whose disk is full starts nothing, and may not be able to say why.
    if let Some(disk) = observed.disk.as_ref()
        && !row.state.is_running()
    {
        let because = format!("the disk of {node} is nearly full ({disk})");
        row.message = Some(match row.message {
            Some(message) => format!("{message}; {because}"),
            None => because,
        });
    }
    row
}

/// Returns the ports at which the node's address leads to a replica, without those that are only reserved.
fn node_ports(state: &State, replica: &ReplicaId, assignment: &Assignment) -> BTreeMap<Name, u16> {
    let mut ports = BTreeMap::clone(&assignment.ports);
    let is_routed = state
        .nodes
        .get(&assignment.node)
        .is_some_and(|node| !node.link.user_mode && node.replica_addresses.contains_key(replica));
    if is_routed && let Some(unit) = state.placed_unit(replica) {
        ports.retain(|name, _| unit.is_public(name));
    }
    ports
}

/// Returns the reason why a replica cannot start on its volumes, if the state knows one.
fn waits_for_data(state: &State, replica: &ReplicaId) -> Option<String> {
    if let Some(problem) = state.volume_owners(replica).iter().find_map(|owner| state.volume_problem(owner)) {
        return Some(problem.to_string());
    }
    if state.placed_unit(replica).is_some_and(|unit| state.awaits_promotion(unit)) {
        return Some("a standby does not use shared storage; waiting for `icefield cluster promote`".into());
    }
    if let Some(problem) = state.sharing_problem(replica) {
        return Some(problem);
    }
    let is_stateful = state.placed_unit(replica).is_some_and(|unit| !unit.volumes.is_empty());
    (is_stateful && state.recovery.is_some()).then(|| "waiting until the cluster has recovered from its restore".into())
}

fn reported_row(node: &Name, report: &ReplicaReport, ports: BTreeMap<Name, u16>) -> ReplicaStatus {
    ReplicaStatus {
        index: report.replica.index,
        node: Some(node.clone()),
        state: if report.crash_loop { ReplicaState::CrashLoop } else { report.state },
        pid: report.pid,
        ip: None,
        ports,
        revision: Some(report.revision),
        restarts: report.restarts,
        message: describe_report(report),
    }
}

/// Returns the row of a replica that a node runs although it is not placed there. It is shown as stopping, unless the
/// node keeps it after a restore.
pub(super) fn orphan_row(state: &State, seen: &Observations, node: &Name, report: &ReplicaReport) -> ReplicaStatus {
    let mut row = reported_row(node, report, BTreeMap::new());
    let is_stateful = seen.inventory(node).is_some_and(|inventory| inventory.replicas.contains_key(&report.replica));
    if is_stateful && state.recovery.is_some() {
        row.message = Some("keeps running until the cluster has recovered from its restore".into());
        return row;
    }
    row.state = ReplicaState::Stopping;
    if state.unreachable.get(node).is_some_and(|evacuation| evacuation.replicas.contains_key(&report.replica)) {
        row.message =
            Some(format!("{node} is unreachable; this replica may be kept if {node} returns within its lease"));
    }
    row
}

fn unplaced_row(
    state: &State,
    seen: &Observations,
    replica: &ReplicaId,
    record: Option<&ServiceRecord>,
) -> ReplicaStatus {
    let held =
        state.holders.get(replica).map(|node| format!("waiting for {node} to stop it or for its lease to expire"));
    let reasons = unschedulable_reason(seen, replica).into_iter().chain(state.waits_for_group(replica));
    let unschedulable = reasons.reduce(|rules, group| format!("{rules}; {group}"));
    let service = state.spec.as_deref().and_then(|spec| spec.services.get(&replica.service));
    let lacks_driver =
        seen.unplaced(replica).is_some_and(|reasons| reasons.iter().any(|one| one.kind == RuleKind::Driver));
    let unschedulable = unschedulable.map(|reason| {
        match lacks_driver && service.is_some_and(|service| awaits_driver(state, &service.unit)) {
            true => "waiting for a new system that has its driver".to_owned(),
            false => reason,
        }
    });
    let message = waits_for_data(state, replica).or(unschedulable).or(held);
    ReplicaStatus {
        index: replica.index,
        node: None,
        state: ReplicaState::Pending,
        pid: None,
        ip: None,
        ports: BTreeMap::new(),
        revision: record.map(|record| record.desired_revision(replica.index, None)),
        restarts: 0,
        message,
    }
}

/// Returns the reason why a replica is unschedulable, if known.
pub(super) fn unschedulable_reason(seen: &Observations, replica: &ReplicaId) -> Option<String> {
    let reasons = seen.unplaced(replica)?;
    let rules = reasons.iter().map(|reason| format!("{} ({})", reason.rule, count(reason.nodes, "node")));
    let rules = rules.collect::<Vec<_>>().join(", ");
    // The rule that excludes most nodes is most likely the one worth changing. Giving up a volume's data is suggested last.
    let helping = reasons.iter().rev().filter(|reason| !reason.fix.is_empty());
    Some(match helping.max_by_key(|reason| (reason.kind != RuleKind::Pin, reason.nodes)) {
        Some(reason) => format!("fits on no node: {rules}; {}", reason.fix),
        None => format!("fits on no node: {rules}"),
    })
}

/// Returns the report's message, after the role of a healthy replica with an `active` check.
fn describe_report(report: &ReplicaReport) -> Option<String> {
    let message: Option<String> = report.message.clone().map(Into::into);
    let Some(active) = report.active.filter(|_| report.state == ReplicaState::Healthy) else { return message };
    let role = if active { "active" } else { "standby" };
    Some(message.map_or_else(|| role.to_owned(), |message| format!("{role}; {message}")))
}
