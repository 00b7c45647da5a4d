use std::io;

use icefield_agent_core::{CheckKind, CheckResult};
use icefield_api::{BackupReport, BackupTaskState, NodeSecrets, UnitFailures, VolumeCopy};
use icefield_plan::ReplicaId;
use icefield_spec::Health;

use super::preparations::PreparedUnit;
use super::server_link::ServerLink;
use super::{AgentLoop, RenderedFiles};
use crate::closures::FetchedClosure;
use crate::disk_guard::DiskVerdict;
use crate::driver_checks::DriverResults;
use crate::host::FirewallState;
use crate::log_sinks::SinkReport;
use crate::mesh::MeshState;
use crate::network::NetworkStatus;
use crate::replica::TaggedRunEvent;
use crate::servers::{AckedHeartbeat, Offered};
use crate::volumes::Scan;
use crate::volumes::standby::KeeperReport;

/// An event that one of the agent's tasks reports to its loop.
pub(super) enum AgentEvent {
    /// A replica has started, exited or failed to start.
    Run(TaggedRunEvent),
    /// A health check has completed.
    HealthChecked(HealthCheckEvent),
    /// The templates of a replica's files were rendered.
    FilesRendered(RenderedFiles),
    /// A heartbeat response contains changes.
    HeartbeatAcked(AckedHeartbeat),
    /// A server has sent a different generation.
    GenerationOffered(Offered),
    /// A server has sent secrets.
    SecretsReceived(NodeSecrets),
    /// An API request has changed volumes, or the set of replicas that are stopped for a volume transfer.
    VolumesChanged,
    /// The volumes on the disk were prepared and listed.
    VolumesScanned(io::Result<Scan>),
    /// The copy of a volume from another node has progressed.
    VolumeCopied(VolumeCopy),
    /// A standby on this node has a new copy, has failed, or has become volumes.
    StandbyChanged(KeeperReport),
    /// A backup task has progressed or finished.
    BackupProgressed(BackupReport),
    ArchiverChanged(icefield_api::WalReport),
    /// A closure fetch has succeeded or failed.
    ClosureFetched(FetchedClosure),
    /// A driver's preparation of a unit has succeeded or failed.
    UnitPrepared(PreparedUnit),
    /// The sandbox drivers were tried.
    DriversChecked(DriverResults),
    /// The volumes that exceed their sizes have changed.
    DisksMeasured(DiskVerdict),
    /// The firewall rules were updated, or the update failed.
    FirewallChanged(FirewallState),
    /// The error from registering the agent in `resolv.conf`; `None` once that succeeds again.
    ResolvConfChanged(Option<String>),
    /// The datapath of the cluster network was updated, or the update failed.
    NetworkChanged(NetworkStatus),
    /// The node is now behind NAT (true), or reachable again.
    NatChanged(bool),
    /// The mesh state has changed.
    MeshChanged(MeshState),
    /// The on-demand services with recent requests have changed.
    DemandChanged(Vec<icefield_spec::ServiceName>),
    /// A log sink worker has reported its delivery status.
    LogSinkReported(SinkReport),
}

/// A health check result, tagged with its run ID.
pub(super) struct HealthCheckEvent {
    pub(super) id: ReplicaId,
    pub(super) run: u64,
    pub(super) kind: CheckKind,
    pub(super) result: CheckResult,
    pub(super) health: Health,
    /// True if the check has failed in a container that has ports, but listens on none at all.
    pub(super) has_no_listener: bool,
    /// The units that do not work, if this is the readiness check of a NixOS container.
    pub(super) unit_failures: Option<Box<UnitFailures>>,
}

impl AgentLoop {
    pub(super) fn on_event(&mut self, event: AgentEvent, link: &ServerLink) {
        match event {
            AgentEvent::Run(event) => {
                self.on_run_event(event);
                self.update_mesh();
                self.update_network();
            }
            AgentEvent::DriversChecked(results) => self.driver_results = results,
            AgentEvent::DisksMeasured(verdict) => self.on_disks_measured(verdict),
            AgentEvent::FirewallChanged(state) => self.on_firewall_changed(state),
            AgentEvent::ResolvConfChanged(problem) => self.resolv_conf_problem = problem,
            AgentEvent::NetworkChanged(status) => self.on_network_changed(status),
            AgentEvent::NatChanged(behind_nat) => self.network.link.behind_nat = behind_nat,
            AgentEvent::MeshChanged(state) => self.on_mesh_changed(state),
            AgentEvent::DemandChanged(services) => self.demand = services,
            AgentEvent::HealthChecked(check) => self.on_check_result(check),
            AgentEvent::FilesRendered(files) => self.on_files_rendered(files),
            AgentEvent::HeartbeatAcked(heartbeat) => self.on_heartbeat_acked(heartbeat, link),
            AgentEvent::GenerationOffered(Err(reason)) => self.generation.record_unreadable(&reason),
            AgentEvent::GenerationOffered(Ok(offered)) => {
                let (generation, spans) = *offered;
                self.collector.state().set_spans(spans);
                self.on_generation_offered(generation, link);
            }
            AgentEvent::SecretsReceived(secrets) => {
                self.requirements.secrets.add(secrets);
                self.request_missing();
                self.update_log_sinks();
                self.schedule_file_check();
            }
            // The loop looks at the holds after each event.
            AgentEvent::VolumesChanged => self.volume_scans.request(),
            AgentEvent::VolumesScanned(scan) => self.on_volumes_scanned(scan),
            AgentEvent::VolumeCopied(copy) => {
                self.copies.record(copy);
                self.volume_scans.request();
            }
            AgentEvent::StandbyChanged(report) => {
                self.standby_keepers.record(report);
                self.volume_scans.request();
            }
            AgentEvent::BackupProgressed(report) => {
                if matches!(report.state, BackupTaskState::Done { .. }) {
                    self.volume_scans.request();
                }
                self.backups.record(report);
            }
            AgentEvent::ArchiverChanged(report) => self.backups.record_archiver(report),
            AgentEvent::ClosureFetched(closure) => {
                self.collector.state().record_fetch(closure.result.is_err());
                self.requirements.closures.record(closure);
                self.request_missing();
                // The node config may have changed while it was fetched.
                self.release_closures();
            }
            AgentEvent::UnitPrepared(unit) => {
                self.requirements.preparations.record(unit);
                self.release_closures();
                self.request_missing();
            }
            AgentEvent::LogSinkReported(report) => self.log_sinks.on_report(report),
        }
    }
}
