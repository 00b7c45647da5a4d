//! The replicated state. Everything here is pure: the log contains commands, and every server applies them with the
//! same result.
//!
//! [`Command`] lists all commands, and `commands::execute` dispatches them to the module of their subject. Node configs
//! are not stored: `nodes::generation` derives them from the rest of the state, and gives a node a new generation when
//! its config changes.

mod bases;
mod commands;
mod disaster_recovery;
mod event;
mod git;
mod jobs;
mod network;
mod nodes;
mod owners;
pub(crate) mod placement;
mod rejection;
mod restore;
#[cfg(test)]
pub(crate) mod sample;
mod secrets;
mod services;
mod specs;
mod truncated_list;
mod trust;
mod volumes;

pub use bases::record::{BaseNode, BaseRecord, SwitchProgress};
pub use bases::step::BaseStep;
pub use commands::audit::Audit;
pub use commands::author::Author;
pub use commands::cluster_version::{UnsupportedVersion, required_version};
pub use commands::command::{Applied, Command, RebalanceStep, RolloutStep};
pub use commands::fingerprint::Fingerprint;
pub use commands::idempotency::Requests;
pub use commands::request::{Proposal, Request};
pub use disaster_recovery::{ClusterBackupRecord, ClusterBackupRun, DisasterRecoveryStep};
pub use event::notified::Notified;
pub use event::{
    BackupEvent, EventDetails, EventRecord, JobEvent, NodeConditionEvent, NodeEvent, PlacementEvent, RebalanceEvent,
    RolloutEvent, SecretEvent, SpecEvent, SystemEvent, TrustEvent, VolumeEvent,
};
pub use jobs::record::JobRecord;
pub use jobs::step::JobStep;
pub use network::NetworkState;
pub use nodes::clocks::ClockGrade;
pub use nodes::conditions::{NodeConditionStep, NodeConditions};
pub use nodes::evacuation::Evacuation;
pub use nodes::lease::FormerLease;
pub use nodes::lifecycle::NodeRecord;
pub use owners::{Claims, Content};
pub use placement::holders::Holders;
pub use placement::placed::{Decision, Placed};
pub use placement::rebalance::Rebalance;
pub use placement::reservations::{ReleaseCause, Reservations};
pub use placement::traffic::TrafficTable;
pub use rejection::{
    AccessRejection, BackupRejection, GitRejection, JobRejection, NodeRejection, NotFound, PlaceRejection, Rejection,
    RestartRejection, RolloutRejection, SecretRejection, SpecRejection, TrustRejection, VolumeRejection,
};
pub use secrets::{Grant, KeyRecord, MissingSecret, SecretId, SecretRecord, SecretStep, Secrets, Version};
pub use services::autoscale::ReplicaChange;
pub use services::record::ServiceRecord;
pub use services::restart::Restart;
pub use services::rollout_record::{Rollout, RolloutSubject, RolloutTarget};
pub use services::scale::Scales;
pub use services::sizes::{ChosenSizes, SizeChange, SizeGrants};
pub(crate) use specs::apply::declares_same_nodes;
pub use specs::closures::CachedClosure;
pub use specs::history::RetainedSpecs;
pub(crate) use specs::precondition::format_duration;
pub use specs::precondition::{ExpectedState, Outdated, ago};
pub use specs::releases::RetainedReleases;
pub use truncated_list::TruncatedList;
pub use trust::{
    Enrollment, JoinRecord, JoinTokenUse, PoolGrant, Renewal, Secret, SsoSession, Trust, TrustStep, UserRecord,
    VALIDITY,
};
pub(crate) use volumes::backups::{ActivePolicy, Archiver, BackupRecord, BackupRecords, Restore, target_node};
pub use volumes::backups::{
    BackupStep, BackupSubject, BackupTable, BackupUpdate, RepositoryRecord, RestorePlan, RetentionTask, TaskRecord,
    VolumeToRestore,
};
pub use volumes::{
    MoveAbort, Outage, Recovery, Standby, StandbyCapacity, Standbys, StoreCopy, StoreError, Usage, VolumeMove,
    VolumeMoves, VolumeProblem, VolumeRecord, VolumeSpecError, VolumeStep, VolumeTable, VolumeUpdate,
};
pub(crate) use volumes::{StandbyGroup, VolumeGroup};

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use icefield_api::{ClusterVersion, GitopsStatus, HistoryEntry, Repository, StateVersion, SystemEntry};
use icefield_placement::ReplicaId;
use icefield_plan::Epoch;
use icefield_spec::{Name, RepositoryName, ServiceName, Spec};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

