//! The client's requests.

use std::time::Duration;

use bytes::Bytes;
use icefield_api::ClosurePeers;
use icefield_api::FilePart;
use icefield_api::NodeAddresses;
use icefield_api::PackageProgress;
use icefield_api::StateVersion;
use icefield_api::operations::GetClosurePeers;
use icefield_api::operations::GetNodeAddresses;
use icefield_api::operations::SendPackage;
use icefield_api::operations::{
    AddNote, AddServer, Apply, CancelVolumeMove, ControlBaseRollout, ControlNode, ControlRollout, ExplainService,
    GetAllEndpoints, GetBackup, GetDrainReport, GetEndpoints, GetHistory, GetJob, GetNodeConfig, GetNodeGeneration,
    GetNodeHistory, GetPastSpec, GetSpec, GetStatus, GetUsage, ListBaseRollouts, ListEvents, ListJobs, ListRollouts,
    ListRoutes, ListServers, ListVolumes, MoveServer, MoveVolumes, Plan, PreviewVolumeMove, ProposeRebalance,
    ReleaseVolumes, RemoveServer, RemoveVolumes, RunJob, ScaleService, SendHeartbeat, SendKeepalive, StartRebalance,
    StopRebalance, UseVolumes,
};
use icefield_api::{
    Alive, ApplyRequest, ApplyResponse, BaseHistory, BaseRolloutResponse, DrainReport, EndpointChanges, EndpointCursor,
    Endpoints, Events, Heartbeat, HeartbeatReply, History, JobHistory, JobRunRequest, JobRunResponse, Jobs,
    JoinRequest, JoinResponse, NodeAction, NodeHistory, NodeStatus, NoteRequest, NoteResponse, PastGeneration,
    PlanReport, RebalanceProposal, RebalanceRequest, RebalanceResponse, RebalanceStart, RebalanceStop, RolloutAction,
    RolloutHistory, RolloutResponse, RouteList, ScaleRequest, ScaleResponse, ServerMove, Servers, ServiceExplanation,
    Status, Usage, VolumeChoice, VolumeMovePreview, VolumeMoveRequest, VolumeOwner, VolumeRelease, VolumeRemoval,
    Volumes,
};
use icefield_plan::{Generation, GenerationNumber};
use icefield_spec::{Name, ServiceName, Spec};

use super::sending::not_found_as_none;
use super::{Client, ClientError};

impl Client {
    /// Returns the HTTP routes that the caller may read.
    pub async fn routes(&self) -> Result<RouteList, ClientError> {
        self.call(ListRoutes, [], &()).await
    }

    /// Returns the cluster's status. With `after`, it first waits until the index is greater or `wait` is over.
    pub async fn status(&self, after: Option<u64>, wait: Duration) -> Result<Status, ClientError> {
        self.send_json(self.prepare(GetStatus, [], &())?.wait(after, wait)).await
    }

    /// Returns the applied spec; `None` before the first apply.
    pub async fn spec(&self) -> Result<Option<Spec>, ClientError> {
        not_found_as_none(self.call(GetSpec, [], &()).await)
    }

    /// Returns what an apply would change.
    pub async fn plan(&self, request: &ApplyRequest) -> Result<PlanReport, ClientError> {
        self.send_json(self.prepare(Plan, [], request)?.with_placement_timeout(&request.spec)).await
    }

    /// Applies a spec.
    pub async fn apply(&self, request: &ApplyRequest) -> Result<ApplyResponse, ClientError> {
        self.send_json(self.prepare(Apply, [], request)?.with_placement_timeout(&request.spec)).await
    }

    /// Requests a rebalance proposal.
    pub async fn rebalance(&self, request: &RebalanceRequest) -> Result<RebalanceProposal, ClientError> {
        self.call(ProposeRebalance, [], request).await
    }

    /// Starts to apply a proposal.
    pub async fn rebalance_start(&self, start: &RebalanceStart) -> Result<RebalanceResponse, ClientError> {
        self.call(StartRebalance, [], start).await
    }

    /// Stops the rebalancing in progress.
    pub async fn rebalance_stop(&self) -> Result<RebalanceResponse, ClientError> {
        self.call(StopRebalance, [], &RebalanceStop {}).await
    }

    /// Returns the jobs and the outcomes of their last runs.
    pub async fn jobs(&self) -> Result<Jobs, ClientError> {
        self.call(ListJobs, [], &()).await
    }

    /// Returns a job and its past runs.
    pub async fn job(&self, job: &ServiceName) -> Result<JobHistory, ClientError> {
        self.call(GetJob, [job], &()).await
    }

    /// Runs a job now.
    pub async fn run_job(&self, job: &ServiceName) -> Result<JobRunResponse, ClientError> {
        self.call(RunJob, [job], &JobRunRequest {}).await
    }

