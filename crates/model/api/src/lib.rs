//! The cluster's HTTP API for agents, commands and servers: the types on the wire, the table of [`operations`], and the
//! OpenAPI document. It knows nothing of connections; the client is in `icefield-client`.
//!
//! All bodies are JSON. Responses carry the version of their format in `schema`. Within one version, fields are only added.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod auth;
mod delivery;
mod fleet;
mod observability;
mod openapi;
pub mod operations;
mod protocol;
mod scheduling;
mod storage;
mod workloads;

pub use auth::access::Access;
pub use auth::audit::{AuditChainError, AuditEntry, AuditLog, AuditRecord};
pub use auth::enroll::{EnrollRequest, EnrollResponse, RenewRequest, RenewResponse};
pub use auth::join_token::{JoinRole, JoinTokenRequest, JoinTokenStatus, JoinTokens, PoolLimit};
pub use auth::local::{authorize_local, is_local_url};
pub use auth::login::{DeviceAuthorization, LoginGrant, LoginOptions, LoginRequest, LoginResponse, SessionToken};
pub use auth::mesh::{DeniedCalls, ServiceCertificate, ServiceCertificateRequest};
pub use auth::registry_login::{RegistryLogin, RegistryLoginRequest};
pub use auth::role::{InvalidRole, Role};
pub use auth::secret::{
    BuildSecrets, BuildSecretsRequest, Done, NodeSecrets, SecretImport, SecretImportResponse, SecretList,
    SecretRequest, SecretResponse, SecretStatus, SecretValue, ServerKeyRequest,
};
pub use auth::site_certificate::{CertificateState, CertificateStatus};
pub use auth::sso::{
    CiProvider, GrantedRole, InvalidSsoConfig, RoleBinding, SSO_USER_PREFIX, SsoConfig, TrustedIssuer, UserProvider,
    is_secure_url,
};
pub use auth::trust::{CaCertificateStatus, CaStatus, RotateRequest, RotationPhase, TrustResponse, TrustRevisions};
pub use auth::user_token::{
    AdminTokenRequest, SshKeys, TokenVerifier, UserTokenRequest, UserTokenRotation, UserTokenStatus, UserTokens,
};
pub use auth::validity::Validity;
pub use delivery::closure_manifest::{ClosureManifest, ClosureProgress, ManifestPath};
pub use delivery::closure_peers::{ClosurePeer, ClosurePeers};
pub use delivery::gitops::{
    GitopsSource, GitopsSourceRequest, GitopsSources, GitopsStatus, SyncOutcome, SyncReport, SyncResponse, SyncStep,
};
pub use delivery::package::{FilePart, PackageProgress};
pub use delivery::repository::{
    BuildSessionRequest, GitCertificate, GitCertificateRequest, GitCredential, GitLease, GitUser, HostKeySeed,
    PendingBranchUpdate, PushLog, Repositories, Repository, RepositoryChange, RepositoryStep, StoredPack,
};
pub use fleet::agent_url::{AgentUrl, InvalidAgentUrl};
pub use fleet::base::{
    BaseHistory, BaseRolloutResponse, BaseStatus, NodeHistory, SystemEntry, SystemFailure, SystemReport, SystemState,
};
pub use fleet::clock::{ClockBound, ClockReport, ClockState, ServerTime};
pub use fleet::drain::{DisruptionWait, DrainOutcome, DrainReport, DrainedReplica, PinReason, ReplicaMove};
pub use fleet::driver::{Driver, InvalidDriver};
pub use fleet::floating_ip::{FloatingIpReport, FloatingIpStatus};
pub use fleet::heartbeat::{Alive, Capacity, Endpoints, Exit, Heartbeat, HeartbeatReply, ReplicaReport, UnitFailures};
pub use fleet::heartbeat_lines::HeartbeatLines;
pub use fleet::network::{DialBack, NetworkCursor, NetworkUpdate, NetworkWatch};
pub use fleet::node::{NodeAction, NodeAddresses, NodeState};
pub use fleet::node_condition::{FullDisk, NodeCondition, NodeConditionKind, describe_clock_drift};
pub use fleet::node_info::{DriverCheck, NodeInfo};
pub use fleet::node_problem::{NodeProblem, NodeProblemKind};
pub use fleet::past_generation::PastGeneration;
pub use fleet::reachability::{Reach, Unreachable, WatchedNode};
pub use fleet::relay::{LivenessReport, NodeMessage, NodeResponse, RelayBatch, RelayResponse, RetainedReport};
pub use fleet::risk::{FailureSignal, Hardware, Risk, RiskLevel};
pub use fleet::server::{JoinRequest, JoinResponse, KnownServer, ServerEntry, ServerHealth, ServerMove, Servers};
pub use icefield_plan::{InvalidVolumeOwner, VolumeOwner};
pub use observability::archived_log::{ArchivedLog, ArchivedLogs};
pub use observability::condition::{Alert, Condition, ConditionKind, Silence, SilenceRequest};
pub use observability::counters::{
    LastExit, NetworkCounters, NodeCounters, ProcessCounters, ReplicaCounters, ScrapeTargets, TargetGroup,
    VolumeCounters,
};
pub use observability::dashboard::{
    CallerStatus, EvaluateRequest, EvaluateResponse, LiveNode, LiveService, LiveUpdate, NodeReplicas, ServiceDetail,
};
pub use observability::event::{Event, EventKind, Events, NoteRequest, NoteResponse};
pub use observability::log_entry::{LogEntry, TIMESTAMPED_LOG};
pub use observability::log_sink::LogSinkFailure;
pub use observability::sample::{NodeSample, RoundTrips, SampleResponse, ServiceSample};
pub use observability::series::{BlockPage, HistoryBlocks, SeriesSource, TimeSeries};
pub use observability::slo::{ObjectiveStatus, ServiceSlos, Severity, SloReport};
pub use observability::status::{
    HoldStatus, NodeStatus, ReplicaState, ReplicaStatus, RolloutState, RolloutStatus, ServerStatus, ServiceStatus,
    Status,
};
pub use observability::usage::{NodeUsage, ReplicaUsage, Usage};
pub use openapi::openapi;
pub use operations::OPERATIONS;
pub use protocol::checked_text::{BranchName, CommitId, GitUrl, InvalidText, SshKey, TagName, TagPattern};
pub use protocol::cluster_version::{ClusterVersion, suggests_newer_release};
pub use protocol::error::{ErrorBody, ErrorCode};
pub use protocol::idempotency::{IdempotencyKey, InvalidIdempotencyKey};
pub use protocol::line::Line;
pub use protocol::log_index::LogIndex;
pub use protocol::operation::{BodySchema, Operation, Text, TypedOperation};
pub use protocol::path::{PathValue, percent_encode};
pub use protocol::request_kind::{BodySize, RequestKind};
pub use protocol::stale::Stale;
pub use protocol::state_version::StateVersion;
pub use protocol::trace_parent::{InvalidTraceParent, TraceParent};
pub use scheduling::autoscaling::{
    ExpectedLoad, Forecast, ForecastStatus, PastLoad, Replay, RuleOutcome, ScaleReason, ScalingBlocker, ScalingPolicy,
    ScalingRule,
};
pub use scheduling::explain::{ExplainedReplica, ServiceExplanation};
pub use scheduling::rebalance::{
    MeasuredInputs, ProblemBasis, RebalanceLayout, RebalanceProblem, RebalanceProblemRequest, RebalanceProposal,
    RebalanceRequest, RebalanceResponse, RebalanceStart, RebalanceStatus, RebalanceStop, Reservation, SolverOutcome,
};
pub use scheduling::sizes::{ResizeReason, Sizing};
pub use storage::backup::{
    BackupKind, BackupOutcome, BackupRepository, BackupRequest, BackupSelection, BackupStatus, BackupTaskStatus,
    Backups, RestorePhase, RestorePreview, RestoreRequest, RestoreStatus, RestoredVolume,
};
pub use storage::backup_report::{
    BackupCause, BackupFailure, BackupReport, BackupSnapshot, BackupTaskState, CaptureMethod, WalRange, WalReport,
    WalSegment,
};
pub use storage::recovery::{
    ClusterBackupKind, ClusterBackupRuns, ClusterBackupStatus, ClusterSnapshot, ExportedRecoveryKey,
    RepositoryCredentials, SERVER_REPOSITORIES_PATH, TaskCredentials,
};
pub use storage::standby::{StandbyCopy, StandbyReport, StandbyStatus};
pub use storage::volume::{
    OrphanReason, VolumeChoice, VolumeDetach, VolumeMovePreview, VolumeMoveRequest, VolumeMoveStatus, VolumeRelease,
    VolumeRemoval, VolumeSize, VolumeState, VolumeStatus, Volumes,
};
pub use storage::volume_copy::{CopyFailure, CopyProgress, CopyState, VolumeCopy};
pub use storage::volume_inventory::{StatefulReplica, StoredVolume, VolumeFault, VolumeInventory, VolumeMetadata};
pub use workloads::apply::{ApplyRequest, ApplyResponse, History, HistoryEntry, PlanBasis};
pub use workloads::endpoints::{
    EndpointChanges, EndpointCursor, EndpointDelta, EndpointUpdate, EndpointWatch, NameChanges, ServiceEndpoints,
};
pub use workloads::job::{
    AttemptOutcome, JobAttempt, JobHistory, JobRun, JobRunRequest, JobRunResponse, JobStatus, Jobs, RunCause,
    RunOutcome,
};
pub use workloads::report::{
    ChangeAction, ChangedObject, FieldChange, PlanReport, PlannedChange, UnplacedReason, UnplacedReplica,
};
pub use workloads::rollout::{
    QueuedRestart, RolloutAction, RolloutEntry, RolloutHistory, RolloutPhase, RolloutResponse,
};
pub use workloads::route::{RouteList, RouteStatus};
pub use workloads::scale::{PlannedScale, Scale, ScaleRequest, ScaleResponse};
pub use workloads::session::{SessionEnd, SessionRequest, TerminalInput, TerminalOpening, TerminalRequest, WindowSize};
pub use workloads::stack::{Release, Releases, Stack, StackRollback, StackStatus, Stacks};

/// The version of the responses' format.
pub const SCHEMA: u32 = 1;
