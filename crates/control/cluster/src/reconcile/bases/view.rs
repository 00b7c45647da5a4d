use std::rc::Rc;

use icefield_api::{RolloutPhase, RolloutState, SystemReport, SystemState};
use icefield_placement::ReplicaId;
use icefield_spec::{FleetNode, Millis, Name, Revision, Timestamp, Update};

use super::fleet::FleetRollout;
use crate::State;
use crate::observe::Observations;
use crate::reconcile::replica_view::{ReplicaHealth, ReplicaView};
use crate::state::{BaseNode, BaseRecord};

/// The label that names a node's zone. Nodes without it form a zone together.
const ZONE_LABEL: &str = "zone";

/// The progress of a node of a base.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeProgress {
    /// Its agent cannot switch systems, so the node is skipped.
    Unsupported,
    /// The node keeps its current system until the base gets another one.
    Held,
    /// The node runs the target system and was healthy for long enough.
    Updated,
    /// The node was told to run the target system, and has not completed that yet.
    InProgress,
    /// The node is lost. It is switched when it returns.
    Lost,
    /// The node has not sent a heartbeat recently.
    Unknown,
    /// The node runs another system.
    Old,
}

/// A node of a base, with its progress.
#[derive(Debug)]
pub(crate) struct Member<'a> {
    pub(super) node: &'a Name,
    pub(super) zone: String,
    pub(super) requested_at: Option<&'a BaseNode>,
    /// The agent's report about the system that the node was told to run last.
    pub(super) report: Option<&'a SystemReport>,
    pub(super) progress: NodeProgress,
}

/// A base with everything that the next step of its rollout depends on.
#[derive(Debug)]
pub(crate) struct BaseView<'a> {
    pub(super) state: &'a State,
    pub(super) seen: &'a Observations,
    pub(crate) name: &'a Name,
    pub(crate) update: Update,
    pub(crate) record: &'a BaseRecord,
    pub(super) members: Vec<Member<'a>>,
    /// The number of declared nodes.
    pub(super) declared: usize,
    pub(super) now: Timestamp,
    pub(super) fleet: Rc<FleetRollout<'a>>,
}