    /// Returns the specs that were applied, newest first.
    pub async fn history(&self) -> Result<History, ClientError> {
        self.call(GetHistory, [], &()).await
    }

    /// Returns the spec that was applied at `version`.
    pub async fn past_spec(&self, version: StateVersion) -> Result<Spec, ClientError> {
        self.call(GetPastSpec, [&version], &()).await
    }

    /// Returns the events after number `after`. If there are none, it waits for one for at most `wait`.
    pub async fn events(&self, after: Option<u64>, wait: Duration) -> Result<Events, ClientError> {
        self.send_json(self.prepare(ListEvents, [], &())?.wait(after, wait)).await
    }

    /// Adds a note to the events.
    pub async fn note(&self, text: &str) -> Result<NoteResponse, ClientError> {
        self.call(AddNote, [], &NoteRequest { text: text.to_owned() }).await
    }

    /// Explains the placement of each replica of `service`.
    pub async fn explain(&self, service: &ServiceName) -> Result<ServiceExplanation, ClientError> {
        self.call(ExplainService, [service], &()).await
    }

    /// Returns the last rollouts of `service`, newest first.
    pub async fn rollouts(&self, service: &ServiceName) -> Result<RolloutHistory, ClientError> {
        self.call(ListRollouts, [service], &()).await
    }

    /// Executes an action on the rollout of `service`.
    pub async fn rollout(&self, service: &ServiceName, action: RolloutAction) -> Result<RolloutResponse, ClientError> {
        self.call(ControlRollout, [service], &action).await
    }

    /// Sets the number of replicas of `service` without changing the file.
    pub async fn scale(&self, service: &ServiceName, request: &ScaleRequest) -> Result<ScaleResponse, ClientError> {
        self.call(ScaleService, [service], request).await
    }

    /// Returns the last rollouts of `base`, newest first.
    pub async fn base_rollouts(&self, base: &Name) -> Result<BaseHistory, ClientError> {
        self.call(ListBaseRollouts, [base], &()).await
    }

    /// Executes an action on the rollout of `base`.
    pub async fn base_rollout(&self, base: &Name, action: RolloutAction) -> Result<BaseRolloutResponse, ClientError> {
        self.call(ControlBaseRollout, [base], &action).await
    }

    /// Returns the volumes on nodes' own disks, including orphaned ones.
    pub async fn volumes(&self) -> Result<Volumes, ClientError> {
        self.call(ListVolumes, [], &()).await
    }

    /// Releases the volumes of a replica or job, which gets empty ones.
    pub async fn release_volumes(&self, owner: &VolumeOwner) -> Result<Volumes, ClientError> {
        self.call(ReleaseVolumes, [], &VolumeRelease { owner: owner.clone() }).await
    }

    /// Selects which node's copy of a replica's or job's volumes is authoritative.
    pub async fn use_volumes(&self, volumes: &VolumeChoice) -> Result<Volumes, ClientError> {
        self.call(UseVolumes, [], volumes).await
    }

    /// Deletes orphaned volumes.
    pub async fn remove_volumes(&self, volumes: &VolumeRemoval) -> Result<Volumes, ClientError> {
        self.call(RemoveVolumes, [], volumes).await
    }

    /// Checks whether the volumes of a replica can move to `node`.
    pub async fn preview_volume_move(
        &self,
        owner: &VolumeOwner,
        node: &Name,
    ) -> Result<VolumeMovePreview, ClientError> {
        self.call(PreviewVolumeMove, [], &VolumeMoveRequest { owner: owner.clone(), node: node.clone() }).await
    }

    /// Begins to move the volumes of a replica to `node`.
    pub async fn move_volumes(&self, owner: &VolumeOwner, node: &Name) -> Result<Volumes, ClientError> {
        self.call(MoveVolumes, [], &VolumeMoveRequest { owner: owner.clone(), node: node.clone() }).await
    }

    /// Cancels the move of a replica's volumes.
    pub async fn cancel_volume_move(&self, owner: &VolumeOwner) -> Result<Volumes, ClientError> {
        self.call(CancelVolumeMove, [], &VolumeRelease { owner: owner.clone() }).await
    }

    /// Returns the systems that `node` was assigned, newest first.
    pub async fn node_history(&self, node: &Name) -> Result<NodeHistory, ClientError> {
        self.call(GetNodeHistory, [node], &()).await
    }

    /// Returns generation `number` of `node`, as its agent has stored it.
    pub async fn node_generation(&self, node: &Name, number: GenerationNumber) -> Result<PastGeneration, ClientError> {
        self.call(GetNodeGeneration, [node, &number], &()).await
    }

    /// Returns the endpoints of the healthy replicas of `service`.
    pub async fn endpoints(&self, service: &ServiceName) -> Result<Endpoints, ClientError> {
        Ok(self.call(GetEndpoints, [service], &()).await?.endpoints)
    }

