use icefield_api::{NodeSecrets, VolumeCopy};
use icefield_client::TracedGeneration;
use icefield_plan::ReplicaId;
use icefield_spec::Health;

use super::RenderedFiles;
use super::preparations::PreparedUnit;
use crate::closures::FetchedClosure;
use crate::core::CheckResult;
use crate::log_sinks::SinkReport;
use crate::mesh::MeshState;
use crate::replica::NumberedRunEvent;
use crate::servers::AnsweredHeartbeat;

/// An event that one of the agent's tasks reports to its loop.
pub(crate) enum AgentEvent {
    /// A replica has started or ended, or could not be started.
    Run(NumberedRunEvent),
    /// A health check has a result.
    HealthChecked(CheckedRun),
    /// The templates of a replica's files were rendered.
    FilesRendered(RenderedFiles),
    /// A server has answered a heartbeat with news.
    HeartbeatAnswered(AnsweredHeartbeat),
    /// A server has sent another generation than the agent's.
    GenerationOffered(Box<TracedGeneration>),
    /// A server has sent secrets.
    SecretsReceived(NodeSecrets),
    /// A replica must not run for now, or may run again.
    HoldsChanged,
    /// Volumes that are copied from another node have progressed.
    VolumesCopied(VolumeCopy),
    /// A closure was fetched, or could not be.
    ClosureFetched(FetchedClosure),
    /// A driver has prepared a unit, or could not.
    UnitPrepared(PreparedUnit),
    /// The mesh has progressed.
    MeshChanged(MeshState),
    /// Output was sent to a log sink, or could not be.
    LogSinkReported(SinkReport),
}

/// The result of a health check of the run with the number `run`.
pub(crate) struct CheckedRun {
    pub(super) id: ReplicaId,
    pub(super) run: u64,
    pub(super) result: CheckResult,
    pub(super) health: Health,
}
