use std::sync::{Arc, LazyLock};

use axum::extract::{Request, State};
use axum::http::{Method, Uri};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use icefield_api::operations::*;
use icefield_api::{ErrorCode, openapi};
use icefield_raft::Rpc;

use super::app::App;
use super::auth::guard::handle_request;
use super::handler::{Route, route};
use super::handlers::{
    autoscale, backup_repositories, bases, closure_cache, closures, cluster, endpoints, enroll, git, heartbeats, jobs,
    live, login, mesh, metrics, network, nodes, packages, reachability, rebalance, recovery, rollouts, routes, scale,
    secrets, series, servers, services, sessions, silences, specs, stack_rollback, stacks, terminals, trust, usage,
    volume_backups, volume_moves, volumes,
};
use super::peer::rpc;
use crate::error::ApiError;

/// The OpenAPI document. It is created only once, because it never changes.
static OPENAPI: LazyLock<serde_json::Value> = LazyLock::new(openapi);

static ROUTES: LazyLock<[Route; OPERATIONS.len()]> = LazyLock::new(routes);

/// Returns all operations with their handlers.
#[expect(clippy::too_many_lines, reason = "it is a table, with a line for each operation")]
fn routes() -> [Route; OPERATIONS.len()] {
    [
        route(GetStatus, cluster::status),
        route(GetSpec, specs::spec),
        route(Plan, specs::plan),
        route(Apply, specs::apply),
        route(ProposeRebalance, rebalance::proposal),
        route(GetRebalanceProblem, rebalance::problem),
        route(ProposeLayout, rebalance::layout),
        route(StartRebalance, rebalance::start),
        route(StopRebalance, rebalance::stop),
        route(GetHistory, specs::history),
        route(GetPastSpec, specs::past_spec),
        route(GetReleases, stacks::releases),
        route(ListStacks, stacks::list),
        route(RollBackStack, stack_rollback::roll_back),
        route(ListEvents, cluster::events),
        route(AddNote, cluster::note),
        route(ListJobs, jobs::list),
        route(GetJob, jobs::one),
        route(RunJob, jobs::run),
        route(CancelJob, jobs::cancel),
        route(ExplainService, services::explain),
        route(ListRollouts, rollouts::history),
        route(ControlRollout, rollouts::control),
        route(ScaleService, scale::scale),
        route(GetEndpoints, endpoints::of_service),
        route(GetAllEndpoints, endpoints::all),
        route(GetLogs, services::logs),
        route(ListArchivedLogs, services::archived_logs),
        route(OpenSession, sessions::open),
        route(OpenTerminal, terminals::open),
        route(SendTerminalInput, terminals::send),
        route(GetUsage, usage::usage),
        route(ListServers, servers::list),
        route(AddServer, servers::join),
        route(MoveServer, servers::relocate),
        route(RemoveServer, servers::remove),
        route(GetBackup, servers::backup),
        route(GetClusterBackups, recovery::status),
        route(RequestClusterBackup, recovery::request),
        route(PromoteCluster, recovery::promote),
        route(ControlNode, nodes::node),
        route(GetDrainReport, nodes::drain),
        route(GetNodeHistory, nodes::history),
        route(GetNodeGeneration, nodes::generation),
        route(ListBaseRollouts, bases::history),
        route(ControlBaseRollout, bases::control),
        route(GetNodeConfig, nodes::plan),
        route(SendHeartbeat, heartbeats::report),
        route(ListVolumes, volumes::list),
        route(ReleaseVolumes, volumes::release),
        route(UseVolumes, volumes::choose),
        route(DetachVolume, volumes::detach),
        route(SetSilence, silences::set),
        route(ResumeVolumes, volumes::resume),
        route(RemoveVolumes, volumes::remove),
        route(PreviewVolumeMove, volume_moves::preview),
        route(MoveVolumes, volume_moves::begin),
        route(CancelVolumeMove, volume_moves::cancel),
        route(ListBackups, volume_backups::list),
        route(ShowBackups, volume_backups::show),
        route(RequestBackup, volume_backups::request),
        route(CancelBackup, volume_backups::cancel),
        route(PreviewRestore, volume_backups::preview),
        route(RestoreBackup, volume_backups::restore),
        route(GetTrust, trust::trust),
        route(Enroll, enroll::enroll),
        route(RenewCertificate, enroll::renew),
        route(GetCa, trust::ca),
        route(RotateCa, trust::rotate),
        route(ListJoinTokens, trust::join_tokens),
        route(CreateJoinToken, trust::create_join_token),
        route(RevokeJoinToken, trust::revoke_join_token),
        route(ListTokens, trust::tokens),
        route(CreateToken, trust::create_token),
        route(RotateToken, trust::rotate_token),
        route(SetSshKeys, trust::set_ssh_keys),
        route(RevokeTokens, trust::revoke_token),
        route(RecoverAdmin, trust::admin_token),
        route(GetAuditLog, trust::audit),
        route(ListRoutes, routes::list),
        route(ListSecrets, secrets::list),
        route(SetSecret, secrets::set),
        route(ImportSecrets, secrets::import),
        route(GetBuildSecrets, secrets::for_build),
        route(RemoveSecret, secrets::remove),
        route(GetRegistryLogin, secrets::registry_login),
        route(GetNodeSecrets, secrets::of_node),
        route(GetNodeAddresses, nodes::addresses),
        route(IssueServiceCertificate, mesh::certificate),
        route(ReportDeniedCalls, mesh::denied),
        route(GetClosurePeers, closures::peers),
        route(RegisterServerKey, secrets::server_key),
        route(ExportRecoveryKey, recovery::export_key),
        route(RotateRecoveryKey, recovery::rotate_key),
        route(GetTaskCredentials, recovery::task_credentials),
        route(ReadBackupFile, backup_repositories::serve),
        route(AddBackupFile, backup_repositories::serve),
        route(DeleteBackupLock, backup_repositories::serve),
        route(RevealBackupCredentials, recovery::reveal_credentials),
        route(SendPackage, packages::receive),
        route(PublishClosure, closure_cache::publish),
        route(GetClosure, closure_cache::manifest),
        route(GetNixCacheFile, closure_cache::substituter_file),
        route(GetNixCacheNar, packages::files),
        route(GetPackageInfo, packages::info),
        route(GetPackage, packages::files),
        route(SendKeepalive, heartbeats::alive),
        route(ListRepositories, git::repositories),
        route(GetRepository, git::repository),
        route(ChangeRepository, git::change),
        route(IdentifyGitUser, git::identify),
        route(GetHostKeySeed, git::host_key),
        route(IssueGitCertificate, git::certificate),
        route(OpenBuildSession, sessions::open_build),
        route(ListGitopsSources, git::sources),
        route(SetGitopsSource, git::set_gitops_source),
        route(StepSync, git::step_sync),
        route(GetMetrics, metrics::of_server),
        route(GetNodeMetrics, metrics::of_node),
        route(GetReplicaMetrics, metrics::of_replica),
        route(ListScrapeTargets, metrics::targets),
        route(SendSample, series::sample),
        route(GetSeries, series::series),
        route(GetSlos, series::slos),
        route(GetForecast, autoscale::forecast),
        route(GetReplay, autoscale::replay),
        route(ListBlocks, series::blocks),
        route(GetBlock, series::block),
        route(GetService, live::service),
        route(ListNodeReplicas, live::node_replicas),
        route(WatchFleet, live::follow),
        route(Evaluate, live::evaluate),
        route(GetCaller, live::caller),
        route(GetLoginOptions, login::options),
        route(LogIn, login::log_in),
        route(AuthorizeDevice, login::authorize_device),
        route(GetSso, login::config),
        route(SetSso, login::configure),
        route(Relay, heartbeats::relay),
        route(WatchEndpoints, endpoints::watch),
        route(WatchNetwork, network::watch),
        route(DetectNat, network::detect_nat),
        route(ReportUnreachable, reachability::report),
        route(StreamHeartbeats, heartbeats::stream),
    ]
}

