//! The cluster's HTTP API for agents, commands and servers: the types on the wire, the table of [`operations`], and the
//! OpenAPI document. It knows nothing of connections; the client is in `icefield-client`.
//!
//! All bodies are JSON. Answers carry the version of their format in `schema`. Within one version, fields are only added.

mod access;
mod agent_url;
mod apply;
mod audit;
mod autoscaling;
mod base;
mod bounded;
mod checked_text;
mod clock;
mod closure_manifest;
mod closure_peers;
mod cluster_version;
mod condition;
mod counters;
mod dashboard;
mod declaration;
mod drain;
mod driver;
mod ended_log;
mod endpoints;
mod enrol;
mod error;
mod event;
mod explain;
mod follow;
mod heartbeat;
mod heartbeat_lines;
mod idempotency;
mod job;
mod join_token;
mod kpi;
mod line;
mod local;
mod log_entry;
mod log_index;
mod log_sink;
mod login;
mod mesh;
mod node;
mod openapi;
mod operation;
pub mod operations;
mod package;
mod past_generation;
mod path;
mod reach;
mod rebalance;
mod registry_login;
mod relay;
mod report;
mod repository;
mod request_kind;
mod risk;
mod role;
mod rollout;
mod sample;
mod scale;
mod secret;
mod series;
mod server;
mod session;
mod sizes;
mod sso;
mod stale;
mod state_version;
mod status;
mod trace_parent;
mod trouble;
mod trust;
mod usage;
mod user_token;
mod validity;
mod volume;
mod volume_copy;
mod volume_inventory;