/// The replicated state.
///
/// It is copy-on-write. Everything that grows with the fleet is therefore in persistent maps or behind an `Arc`, so that copies share
/// unchanged data.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct State {
    /// The version of the last command that changed the state.
    pub version: StateVersion,
    /// The last version with a change that placement depends on: of the spec, a node, a rollout or the placement itself.
    /// Never more than [`Self::version`].
    pub basis: StateVersion,
    /// The applied spec.
    pub spec: Option<Arc<Spec>>,
    /// A longer lease than that of the applied spec, which nodes may still rely on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_lease: Option<FormerLease>,
    /// The record of each service. That of a service that is gone stays while replicas of it are placed.
    pub services: OrdMap<ServiceName, ServiceRecord>,
    /// Every node that has ever registered. Records are never deleted, because generation numbers must not reset.
    pub nodes: OrdMap<Name, NodeRecord>,
    /// The unreachable nodes whose leases have not expired yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unreachable: BTreeMap<Name, Evacuation>,
    /// The placement of all replicas.
    pub placed: Placed,
    /// The allocations of the cluster network.
    #[serde(default)]
    pub network: NetworkState,
    /// The local volumes of all nodes.
    #[serde(default, skip_serializing_if = "VolumeTable::is_empty")]
    pub volumes: VolumeTable,
    /// The volume moves in progress.
    #[serde(default, skip_serializing_if = "VolumeMoves::is_empty")]
    pub moves: VolumeMoves,
    /// The standby copies of volumes.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub standbys: Standbys,
    /// The backups of volumes.
    #[serde(default, skip_serializing_if = "BackupTable::is_empty")]
    pub backups: BackupTable,
    /// The post-restore recovery, if one is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The time when the cluster was restored on new machines, until it is promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<icefield_spec::Timestamp>,
    /// The backups of the control plane, if the spec has a target for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_backup: Option<ClusterBackupRecord>,
    /// The recovery key that an admin has exported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exported_recovery_key: Option<icefield_secrets::KeyId>,
    /// The nodes that may be running singletons.
    #[serde(default, skip_serializing_if = "Holders::is_empty")]
    pub holders: Holders,
    /// The record of each base that declares a system.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bases: BTreeMap<Name, BaseRecord>,
    /// Each node's history of system switches, newest last.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub systems: OrdMap<Name, VecDeque<SystemEntry>>,
    /// The closures in the cluster's cache, by root store path.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub closures: OrdMap<icefield_spec::StorePath, CachedClosure>,
    /// The record of each job.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<ServiceName, JobRecord>,
    /// The number of attempts of jobs so far, and the index of the next one.
    pub attempts: u32,
    /// The lowest epoch that a volume gets from now on; `None` unless the state was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_volume_epoch: Option<Epoch>,
    /// The newest version that all servers support. It only rises; see [`Command::required_version`].
    pub cluster_version: ClusterVersion,
    /// The machine conditions that have been reported as events. Storing them prevents duplicate events after a leader change.
    #[serde(default, skip_serializing_if = "NodeConditions::is_empty")]
    pub node_conditions: NodeConditions,
    /// The firing alerts last sent to each receiver.
    #[serde(default, skip_serializing_if = "Notified::is_empty")]
    pub notified: Notified,
    /// The silences, some of which may be over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silences: Vec<icefield_api::Silence>,
    /// The nodes that show signs of failing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub risks: BTreeMap<Name, icefield_api::Risk>,
    /// The traffic that the mesh has measured.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub traffic: Arc<TrafficTable>,
    /// The manual replica count overrides.
    #[serde(default, skip_serializing_if = "Scales::is_empty")]
    pub scales: Scales,
    /// The rebalance in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<Rebalance>,
    /// The capacity reserved for expected replicas.
    #[serde(default, skip_serializing_if = "Reservations::is_empty")]
    pub reservations: Reservations,
    /// The specs that were applied, newest last.
    pub history: VecDeque<HistoryEntry>,
    /// The newest past specs, without the current one.
    #[serde(default, skip_serializing_if = "RetainedSpecs::is_empty")]
    pub retained_specs: RetainedSpecs,
    /// The team that owns each namespace: itself, unless it is an environment. See [`Claims`].
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub owners: OrdMap<Name, Name>,
    /// The releases of the teams' stacks.
    #[serde(default, skip_serializing_if = "RetainedReleases::is_empty")]
    pub releases: RetainedReleases,
    /// The git repositories.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub repositories: BTreeMap<RepositoryName, Arc<Repository>>,
    /// The GitOps sources of stacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gitops_sources: Vec<GitopsStatus>,
    /// The last events, newest last.
    pub events: Arc<VecDeque<EventRecord>>,
    /// The events of successful scheduled runs of jobs.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub routine: VecDeque<EventRecord>,
    /// The sequence number of the newest event.
    pub last_event: u64,
    /// The CAs, machines and tokens that the cluster trusts.
    #[serde(default, skip_serializing_if = "no_trust")]
    pub trust: Arc<Trust>,
    /// The sealed secrets.
    #[serde(default, skip_serializing_if = "no_secrets")]
    pub secrets: Arc<Secrets>,
    /// The audit log.
    #[serde(default, skip_serializing_if = "Audit::is_empty")]
    pub audit: Audit,
    /// The idempotency cache.
    #[serde(default, skip_serializing_if = "Requests::is_empty")]
    pub requests: Requests,
}

/// The extent of the changes that a command has made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The command was a no-op.
    Nothing,
    /// Something has changed that placement does not depend on.
    Noted,
    /// Something has changed that placement depends on.
    Basis,
}

impl State {
    /// Returns true if `replica` is declared, or is the open attempt of a job. A daemon may have any index, because its
    /// replicas follow from the nodes.
    pub fn declares_replica(&self, replica: &ReplicaId) -> bool {
        let declared = self.spec.as_ref().and_then(|spec| spec.services.get(&replica.service));
        let is_declared = declared.is_some_and(|service| match self.services.get(&replica.service) {
            Some(record) if !service.daemon => record.has(replica.index, service.replicas),
            _ => service.daemon || replica.index.is_among_first(service.replicas),
        });
        is_declared || self.declares_attempt(replica)
    }

    /// Returns true if the spec declares `node`.
    pub fn declares(&self, node: &str) -> bool {
        self.spec.as_ref().is_some_and(|spec| spec.fleet_node(node).is_some())
    }
}

fn no_secrets(secrets: &Arc<Secrets>) -> bool {
    secrets.is_empty()
}

fn no_trust(trust: &Arc<Trust>) -> bool {
    **trust == Trust::default()
}