impl<'a> BaseView<'a> {
    /// Returns the view of the base with the declared `nodes`; `None` if it has no system.
    pub(super) fn new(
        state: &'a State,
        seen: &'a Observations,
        name: &'a Name,
        nodes: &[FleetNode<'a>],
        now: Timestamp,
    ) -> Option<Self> {
        let base = state.spec.as_deref()?.bases.get(name)?;
        let record = state.bases.get(name)?;
        let mut members = Vec::new();
        for node in nodes {
            let Some((view, of)) = state.nodes.get_key_value(&node.name).filter(|(_, of)| !of.removed) else {
                continue;
            };
            let requested_at = record.nodes.get(view);
            let observed = seen.node(view.as_str());
            let system = observed.and_then(|observed| observed.system.as_ref());
            let report = system.filter(|report| {
                requested_at.is_some_and(|requested_at| report.requested_at == requested_at.requested_at)
            });
            let progress = match requested_at {
                _ if observed.is_some() && system.is_none() => NodeProgress::Unsupported,
                Some(requested_at) if requested_at.held => NodeProgress::Held,
                Some(requested_at)
                    if requested_at.system == record.target && requested_at.progress.is_ready_long_enough() =>
                {
                    NodeProgress::Updated
                }
                Some(requested_at)
                    if requested_at.system == record.target && requested_at.requested_at >= record.rollout.started =>
                {
                    NodeProgress::InProgress
                }
                _ if of.lost => NodeProgress::Lost,
                _ if observed.is_none() || seen.health().is_suspect(view.as_str()) => NodeProgress::Unknown,
                _ => NodeProgress::Old,
            };
            let zone = state.labels(node).get(ZONE_LABEL).cloned().unwrap_or_default();
            members.push(Member { node: view, zone, requested_at, report, progress });
        }
        Some(Self {
            state,
            seen,
            name,
            update: base.update(),
            record,
            members,
            declared: nodes.len(),
            now,
            fleet: Rc::default(),
        })
    }

    pub(crate) fn count(&self, progress: NodeProgress) -> usize {
        self.members.iter().filter(|member| member.progress == progress).count()
    }

    /// Returns the number of nodes that the rollout is still waiting for.
    pub(crate) fn pending(&self) -> usize {
        if self.members.is_empty() {
            return self.declared;
        }
        self.count(NodeProgress::Old) + self.count(NodeProgress::InProgress) + self.count(NodeProgress::Unknown)
    }

    /// Returns the nodes that run another system, and that the rollout does not wait for, each with the reason.
    pub(crate) fn skipped_nodes(&self) -> impl Iterator<Item = (&'a Name, &'static str)> {
        self.members.iter().filter_map(|member| {
            let reason = match member.progress {
                NodeProgress::Held => "was rolled back",
                NodeProgress::Lost => "is lost",
                _ if self.has_drifted(member) => "was switched manually",
                _ => return None,
            };
            Some((member.node, reason))
        })
    }

    fn has_drifted(&self, member: &Member<'_>) -> bool {
        let running = member.report.and_then(|report| report.running.as_ref());
        member.progress == NodeProgress::Updated && running.is_some_and(|system| *system != self.record.target)
    }

    /// Returns the nodes that were switched to another system manually.
    pub(crate) fn drifted(&self) -> Vec<Name> {
        self.members.iter().filter(|member| self.has_drifted(member)).map(|member| member.node.clone()).collect()
    }

    /// Returns the number of nodes that can switch systems.
    pub(crate) fn switchable_count(&self) -> usize {
        self.members.len() - self.count(NodeProgress::Unsupported)
    }

    pub(super) fn target(&self) -> Revision {
        self.record.revision()
    }

    pub(super) fn is_rolling_back(&self) -> bool {
        self.record.rollout.state == RolloutState::RollingBack
    }

    /// Returns true if the rollout is in its canary phase, so that only the first nodes may switch.
    pub(super) fn is_canary_phase(&self) -> bool {
        self.record.rollout.is_in_progress()
            && matches!(self.record.rollout.phase, RolloutPhase::Trial | RolloutPhase::Held)
    }

    /// Returns true if a node runs the system that it was told to run, and if the node and its replicas are healthy.
    pub(super) fn has_become_ready(&self, member: &Member<'_>) -> bool {
        let is_active = member.report.is_some_and(|report| report.state == SystemState::Active);
        // After a reboot, its replicas return only once it is uncordoned.
        let has_waited = member
            .requested_at
            .is_none_or(|node| !node.progress.may_reboot() || self.has_passed(node.since, self.update.healthy_for));
        is_active && !self.is_unreachable(member.node) && has_waited && self.unhealthy_replica(member).is_none()
    }

    /// Returns true if a node is lost, or has not sent a heartbeat recently.
    pub(super) fn is_unreachable(&self, node: &Name) -> bool {
        self.state.nodes.get(node).is_none_or(|record| record.lost) || self.seen.health().is_suspect(node.as_str())
    }

    /// Describes a replica that does not start on an updated node, although others of its revision serve on other nodes.
    pub(super) fn rejected_replica(&self, member: &Member<'_>) -> Option<String> {
        let switched = member.requested_at.filter(|_| member.progress == NodeProgress::Updated)?.requested_at;
        let services = &self.state.spec.as_deref()?.services;
        let view = |replica| ReplicaView::new(self.state, self.seen, replica, Millis::default(), self.now);
        self.state.placed.on_node(member.node.as_str()).find_map(|(replica, assignment)| {
            let placed = self.state.placed.decision(replica)?.at;
            let patience = services.get(&replica.service)?.update.deadline.min(self.update.deadline);
            if switched < self.record.rollout.started || placed < switched || !self.has_passed(placed, patience) {
                return None;
            }
            let own = view(replica.clone());
            // One that has worked on this system and fails later says little about it.
            let report =
                own.report.filter(|_| own.health == ReplicaHealth::Down && self.now - placed < patience * 2)?;
            let mut others = self.state.placed.placement().service(replica.service.as_str());
            let works_elsewhere = others.any(|(index, other)| {
                other.node != assignment.node
                    && other.revision == assignment.revision
                    && view(ReplicaId::new(replica.service.clone(), index)).serves()
            });
            let cause = report.message.as_ref().map_or_else(|| report.state.to_string(), ToString::to_string);
            works_elsewhere
                .then(|| format!("{replica} does not start on {} ({cause}), but does on other nodes", member.node))
        })
    }

    /// Returns true if a service's rollout has just started a replica on the node. A switch now would hide which of the two has failed.
    pub(super) fn is_starting_replica(&self, member: &Member<'_>) -> bool {
        self.state.placed.on_node(member.node.as_str()).any(|(replica, assignment)| {
            self.state.services.get(&replica.service).is_some_and(|record| {
                let rollout = &record.rollout;
                rollout.is_in_progress()
                    && !rollout.is_inactive()
                    && rollout.from.is_some()
                    && (assignment.revision == record.target || rollout.advanced.contains(&replica.index))
                    && !ReplicaView::new(self.state, self.seen, replica.clone(), Millis::default(), self.now).serves()
            })
        })
    }

    /// Returns a replica on the node that is not ready. Services whose rollout is in progress or has failed are ignored, because the node
    /// is not at fault.
    pub(super) fn unhealthy_replica(&self, member: &Member<'_>) -> Option<ReplicaId> {
        let services = self.state.spec.as_deref().map(|spec| &spec.services)?;
        let mut on_it = self.state.placed.on_node(member.node.as_str());
        let unhealthy_replica = on_it.find(|(replica, _)| {
            let is_settled = self.state.services.get(&replica.service).is_some_and(|record| record.rollout.is_over());
            if !is_settled || !services.contains_key(&replica.service) {
                return false;
            }
            let view = ReplicaView::new(self.state, self.seen, (*replica).clone(), self.update.healthy_for, self.now);
            view.health != ReplicaHealth::Ready
        });
        unhealthy_replica.map(|(replica, _)| replica.clone())
    }

    /// Returns a node's switch timeout: one deadline for fetching and draining, plus one for the switch itself.
    pub(super) fn readiness_deadline(&self) -> Millis {
        self.update.deadline * 2
    }

    /// Returns true if a node has taken too long for its switch.
    pub(super) fn is_past_deadline(&self, member: &Member<'_>) -> bool {
        let time = self.readiness_deadline();
        // The previous leader's clock may have been wrong, so a new leader restarts the node's deadline.
        let led = self.now - self.seen.since();
        led >= time && member.requested_at.is_some_and(|requested_at| self.has_passed(requested_at.since, time))
    }

    /// Returns true if `duration` has passed since `since`.
    pub(super) fn has_passed(&self, since: Timestamp, duration: Millis) -> bool {
        // The clock of an earlier leader may have been ahead. Then the time counts from the start of this server's
        // leadership.
        let since = if since > self.now { self.seen.since() } else { since };
        self.now - since >= duration
    }
}

/// Returns true if `node` is about to switch its system, or has yet to confirm it. It needs its replicas as they are for that.
pub(crate) fn is_switching(state: &State, seen: &Observations, node: &Name) -> bool {
    let Some(report) = seen.node(node.as_str()).and_then(|observed| observed.system.as_ref()) else { return false };
    let base = state.spec.as_deref().and_then(|spec| spec.fleet_node(node.as_str())?.machine.base.as_ref());
    let Some(record) = base.and_then(|base| state.bases.get(base)).filter(|record| record.rollout.is_in_progress())
    else {
        return false;
    };
    record.nodes.get(node).is_some_and(|request| {
        // A drain may wait for the rollouts of services.
        report.requested_at != request.requested_at
            || !report.state.is_final() && report.state != SystemState::NeedsReboot
    })
}