pub use access::Access;
pub use agent_url::{AgentUrl, InvalidAgentUrl};
pub use apply::{ApplyRequest, ApplyResponse, History, HistoryEntry, PlanBasis};
pub use audit::{AuditBreak, AuditEntry, AuditFacts, AuditLog};
pub use autoscaling::{
    ExpectedLoad, Forecast, ForecastUse, Hindrance, PastLoad, Replay, RuleOutcome, ScaleReason, ScalingRule,
};
pub use base::{BaseHistory, BaseRolloutAnswer, BaseStatus, NodeHistory, SystemEntry, SystemReport, SystemState};
pub use checked_text::{BranchName, CommitId, GitUrl, InvalidText, SshKey};
pub use clock::{ClockBound, ClockReport, ClockState, ServerTime};
pub use closure_manifest::{ClosureManifest, ClosureProgress, ManifestPath};
pub use closure_peers::{ClosurePeer, ClosurePeers};
pub use cluster_version::ClusterVersion;
pub use condition::{Alert, Condition, ConditionKind};
pub use counters::{
    LastExit, NetworkCounters, NodeCounters, ProcessCounters, ReplicaCounters, ScrapeTargets, TargetGroup,
    VolumeCounters,
};
pub use dashboard::{
    CallerStatus, EvaluateAnswer, EvaluateRequest, LiveNode, LiveService, LiveUpdate, NodeReplicas, ServiceDetail,
};
pub use declaration::{Declaration, Release, Releases};
pub use drain::{Bond, DrainFate, DrainReport, DrainWait, DrainedReplica, ReplicaMove};
pub use driver::{Driver, InvalidDriver};
pub use ended_log::{EndedLog, EndedLogs};
pub use endpoints::{
    EndpointChanges, EndpointDifference, EndpointMark, EndpointNews, EndpointWatch, NameChanges, ServiceEndpoints,
};
pub use enrol::{EnrolAnswer, EnrolRequest, RenewAnswer, RenewRequest};
pub use error::{ErrorBody, ErrorCode};
pub use event::{Event, EventKind, Events, NoteAnswer, NoteRequest};
pub use explain::{ExplainedReplica, ServiceExplanation};
pub use follow::{Follow, FollowOutcome, FollowReport, FollowRequest, FollowStatus, Follows, RoundAnswer, RoundStep};
pub use heartbeat::{Alive, Capacity, Endpoints, Exit, Heartbeat, HeartbeatReply, ReplicaReport};
pub use heartbeat_lines::HeartbeatLines;
pub use idempotency::IdempotencyKey;
pub use job::{
    AttemptOutcome, JobAttempt, JobHistory, JobRun, JobRunAnswer, JobRunRequest, JobStatus, Jobs, RunCause, RunOutcome,
};
pub use join_token::{JoinRole, JoinTokenRequest, JoinTokenStatus, JoinTokens, PoolLimit};
pub use kpi::{Kpis, ObjectiveStatus, ServiceKpis, Severity};
pub use line::Line;
pub use local::{admit_local, is_local_url};
pub use log_entry::{LogEntry, TIMED_LOG};
pub use log_index::LogIndex;
pub use log_sink::LogSinkTrouble;
pub use login::{DeviceAuthorization, LoginGrant, LoginOptions, LoginRequest, LoginResponse, SessionToken};
pub use mesh::{DeniedCalls, ServiceCertificate, ServiceCertificateRequest};
pub use node::{NodeAction, NodeAddresses, NodeState};
pub use openapi::openapi;
pub use operation::{BodySchema, Operation, Text, TypedOperation};
pub use operations::OPERATIONS;
pub use package::{FilePart, PackageProgress};
pub use past_generation::PastGeneration;
pub use path::{PathValue, percent_encode};
pub use reach::{Reach, Unreachable, WatchedNode};
pub use rebalance::{
    MeasuredInputs, ProblemBasis, RebalanceAnswer, RebalanceLayout, RebalanceProblem, RebalanceProblemRequest,
    RebalanceProposal, RebalanceRequest, RebalanceStart, RebalanceStatus, RebalanceStop, Reservation, SolverOutcome,
};
pub use registry_login::{RegistryLogin, RegistryLoginRequest};
pub use relay::{NodeAnswer, NodeMessage, RelayAnswer, RelayBatch, Vouching};
pub use report::{FieldChange, PlanReport, PlannedChange, UnplacedReason, UnplacedReplica};
pub use repository::{
    BranchTrial, GitCredential, GitUser, HostKeySeed, Repositories, Repository, RepositoryChange, RepositoryStep,
    StoredPack, Turn,
};
pub use request_kind::{BodySize, RequestKind};
pub use risk::{FailureSign, Hardware, Risk, RiskLevel};
pub use role::Role;
pub use rollout::{RolloutAction, RolloutAnswer, RolloutEntry, RolloutHistory, RolloutPhase};
pub use sample::{NodeSample, RoundTrips, SampleOrder, ServiceSample};
pub use scale::{PlannedScale, Scale, ScaleAnswer, ScaleRequest};
pub use secret::{
    BackupKeyAnswer, BackupKeyRequest, Done, NodeSecrets, SecretAnswer, SecretList, SecretRequest, SecretStatus,
    SecretValue, ServerKeyRequest,
};
pub use series::{BlockPage, HistoryBlocks, SeriesSource, TimeSeries};
pub use server::{JoinAnswer, JoinRequest, KnownServer, ServerEntry, ServerMove, ServerPresence, Servers};
pub use session::{SessionEnd, SessionRequest, TerminalRequest, WindowSize};
pub use sizes::{SizeReason, Sizing};
pub use sso::{
    CiProvider, Rights, RoleBinding, SSO_USER_PREFIX, SsoConfig, TrustedIssuer, UserProvider, is_secure_url,
};
pub use stale::Stale;
pub use state_version::StateVersion;
pub use status::{
    HoldStatus, NodeStatus, ReplicaState, ReplicaStatus, RolloutState, RolloutStatus, ServerStatus, ServiceStatus,
    Status,
};
pub use trace_parent::{InvalidTraceParent, TraceParent};
pub use trouble::{FullDisk, Trouble, TroubleKind, runaway_words};
pub use trust::{AuthorityStatus, CaStatus, RotateRequest, RotationPhase, TrustAnswer, TrustRevisions};
pub use usage::{NodeUsage, ReplicaUsage, Usage};
pub use user_token::{
    AdminTokenRequest, SshKeys, TokenProof, UserTokenRequest, UserTokenRotation, UserTokenStatus, UserTokens,
};
pub use validity::Validity;
pub use volume::{
    InvalidVolumeOwner, OrphanReason, VolumeChoice, VolumeDetach, VolumeMovePreview, VolumeMoveRequest, VolumeMoving,
    VolumeOwner, VolumeRelease, VolumeRemoval, VolumeSize, VolumeState, VolumeStatus, Volumes,
};
pub use volume_copy::{CopyFailure, CopyProgress, CopyState, VolumeCopy};
pub use volume_inventory::{StatefulReplica, StoredVolume, VolumeFault, VolumeInventory, VolumeMetadata};

/// The version of the answers' format.
pub const SCHEMA: u32 = 1;
