use std::sync::Arc;

use icefield_api::{
    AuditRecord, Capacity, ClusterVersion, Condition, EventKind, GitopsSourceRequest, NodeAction, NodeCondition,
    RepositoryChange, RolloutAction, Stack, StateVersion, SyncStep, SystemEntry,
};
use icefield_placement::{Change, ReplicaId};
use icefield_plan::NodeLink;
use icefield_spec::{Name, ReplicaIndex, RepositoryName, Revision, ServiceName, Spec, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::specs::precondition::{ExpectedState, Outdated};
use crate::state::{
    BaseStep, JobStep, NodeConditionStep, Rejection, ReplicaChange, SecretStep, SizeChange, SizeGrants, TrustStep,
    VolumeStep,
};

/// A state change, as stored in the Raft log. All times (`at`) are Unix milliseconds on the proposing server's clock.
///
/// Every server must compute the same state from it, also years later from the log. So a command carries its time and the result of
/// each decision, and applying it reads no clock and runs no scheduler. The state can change between a decision and its commit, for
/// example under a new leader; `seen` and `expect` let the state machine reject what is outdated by then.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "kebab-case")]
pub enum Command {
    /// Applies the fleet's spec. The stacks of teams are unaffected.
    Apply {
        /// The timestamp of the command.
        at: Timestamp,
        /// The spec to apply.
        spec: Box<Spec>,
        /// The state that the spec was planned against. The command is rejected if that has changed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expect: Option<ExpectedState>,
    },
    /// Applies the spec of a team's stack.
    Declare {
        /// The timestamp of the command.
        at: Timestamp,
        /// The stack to create or update.
        stack: Stack,
        /// Its services, jobs and log sinks.
        spec: Arc<Spec>,
        /// The state that the spec was checked against. The command is rejected if that has changed.
        expect: Option<ExpectedState>,
    },
    /// Applies one step of a git push.
    Repository {
        /// The timestamp of the command.
        at: Timestamp,
        /// The repository.
        name: RepositoryName,
        /// The user who pushes: `user anna`.
        by: String,
        /// The step to apply.
        change: RepositoryChange,
    },
    /// Creates, updates or removes a GitOps source.
    SetGitopsSource {
        /// The timestamp of the command.
        at: Timestamp,
        /// The user whose permissions the sync runs with.
        user: Option<Name>,
        /// The stack and its branch.
        change: GitopsSourceRequest,
    },
    /// Applies one step of a GitOps sync.
    Round {
        /// The timestamp of the command.
        at: Timestamp,
        /// The step to apply.
        step: SyncStep,
    },
    /// Reschedules the ordinary replicas of an unreachable node. It need not wait for the lease, because they may run twice.
    Evacuate {
        /// The timestamp of the command.
        at: Timestamp,
        /// The version of the state that the changes were decided from; see [`Self::Place`].
        seen: StateVersion,
        /// The name of the node.
        node: Name,
        /// The replica moves away from the unreachable node.
        changes: Vec<Change>,
    },
    /// Returns an evacuated node's replicas to it, because it reconnected within its lease.
    RevertEvacuation {
        /// The timestamp of the command.
        at: Timestamp,
        /// The version of the state that the changes were decided from; see [`Self::Place`].
        seen: StateVersion,
        /// The name of the node.
        node: Name,
        /// The replica moves back to the reconnected node.
        changes: Vec<Change>,
    },
    /// Changes the placement.
    Place {
        /// The timestamp of the command.
        at: Timestamp,
        /// The version of the state that the changes were decided from. The command is rejected if the spec, the nodes
        /// or the placement have changed since.
        seen: StateVersion,
        /// The placement changes.
        changes: Vec<Change>,
    },
    /// Registers the agent of a node, or records its new facts.
    Register {
        /// The timestamp of the command.
        at: Timestamp,
        /// The name of the node.
        node: Name,
        /// The address of the node's replicas.
        address: String,
        /// The URL of the agent's own API.
        api: String,
        /// The node's connection to the cluster network.
        #[serde(default, skip_serializing_if = "NodeLink::is_default")]
        link: NodeLink,
        /// The machine's capacity.
        capacity: Capacity,
        /// The agent's drivers.
        drivers: Vec<String>,
        /// The node's software and architecture.
        #[serde(default, skip_serializing_if = "icefield_api::NodeInfo::is_empty")]
        info: Arc<icefield_api::NodeInfo>,
        /// The time when the agent was started, by its own clock.
        started: Timestamp,
    },
    /// Declares a node lost, or records that it is back.
    Lease {
        /// The timestamp of the command.
        at: Timestamp,
        /// The name of the node.
        node: Name,
        /// True if the node is lost.
        lost: bool,
        /// The reason, as shown in events.
        reason: String,
    },
    /// Executes an operator's action on a node.
    Node {
        /// The timestamp of the command.
        at: Timestamp,
        /// The name of the node.
        node: Name,
        /// The action that the user requested.
        action: NodeAction,
    },
    /// Applies one step of a service rollout.
    Rollout {
        /// The timestamp of the command.
        at: Timestamp,
        /// The service that the command applies to.
        service: ServiceName,
        /// The revision that the rollout targets. The command is rejected if that has changed.
        to: Revision,
        /// The version of the state that the step was decided from. The command is rejected if the service's spec
        /// or its rollout has changed since.
        seen: StateVersion,
        /// The step to apply.
        step: RolloutStep,
    },
    /// Executes a user's action on a service's rollout.
    RolloutAction {
        /// The timestamp of the command.
        at: Timestamp,
        /// The service that the command applies to.
        service: ServiceName,
        /// The action that the user requested.
        action: RolloutAction,
    },
    /// Overrides a service's declared replica count.
    Scale {
        /// The timestamp of the command.
        at: Timestamp,
        /// The service that the command applies to.
        service: ServiceName,
        /// The replica count; `None` resets it to the declared count.
        replicas: Option<u32>,
    },
    /// Sets the replica counts chosen by the autoscaler.
    Autoscale {
        /// The timestamp of the command.
        at: Timestamp,
        /// The changes. Stale ones are skipped.
        changes: Vec<ReplicaChange>,
    },
    /// Sets the desired CPU and memory of vertically autoscaled services.
    Resize {
        /// The timestamp of the command.
        at: Timestamp,
        /// The changes. Stale ones are skipped.
        changes: Vec<SizeChange>,
    },
    /// Resizes replicas to their services' desired sizes.
    GrantSizes {
        /// The timestamp of the command.
        at: Timestamp,
        /// The state version at which the nodes had capacity for the new sizes.
        seen: StateVersion,
        /// The new size of each replica.
        grants: SizeGrants,
    },
    /// Records the failure risks of nodes.
    Risks {
        /// The timestamp of the command.
        at: Timestamp,
        /// The nodes whose risks have changed; `None` for those that have none any more.
        changes: std::collections::BTreeMap<Name, Option<icefield_api::Risk>>,
    },
    /// Records the traffic that the mesh has measured. Unlike other observations it is replicated, because placement depends on it.
    Traffic {
        /// The flows whose rates have changed; 0 for those that have ended.
        changes: Vec<icefield_spec::Flow>,
    },
    /// Restarts replicas that have waited for the disruption budget.
    Restart {
        /// The timestamp of the command.
        at: Timestamp,
        /// The version of the state that this was decided from.
        seen: StateVersion,
        /// The replicas.
        replicas: Vec<icefield_placement::ReplicaId>,
    },
    /// Records the grades of the nodes' clocks.
    Clocks {
        /// The timestamp of the command.
        at: Timestamp,
        /// The nodes whose grades have changed; `None` for those that no longer have a time source.
        changes: std::collections::BTreeMap<Name, Option<crate::state::ClockGrade>>,
    },
    /// Applies a step or a user action to a base rollout.
    Base {
        /// The timestamp of the command.
        at: Timestamp,
        /// The base (shared NixOS configuration) being rolled out.
        base: Name,
        /// The revision of the system that the rollout targets; `None` if it does not matter. The command is rejected
        /// if that has changed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to: Option<Revision>,
        /// The version of the state that the step was decided from; `None` for a user's action. The command is rejected
        /// if the base's spec or its rollout has changed since.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        seen: Option<StateVersion>,
        /// The step to apply.
        step: BaseStep,
    },
    /// Records whether a node's switch to a system succeeded.
    System {
        /// The timestamp of the command.
        at: Timestamp,
        /// The name of the node.
        node: Name,
        /// The system and the outcome.
        entry: SystemEntry,
    },
    /// Adds a closure to the cluster's cache, and drops those that are no longer needed.
    Closure {
        /// The root store path of the closure.
        root: icefield_spec::StorePath,
        /// The cache entry.
        closure: crate::state::CachedClosure,
    },
    /// Applies one step of a job run.
    Job {
        /// The timestamp of the command.
        at: Timestamp,
        /// The job that the step applies to.
        job: ServiceName,
        /// The step to apply.
        step: JobStep,
    },
    /// Starts or ends a rebalance.
    Rebalance {
        /// The timestamp of the command.
        at: Timestamp,
        /// The step to apply.
        step: RebalanceStep,
    },
    /// Releases a singleton once it is guaranteed to have stopped on its last node. No other node gets it before.
    Release {
        /// The timestamp of the command.
        at: Timestamp,
        /// The singleton replica that has stopped.
        replica: ReplicaId,
        /// The name of the node.
        node: Name,
        /// The evidence that the singleton has stopped, as shown in events.
        reason: String,
    },
    /// Adds events that change nothing else.
    Note {
        /// The timestamp of the command.
        at: Timestamp,
        /// The events: the kind, the subject and the message of each.
        notes: Vec<(EventKind, String, String)>,
    },
    /// Changes the cluster's CAs, machines or tokens.
    Trust {
        /// The timestamp of the command.
        at: Timestamp,
        /// The step to apply.
        step: TrustStep,
    },
    /// Changes the secrets, or the servers that can decrypt them.
    Secret {
        /// The timestamp of the command.
        at: Timestamp,
        /// The step to apply.
        step: SecretStep,
    },
    /// Requests or records a backup of the control plane, or promotes a standby.
    DisasterRecovery {
        /// The timestamp of the command.
        at: Timestamp,
        /// The step to apply.
        step: crate::state::DisasterRecoveryStep,
    },
    /// Raises the cluster version. The leader proposes it once every server and agent supports that version.
    Upgrade {
        /// The new cluster version.
        to: ClusterVersion,
    },
    /// Raises or clears a machine's condition.
    Condition {
        /// The timestamp of the command.
        at: Timestamp,
        /// The machine condition to raise or clear.
        node_condition: NodeCondition,
        /// The transition: raised, cleared or dropped.
        step: NodeConditionStep,
    },
    /// Starts, extends or ends a silence.
    Silence {
        /// The timestamp of the command.
        at: Timestamp,
        /// The subject and the duration.
        request: icefield_api::SilenceRequest,
    },
    /// Records that an alert receiver was notified, so that a new leader does not repeat the alerts.
    Notified {
        /// The hash of the receiver's spec.
        receiver: Revision,
        /// The conditions that were sent to the receiver as firing alerts.
        firing: Vec<Condition>,
    },
    /// Changes local volumes.
    Volume {
        /// The timestamp of the command.
        at: Timestamp,
        /// The step to apply.
        step: VolumeStep,
    },
    /// Changes the backups of volumes.
    Backup {
        /// The timestamp of the command.
        at: Timestamp,
        /// The step to apply.
        step: crate::state::BackupStep,
    },
    /// Adds an entry to the audit log for something that changes nothing else: a rejection, a backup, a node that read
    /// secrets.
    Audit {
        /// The author, the operation and its outcome.
        facts: AuditRecord,
    },
}

/// A step of a service's rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum RolloutStep {
    /// Starts the first replicas, because the service's dependencies are ready.
    Begin,
    /// Updates replicas to the new revision.
    Advance {
        /// The replica indexes.
        indexes: Vec<ReplicaIndex>,
    },
    /// Starts surge replicas at the new revision.
    Add {
        /// The replica indexes.
        indexes: Vec<ReplicaIndex>,
        /// True if discovery must not list them yet.
        hidden: bool,
    },
    /// Removes surge replicas that are no longer needed.
    Drop {
        /// The replica indexes.
        indexes: Vec<ReplicaIndex>,
    },
    /// Holds the rollout for its bake time or promotion, because the new replicas are healthy.
    Hold,
    /// Continues with the remaining replicas.
    Proceed,
    /// Switches a blue/green rollout to the new replicas, all at once.
    Switch,
    /// Completes the rollout: every replica has the new revision and is healthy.
    Finish,
    /// Fails the rollout. It rolls back if the service declares that, and otherwise stops where it is.
    Fail {
        /// The reason, as shown in events.
        reason: String,
    },
}