/// Creates the router for everything that a server serves.
pub(crate) fn router(app: Arc<App>) -> Router {
    let mut router = Router::new();
    for route in &*ROUTES {
        // The checks are calls and not layers of the router, because each layer costs every request a copy of all below it.
        let checked = move |State(app), request: Request| handle_request(app, route, request);
        let checked = match route.operation.method {
            Method::GET => get(checked),
            Method::DELETE => delete(checked),
            _ => post(checked),
        };
        router = router.route(route.operation.path, checked);
    }
    // This server handles these two itself. They need no leader, and are open to everyone.
    router =
        router.route("/v1/openapi.json", get(|| async { Json(&*OPENAPI) })).route("/healthz", get(|| async { "ok" }));
    for rpc in Rpc::ALL {
        let answer = move |state, extensions, headers, body| rpc::handle_rpc(rpc, state, extensions, headers, body);
        router = router.route(rpc.path(), post(answer));
    }
    let pages = app.extras.pages.clone();
    router.with_state(app).merge(pages).fallback(unknown).method_not_allowed_fallback(wrong_method)
}

async fn unknown(uri: Uri) -> ApiError {
    ApiError::not_found(format!("path {} not found; see /v1/openapi.json", uri.path()))
}

async fn wrong_method(method: Method, uri: Uri) -> ApiError {
    let message = format!("{} does not allow {method}; see /v1/openapi.json", uri.path());
    ApiError::new(ErrorCode::MethodNotAllowed, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_has_its_handler() {
        let served: Vec<&str> = routes().iter().map(|route| route.operation.id).collect();
        let declared: Vec<&str> = OPERATIONS.iter().map(|operation| operation.id).collect();
        assert_eq!(served, declared);
    }
}