    /// Returns the changes of all services' endpoints since `known`, once there are any or `wait` is over. Without
    /// `known`, it returns all endpoints at once.
    pub async fn changed_endpoints(
        &self,
        known: Option<EndpointCursor>,
        wait: Duration,
    ) -> Result<EndpointChanges, ClientError> {
        let call = self.prepare(GetAllEndpoints, [], &())?.wait(known.map(|known| known.index), wait);
        self.send_json(call.query_if("epoch", known.map(|known| known.epoch))).await
    }

    /// Returns the resource usage of the replicas of `service`, or of all services.
    pub async fn usage(&self, service: Option<&ServiceName>) -> Result<Usage, ClientError> {
        let service = service.map(ServiceName::file_name);
        self.send_json(self.prepare(GetUsage, [], &())?.query_if("service", service)).await
    }

    /// Returns the servers of the cluster.
    pub async fn members(&self) -> Result<Servers, ClientError> {
        self.call(ListServers, [], &()).await
    }

    /// Asks the cluster to add a server.
    pub async fn join(&self, request: &JoinRequest) -> Result<JoinResponse, ClientError> {
        self.call(AddServer, [], request).await
    }

    /// Changes the URL of a server.
    pub async fn move_server(&self, server: &str, to: &ServerMove) -> Result<Servers, ClientError> {
        self.call(MoveServer, [&server], to).await
    }

    /// Removes a server; with `force` even if that loses the quorum.
    pub async fn remove_server(&self, server: &str, force: bool) -> Result<Servers, ClientError> {
        self.send_json(self.prepare(RemoveServer, [&server], &())?.query("force", force)).await
    }

    /// Returns the whole state, for a restore.
    pub async fn backup(&self) -> Result<Vec<u8>, ClientError> {
        let call = self.prepare(GetBackup, [], &())?.timeout(Some(Self::LONG_TIMEOUT));
        let result = self.try_each_server(&call.request, Self::read_full_body).await;
        result.map(|(content, _)| content.to_vec()).map_err(|attempt| attempt.error)
    }

    /// Cordons, drains, uncordons or removes a node.
    pub async fn node(&self, node: &Name, action: NodeAction) -> Result<NodeStatus, ClientError> {
        self.call(ControlNode, [node], &action).await
    }

    /// Returns a preview of draining `node`, or what is left to do if it is draining.
    pub async fn drain_report(&self, node: &Name) -> Result<DrainReport, ClientError> {
        self.call(GetDrainReport, [node], &()).await
    }

    /// Returns the generation of `node` once its number is greater than `after`, or the current one when `wait` is
    /// over; `None` if it has none.
    pub async fn node_config(
        &self,
        node: &Name,
        after: Option<GenerationNumber>,
        wait: Duration,
    ) -> Result<Option<Generation>, ClientError> {
        not_found_as_none(self.send_json(self.prepare(GetNodeConfig, [node], &())?.wait(after, wait)).await)
    }

    /// Reports an agent's state. It is sent at most once to each server, because the next heartbeat replaces it.
    pub async fn heartbeat(&self, node: &Name, heartbeat: &Heartbeat) -> Result<HeartbeatReply, ClientError> {
        self.call(SendHeartbeat, [node], heartbeat).await
    }

    /// Sends a keepalive. This has no timeout, because the agent's lease determines how long it can wait.
    pub async fn alive(&self, node: &Name, alive: &Alive) -> Result<HeartbeatReply, ClientError> {
        self.send_json(self.prepare(SendKeepalive, [node], alive)?.timeout(None)).await
    }

    /// Returns the nodes from which `node` may fetch the closure whose store path begins with `hash`. Only the node's agent may ask.
    pub async fn closure_peers(&self, node: &Name, hash: &str) -> Result<ClosurePeers, ClientError> {
        self.send_json(self.prepare(GetClosurePeers, [node], &())?.query("hash", hash)).await
    }

    /// Returns the addresses of all nodes, for the firewall of `node`.
    pub async fn node_addresses(&self, node: &Name) -> Result<NodeAddresses, ClientError> {
        self.call(GetNodeAddresses, [node], &()).await
    }

    /// Uploads the chunk of package `name` at offset `at` of `size`, with at most [`FilePart::MAX_BYTES`] bytes. The response has the next
    /// offset; an empty chunk only queries it.
    pub async fn send_package(
        &self,
        name: &str,
        size: u64,
        at: u64,
        part: Bytes,
    ) -> Result<PackageProgress, ClientError> {
        let call = self.prepare(SendPackage, [&name], &FilePart)?.query("at", at).query("size", size);
        self.send_json(call.with_part(part)).await
    }
}