/// The start or the end of a rebalance. The moves between both are ordinary changes of the placement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum RebalanceStep {
    /// Starts a rebalance.
    Start {
        /// The version of the state that the changes were decided from. The command is rejected if the spec, the nodes
        /// or the placement have changed since.
        seen: StateVersion,
        /// The moves, and the placements of replicas that are on no node.
        changes: Vec<Change>,
        /// The capacity to reserve after the moves. It replaces all reservations.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        reservations: Vec<icefield_api::Reservation>,
    },
    /// Activates the planned reservations whose capacity is free, and drops the others.
    Hold {
        /// The version of the state in which the capacity is free.
        seen: StateVersion,
        /// The capacity reservations to activate.
        reservations: Vec<icefield_api::Reservation>,
    },
    /// Releases reservations.
    Release {
        /// The cause, which also determines the reservations to release.
        cause: crate::state::ReleaseCause,
    },
    /// Aborts the rebalance, and releases all reservations.
    End {
        /// The reason, as shown in events.
        reason: String,
    },
}

/// The outcome of a command. A rejection is no error: the command is in the log, and each server must reject it alike.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The command was applied; holds the resulting state version.
    Done(StateVersion),
    /// The command was a no-op for everything that runs; holds the current state version. A spec can still clear a manual scale by
    /// declaring the same count.
    Unchanged(StateVersion),
    /// The command was rejected.
    Rejected(Rejection),
    /// The command was rejected, because the state that it was planned against has changed.
    Outdated(Outdated),
    /// The command was rejected, because its request has the idempotency key of another request.
    KeyReused,
}
