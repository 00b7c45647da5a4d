use std::sync::Arc;

use icefield_api::{
    AuditRecord, Capacity, ClusterVersion, Condition, EventKind, GitopsSourceRequest, NodeAction, NodeCondition,
    RepositoryChange, RolloutAction, Stack, StateVersion, SyncStep, SystemEntry,
};
use icefield_placement::{Change, ReplicaId};
use icefield_spec::{Name, ReplicaIndex, RepositoryName, Revision, ServiceName, Spec, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::specs::precondition::{ExpectedState, Outdated};
use crate::state::{
    BaseStep, JobStep, NodeConditionStep, Rejection, ReplicaChange, SecretStep, SizeChange, SizeGrants, TrustStep,
    VolumeStep,
};

/// A state change, as stored in the Raft log. All times (`at`) are Unix milliseconds on the proposing server's clock. Field names must not
/// collide with those of [`crate::state::Proposal`], into which they are flattened.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "kebab-case")]
pub enum Command {
    /// Applies the fleet's spec. The stacks of teams are unaffected.
    Apply {
        /// The time.
        at: Timestamp,
        /// The spec.
        spec: Box<Spec>,
        /// The state that the spec was planned against. The command is rejected if that has changed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expect: Option<ExpectedState>,
    },
    /// Applies the spec of a team's stack.
    Declare {
        /// The time.
        at: Timestamp,
        /// The stack.
        stack: Stack,
        /// Its services, jobs and log sinks.
        spec: Arc<Spec>,
        /// The state that the spec was checked against. The command is rejected if that has changed.
        expect: Option<ExpectedState>,
    },
    /// Takes a step of a push.
    Repository {
        /// The time.
        at: Timestamp,
        /// The repository.
        name: RepositoryName,
        /// The user who pushes: `user anna`.
        by: String,
        /// The step.
        change: RepositoryChange,
    },
    /// Creates, updates or removes a GitOps source.
    SetGitopsSource {
        /// The time.
        at: Timestamp,
        /// The user with whose rights the branch is applied.
        user: Option<Name>,
        /// The stack and its branch.
        change: GitopsSourceRequest,
    },
    /// Takes a step of a followed branch's round.
    Round {
        /// The time.
        at: Timestamp,
        /// The step.
        step: SyncStep,
    },
    /// Starts the ordinary replicas of an unreachable node elsewhere.
    Evacuate {
        /// The time.
        at: Timestamp,
        /// The version of the state that the changes were decided from; see [`Self::Place`].
        seen: StateVersion,
        /// The node.
        node: Name,
        /// The moves away from it.
        changes: Vec<Change>,
    },
    /// Returns an evacuated node's replicas to it, because it reconnected within its lease.
    RevertEvacuation {
        /// The time.
        at: Timestamp,
        /// The version of the state that the changes were decided from; see [`Self::Place`].
        seen: StateVersion,
        /// The node.
        node: Name,
        /// The moves back to it.
        changes: Vec<Change>,
    },
    /// Changes the placement.
    Place {
        /// The time.
        at: Timestamp,
        /// The version of the state that the changes were decided from. The command is rejected if the spec, the nodes
        /// or the placement have changed since.
        seen: StateVersion,
        /// The changes.
        changes: Vec<Change>,
    },
    /// Registers the agent of a node, or records its new facts.
    Register {
        /// The time.
        at: Timestamp,
        /// The node.
        node: Name,
        /// The address of the node's replicas.
        address: String,
        /// The URL of the agent's own API.
        api: String,
        /// The machine's capacity.
        capacity: Capacity,
        /// The agent's drivers.
        drivers: Vec<String>,
        /// The time when the agent was started, by its own clock.
        started: Timestamp,
    },
    /// Declares a node lost, or records that it is back.
    Lease {
        /// The time.
        at: Timestamp,
        /// The node.
        node: Name,
        /// True if the node is lost.
        lost: bool,
        /// The reason.
        reason: String,
    },
    /// Executes an operator's action on a node.
    Node {
        /// The time.
        at: Timestamp,
        /// The node.
        node: Name,
        /// The action.
        action: NodeAction,
    },
    /// Takes a step of a service's rollout.
    Rollout {
        /// The time.
        at: Timestamp,
        /// The service.
        service: ServiceName,
        /// The revision that the rollout targets. The command is rejected if that has changed.
        to: Revision,
        /// The version of the state that the step was decided from. The command is rejected if the service's spec
        /// or its rollout has changed since.
        seen: StateVersion,
        /// The step.
        step: RolloutStep,
    },
    /// Executes a user's action on a service's rollout.
    Steer {
        /// The time.
        at: Timestamp,
        /// The service.
        service: ServiceName,
        /// The action.
        action: RolloutAction,
    },
    /// Overrides a service's declared replica count.
    Scale {
        /// The time.
        at: Timestamp,
        /// The service.
        service: ServiceName,
        /// The number; `None` for the number in the file.
        replicas: Option<u32>,
    },
    /// Sets the replica counts that the leader has chosen by the load.
    Autoscale {
        /// The time.
        at: Timestamp,
        /// The changes. Stale ones are skipped.
        changes: Vec<ReplicaChange>,
    },
    /// Sets the sizes that the leader has chosen for services.
    Resize {
        /// The time.
        at: Timestamp,
        /// The changes. Stale ones are skipped.
        changes: Vec<SizeChange>,
    },
    /// Gives replicas the sizes that their services want.
    GrantSizes {
        /// The time.
        at: Timestamp,
        /// The version of the state in which there was capacity for them.
        seen: StateVersion,
        /// The sizes.
        grants: SizeGrants,
    },
    /// Records the risks of nodes.
    Risks {
        /// The time.
        at: Timestamp,
        /// The nodes whose risks have changed; `None` for those that have none any more.
        changes: std::collections::BTreeMap<Name, Option<icefield_api::Risk>>,
    },
    /// Records the traffic that the mesh has measured.
    Traffic {
        /// The flows whose rates have changed; 0 for those that have ended.
        changes: Vec<icefield_spec::Flow>,
    },
    /// Records the grades of the nodes' clocks.
    Clocks {
        /// The time.
        at: Timestamp,
        /// The nodes whose grades have changed; `None` for those that no longer have a time source.
        changes: std::collections::BTreeMap<Name, Option<crate::state::ClockGrade>>,
    },
    /// Takes a step of a base's rollout, or executes a user's action on it.
    Base {
        /// The time.
        at: Timestamp,
        /// The base.
        base: Name,
        /// The revision of the system that the rollout targets; `None` if it does not matter. The command is rejected
        /// if that has changed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to: Option<Revision>,
        /// The version of the state that the step was decided from; `None` for a user's action. The command is rejected
        /// if the base's spec or its rollout has changed since.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        seen: Option<StateVersion>,
        /// The step.
        step: BaseStep,
    },
    /// Records whether a node's switch to a system succeeded.
    System {
        /// The time.
        at: Timestamp,
        /// The node.
        node: Name,
        /// The system and the outcome.
        entry: SystemEntry,
    },
    /// Adds a closure to the cluster's cache, and drops those that are no longer needed.
    Closure {
        /// Its first path.
        root: icefield_spec::StorePath,
        /// Its entry.
        closure: crate::state::CachedClosure,
    },
    /// Takes a step of a job.
    Job {
        /// The time.
        at: Timestamp,
        /// The job.
        job: ServiceName,
        /// The step.
        step: JobStep,
    },
    /// Starts or ends a rebalance.
    Rebalance {
        /// The time.
        at: Timestamp,
        /// The start or the end.
        step: RebalanceStep,
    },
    /// Releases a singleton from its last node, which certainly no longer runs it.
    Release {
        /// The time.
        at: Timestamp,
        /// The singleton.
        replica: ReplicaId,
        /// The node.
        node: Name,
        /// The reason why that is certain.
        reason: String,
    },
    /// Adds events that change nothing else.
    Note {
        /// The time.
        at: Timestamp,
        /// The events: the kind, the subject and the message of each.
        notes: Vec<(EventKind, String, String)>,
    },
    /// Changes the cluster's CAs, machines or tokens.
    Trust {
        /// The time.
        at: Timestamp,
        /// The step.
        step: TrustStep,
    },
    /// Changes the secrets, or the servers that can open them.
    Secret {
        /// The time.
        at: Timestamp,
        /// The step.
        step: SecretStep,
    },
    /// Raises the cluster version. The leader proposes it once every server supports that version.
    Upgrade {
        /// The new cluster version.
        to: ClusterVersion,
    },
    /// Raises or clears a machine's condition.
    Condition {
        /// The time.
        at: Timestamp,
        /// The condition.
        node_condition: NodeCondition,
        /// The change.
        step: NodeConditionStep,
    },
    /// Records that a receiver of alerts has got a notification.
    Notified {
        /// The hash of the receiver's spec.
        receiver: Revision,
        /// The conditions that it knows as firing now.
        firing: Vec<Condition>,
    },
    /// Changes the volumes on the nodes' own disks.
    Volume {
        /// The time.
        at: Timestamp,
        /// The step.
        step: VolumeStep,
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
    /// Gives replicas the new revision.
    Advance {
        /// Their indexes.
        indexes: Vec<ReplicaIndex>,
    },
    /// Starts additional replicas at the new revision.
    Add {
        /// Their indexes.
        indexes: Vec<ReplicaIndex>,
        /// True if discovery must not list them yet.
        hidden: bool,
    },
    /// Removes surge replicas that are no longer needed.
    Drop {
        /// Their indexes.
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
        /// The reason.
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
        /// The reservations.
        reservations: Vec<icefield_api::Reservation>,
    },
    /// Releases reservations.
    Release {
        /// The reason, which also says which ones.
        cause: crate::state::ReleaseCause,
    },
    /// Aborts the rebalance, and releases all reservations.
    End {
        /// The reason.
        reason: String,
    },
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The command was applied. The number is the version of the state after it.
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
