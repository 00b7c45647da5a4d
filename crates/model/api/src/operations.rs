//! The table of the API's operations. Everything that servers, clients and the OpenAPI document know of an operation
//! comes from its entry here.
//!
//! An entry has a summary, the types of the request and the response, the method, the operation's ID, its path, the clients that may use
//! it, and the kind of its requests, which decides how many a server accepts at once. After that come the details that few operations have,
//! such as query parameters.
//!
//! A service or job of a namespace is `shop.web` in a path. `shop%2Fweb` works, too.

use icefield_plan::Generation;
use icefield_spec::Spec;
use schemars::SchemaGenerator;

use crate::Access::{
    Admin, Anyone, ClusterDeployer, ClusterViewer, Deployer, Known, Machine, Node, NodeOrAdmin, Server, Viewer,
};
use crate::BodySize::{self, Large};
use crate::RequestKind::{Backup, Compute, Heartbeat as Report, NodeConfig, Read, Session, Stream, Write};
use crate::protocol::operation::{STALE, delete, get, post};
use crate::{
    AdminTokenRequest, Alive, ApplyRequest, ApplyResponse, ArchivedLogs, AuditLog, BackupRequest, BackupSelection,
    Backups, BaseHistory, BaseRolloutResponse, BlockPage, BuildSecrets, BuildSecretsRequest, BuildSessionRequest,
    CaStatus, CallerStatus, ClosureManifest, ClosurePeers, ClosureProgress, ClusterBackupKind, ClusterBackupStatus,
    DeniedCalls, DeviceAuthorization, DialBack, Done, DrainReport, EndpointChanges, EndpointUpdate, EndpointWatch,
    EnrollRequest, EnrollResponse, EvaluateRequest, EvaluateResponse, Events, ExportedRecoveryKey, FilePart, Forecast,
    GitCertificate, GitCertificateRequest, GitCredential, GitUser, GitopsSourceRequest, GitopsSources, Heartbeat,
    HeartbeatReply, History, HistoryBlocks, HostKeySeed, JobHistory, JobRunRequest, JobRunResponse, Jobs, JoinRequest,
    JoinResponse, JoinTokenRequest, JoinTokens, LoginOptions, LoginRequest, LoginResponse, NetworkUpdate, NetworkWatch,
    NodeAction, NodeAddresses, NodeHistory, NodeReplicas, NodeSample, NodeSecrets, NodeStatus, NoteRequest,
    NoteResponse, Operation, PackageProgress, PastGeneration, PlanReport, Reach, RebalanceLayout, RebalanceProblem,
    RebalanceProblemRequest, RebalanceProposal, RebalanceRequest, RebalanceResponse, RebalanceStart, RebalanceStop,
    RegistryLogin, RegistryLoginRequest, RelayBatch, RelayResponse, Releases, RenewRequest, RenewResponse, Replay,
    Repositories, Repository, RepositoryChange, RepositoryCredentials, RestorePreview, RestoreRequest, RolloutAction,
    RolloutHistory, RolloutResponse, RotateRequest, RouteList, SampleResponse, ScaleRequest, ScaleResponse,
    ScrapeTargets, SecretImport, SecretImportResponse, SecretList, SecretRequest, SecretResponse, ServerKeyRequest,
    ServerMove, Servers, ServiceCertificate, ServiceCertificateRequest, ServiceDetail, ServiceEndpoints,
    ServiceExplanation, SessionRequest, SilenceRequest, SloReport, SshKeys, SsoConfig, StackRollback, Stacks, Status,
    SyncResponse, SyncStep, TaskCredentials, TerminalInput, TerminalOpening, Text, TimeSeries, TrustResponse,
    TypedOperation, Unreachable, Usage, UserTokenRequest, UserTokenRotation, UserTokens, VolumeChoice, VolumeDetach,
    VolumeMovePreview, VolumeMoveRequest, VolumeRelease, VolumeRemoval, Volumes,
};

/// The query parameters of read operations.
const READ: &[(&str, &str)] = &[STALE];

/// The query parameters of operations that support long polling.
const WATCH: &[(&str, &str)] = &[
    ("after", "Blocks until the index exceeds this value. If omitted, the request returns immediately."),
    ("wait", "The long-poll timeout in milliseconds, at most 60000. On timeout, the current state is returned."),
    STALE,
];

/// The query parameters of the operations that carry restic's REST protocol.
const RESTIC_PATH: &[(&str, &str)] =
    &[("path", "The path in the repository: empty, `config`, `DIRECTORY/` or `DIRECTORY/HASH`.")];

/// Generates a marker type for each entry, which identifies the operation in servers and clients, and lists all in [`OPERATIONS`].
macro_rules! operations {
    ($(#[doc = $summary:literal] $name:ident($($request:ident)?) -> $response:ident = $operation:expr;)*) => {
        $(
            #[doc = $summary]
            #[derive(Debug, Clone, Copy)]
            pub struct $name;

            impl TypedOperation for $name {
                #[allow(unused_parens, reason = "the parentheses are the type if there is no request")]
                type Request = ($($request)?);
                type Response = $response;
                const OPERATION: &'static Operation =
                    &$operation.describe($summary, schema!($($request)?), schema!($response));
            }
        )*

        /// Every operation of the public API.
        pub const OPERATIONS: &[&Operation] = &[$($name::OPERATION),*];
    };
}

/// Returns the schema of a JSON body, or `None`.
macro_rules! schema {
    () => {
        None
    };
    (Text) => {
        None
    };
    (FilePart) => {
        None
    };
    ($body:ident) => {
        Some(SchemaGenerator::subschema_for::<$body>)
    };
}

operations! {
    /// Returns the status of the cluster.
    GetStatus() -> Status = get("status", "/v1/status", Viewer, Read).query(WATCH);
    /// Returns the applied spec.
    GetSpec() -> Spec = get("spec", "/v1/spec", Viewer, Read).query(READ);
    /// Shows what an apply would change; changes nothing.
    Plan(ApplyRequest) -> PlanReport = post("plan", "/v1/plan", Deployer, Compute).body(Large).max_duration_secs(300).read_only();
    /// Applies a spec.
    Apply(ApplyRequest) -> ApplyResponse = post("apply", "/v1/apply", Deployer, Compute).body(Large).max_duration_secs(300);
    /// Searches for a better layout and proposes it; changes nothing.
    ProposeRebalance(RebalanceRequest) -> RebalanceProposal = post("rebalance", "/v1/rebalance", ClusterDeployer, Compute)
        .max_duration_secs(RebalanceRequest::MAX_SECONDS)
        .read_only();
    /// Returns the placement problem for an external solver; changes nothing.
    GetRebalanceProblem(RebalanceProblemRequest) -> RebalanceProblem =
        post("rebalance-problem", "/v1/rebalance/problem", ClusterDeployer, Compute).max_duration_secs(60).read_only();
    /// Checks an external solver's layout and turns it into a proposal; changes nothing.
    ProposeLayout(RebalanceLayout) -> RebalanceProposal =
        post("rebalance-layout", "/v1/rebalance/layout", ClusterDeployer, Compute).body(Large).max_duration_secs(60).read_only();
    /// Starts to apply a rebalance proposal, a few moves at a time.
    StartRebalance(RebalanceStart) -> RebalanceResponse =
        post("rebalance-start", "/v1/rebalance/start", ClusterDeployer, Write).body(Large);
    /// Stops the rebalancing.
    StopRebalance(RebalanceStop) -> RebalanceResponse =
        post("rebalance-stop", "/v1/rebalance/stop", ClusterDeployer, Write);
    /// Lists the specs that were applied, newest first.
    GetHistory() -> History = get("history", "/v1/history", Viewer, Read).query(READ);
    /// Returns a past spec, if it is still stored.
    GetPastSpec() -> Spec = get("past-spec", "/v1/history/{version}", Viewer, Read).query(READ);
    /// Lists the releases of a stack, with their specs.
    GetReleases() -> Releases = get("releases", "/v1/stacks/{stack}", Viewer, Read).query(READ);
    /// Lists the stacks of teams, each with its current release.
    ListStacks() -> Stacks = get("stacks", "/v1/stacks", Viewer, Read).query(READ);
    /// Applies the previous release of a stack and resets its git branch, without waiting for the rollout.
    RollBackStack(StackRollback) -> Done =
        post("stack-rollback", "/v1/stacks/{stack}/rollback", Deployer, Compute).max_duration_secs(60);
    /// Lists the events, oldest first.
    ListEvents() -> Events = get("events", "/v1/events", Viewer, Read).query(&[
        ("after", "Returns only events after this sequence number, long-polling for up to `wait`."),
        ("wait", "The long-poll timeout in milliseconds, at most 60000."),
        STALE,
    ]);
    /// Adds a note to the events.
    AddNote(NoteRequest) -> NoteResponse = post("note", "/v1/events", ClusterDeployer, Write);

    /// Lists the jobs and the outcomes of their last runs.
    ListJobs() -> Jobs = get("jobs", "/v1/jobs", Viewer, Read).query(READ);
    /// Returns a job and its past runs.
    GetJob() -> JobHistory = get("job", "/v1/jobs/{job}", Viewer, Read).query(READ);
    /// Runs a job now.
    RunJob(JobRunRequest) -> JobRunResponse = post("job-run", "/v1/jobs/{job}/run", Deployer, Write);
    /// Cancels the current run of a job.
    CancelJob() -> JobRunResponse = post("job-cancel", "/v1/jobs/{job}/cancel", Deployer, Write);
    /// Explains the placement of each replica.
    ExplainService() -> ServiceExplanation =
        get("explain", "/v1/services/{service}/explain", Viewer, Compute).query(READ);
    /// Lists the last rollouts, newest first.
    ListRollouts() -> RolloutHistory = get("rollouts", "/v1/services/{service}/rollouts", Viewer, Read).query(READ);
    /// Pauses, resumes, promotes, undoes or retries a rollout, or restarts replicas.
    ControlRollout(RolloutAction) -> RolloutResponse =
        post("rollout", "/v1/services/{service}/rollout", Deployer, Write);
    /// Sets the number of replicas without changing the file.
    ScaleService(ScaleRequest) -> ScaleResponse = post("scale", "/v1/services/{service}/scale", Deployer, Compute);
    /// Returns the addresses of a service's healthy replicas.
    GetEndpoints() -> ServiceEndpoints =
        get("endpoints", "/v1/services/{service}/endpoints", Known, Read).query(WATCH);
    /// Returns the endpoints of all services, or the changes since a given index.
    GetAllEndpoints() -> EndpointChanges = get("all-endpoints", "/v1/endpoints", Known, NodeConfig).query(&[
        (
            "after",
            "The last known index: waits for newer changes, and returns only those. Returns everything without it.",
        ),
        ("epoch", "The epoch of the index. If the leader has changed since, the response is a full snapshot."),
        ("wait", "The long-poll timeout in milliseconds, at most 60000. On timeout, the response has no changes."),
    ]);
    /// Returns the log of a replica.
    GetLogs() -> Text = get("logs", "/v1/services/{service}/replicas/{index}/logs", Viewer, Stream).query(&[
        ("tail", "The number of last lines to return."),
        ("follow", "`true` to keep sending new lines."),
        ("since", "Only lines written since this time, in milliseconds since 1970."),
        ("until", "Only lines written before this time, in milliseconds since 1970."),
        ("grep", "Only lines that match this regular expression, in the syntax of the Rust library `regex`."),
        ("times", "`true` to begin each line with its time in milliseconds since 1970, or `-`, and a space."),
        ("node", "The node that has the log, if the replica no longer runs there; see `archived-logs`."),
        STALE,
    ]);
    /// Lists the nodes that still have logs of a service's replicas which no longer run there.
    ListArchivedLogs() -> ArchivedLogs = get("archived-logs", "/v1/services/{service}/logs", Viewer, Read);

    /// Opens a session with a running replica, which exposes its secrets. The body's first line is JSON; see docs/debugging.md.
    OpenSession(SessionRequest) -> Text =
        post("session", "/v1/services/{service}/replicas/{index}/session", Deployer, Session).read_only().duplex();
    /// Opens a session with a shell, and streams its output. The shell ends with the response.
    OpenTerminal(TerminalOpening) -> Text =
        post("terminal", "/v1/services/{service}/replicas/{index}/terminal", Deployer, Session).read_only();
    /// Sends input to one of the caller's open terminals.
    SendTerminalInput(TerminalInput) -> Done = post("terminal-input", "/v1/terminals/{id}", Deployer, Write).read_only();

    /// Returns the current resource usage of replicas, queried from their nodes.
    GetUsage() -> Usage = get("usage", "/v1/usage", Viewer, Compute)
        .query(&[("service", "Only the replicas of this service.")]);

    /// Lists the servers and their reachability.
    ListServers() -> Servers = get("servers", "/v1/servers", Viewer, Read);
    /// Adds a server, which becomes a voter once it has caught up.
    AddServer(JoinRequest) -> JoinResponse = post("join", "/v1/servers", Server, Write);
    /// Changes the URL of a server.
    MoveServer(ServerMove) -> Servers = post("move", "/v1/servers/{server}", Server, Write);
    /// Removes a server.
    RemoveServer() -> Servers = delete("remove", "/v1/servers/{server}", Admin, Write)
        .query(&[("force", "`true` to remove the server even if that loses the quorum.")]);
    /// Returns the whole state, for `icefield cluster restore`.
    GetBackup() -> Text = get("backup", "/v1/backup", Admin, Read);
    /// Returns the state of the control plane's scheduled backups.
    GetClusterBackups() -> ClusterBackupStatus = get("cluster-backups", "/v1/backup/runs", Admin, Read);
    /// Queues a backup of the control plane to its target, or a test restore.
    RequestClusterBackup(ClusterBackupKind) -> ClusterBackupStatus = post("cluster-backup", "/v1/backup/runs", Admin, Write);
    /// Lets a cluster that was restored as a standby take the place of the original.
    PromoteCluster() -> Done = post("cluster-promote", "/v1/promotion", Admin, Write);

    /// Cordons, drains, uncordons, rolls back or removes a node.
    ControlNode(NodeAction) -> NodeStatus = post("node", "/v1/nodes/{node}", Admin, Write);
    /// Shows what draining a node would do, or what is left to do if it is draining; changes nothing.
    GetDrainReport() -> DrainReport = get("node-drain", "/v1/nodes/{node}/drain", ClusterViewer, Compute);
    /// Lists the NixOS systems that were assigned to a node, newest first.
    GetNodeHistory() -> NodeHistory = get("node-history", "/v1/nodes/{node}/history", ClusterViewer, Read).query(READ);
    /// Returns one of the last generations of a node, from its agent.
    GetNodeGeneration() -> PastGeneration =
        get("node-generation", "/v1/nodes/{node}/generations/{number}", ClusterViewer, Read);
    /// Lists a base's last rollouts, newest first.
    ListBaseRollouts() -> BaseHistory = get("base-rollouts", "/v1/bases/{base}/rollouts", ClusterViewer, Read).query(READ);
    /// Pauses, resumes, promotes or undoes the rollout of a base.
    ControlBaseRollout(RolloutAction) -> BaseRolloutResponse =
        post("base-rollout", "/v1/bases/{base}/rollout", ClusterDeployer, Write);

    /// Returns a node's generation; 404 if it has none. Units in `icefield-known-units` are omitted; then 204 means no change.
    GetNodeConfig() -> Generation = get("node-config", "/v1/nodes/{node}/config", NodeOrAdmin, NodeConfig).query(WATCH).relayed();
    /// Reports a node's state. The first heartbeat registers the node.
    SendHeartbeat(Heartbeat) -> HeartbeatReply = post("heartbeat", "/v1/nodes/{node}/heartbeat", Node, Report)
        .body(BodySize::Heartbeat)
        .read_only()
        .relayed();

    /// Lists the local volumes, including orphaned ones.
    ListVolumes() -> Volumes = get("volumes", "/v1/volumes", Viewer, Read).query(READ);
    /// Releases the volumes of a replica or job, which gets empty ones. The old ones stay on their node.
    ReleaseVolumes(VolumeRelease) -> Volumes = post("volume-release", "/v1/volumes/release", ClusterDeployer, Write);
    /// Chooses the copies on one node as the data of a replica or job.
    UseVolumes(VolumeChoice) -> Volumes = post("volume-use", "/v1/volumes/use", ClusterDeployer, Write);
    /// Allows the next release of a service or job to drop one of its volumes.
    DetachVolume(VolumeDetach) -> Volumes = post("volume-detach", "/v1/volumes/detach", ClusterDeployer, Write);
    /// Holds back alerts for a limited time.
    SetSilence(SilenceRequest) -> Done = post("silence", "/v1/silences", ClusterDeployer, Write);
    /// Ends the recovery after a restore, although nodes differ from the restored state or have not reported.
    ResumeVolumes() -> Volumes = post("volume-resume", "/v1/volumes/resume", ClusterDeployer, Write);
    /// Deletes orphaned volumes, with their data.
    RemoveVolumes(VolumeRemoval) -> Volumes = post("volume-remove", "/v1/volumes/remove", Deployer, Write).max_duration_secs(30);

    /// Checks whether the volumes of a replica can move to another node; changes nothing.
    PreviewVolumeMove(VolumeMoveRequest) -> VolumeMovePreview =
        post("volume-move-check", "/v1/volumes/move/preview", ClusterDeployer, Compute).max_duration_secs(30).read_only();
    /// Begins to move the volumes of a replica to another node. The replica stops until they are copied.
    MoveVolumes(VolumeMoveRequest) -> Volumes = post("volume-move", "/v1/volumes/move", ClusterDeployer, Write);
    /// Cancels a volume move. The replica resumes on its original node.
    CancelVolumeMove(VolumeRelease) -> Volumes =
        post("volume-cancel", "/v1/volumes/move/cancel", ClusterDeployer, Write);

    /// Lists the volumes with their last good backups, and the restores.
    ListBackups() -> Backups = get("backups", "/v1/backups", Viewer, Read);
    /// Returns the backups of one owner, with its snapshots.
    ShowBackups(BackupSelection) -> Backups = post("backup-show", "/v1/backups/show", Viewer, Read).read_only();
    /// Queues a backup, a test restore or a listing of snapshots.
    RequestBackup(BackupRequest) -> Backups = post("backup-request", "/v1/backups/request", Deployer, Write);
    /// Cancels the tasks and the restore of an owner, or dismisses its failed restore.
    CancelBackup(BackupSelection) -> Backups = post("backup-cancel", "/v1/backups/cancel", Deployer, Write);
    /// Checks whether volumes can be restored; changes nothing.
    PreviewRestore(RestoreRequest) -> RestorePreview =
        post("backup-restore-check", "/v1/backups/restore/preview", Deployer, Compute).read_only();
    /// Begins to restore volumes from their backups. The previous volumes are kept as orphans.
    RestoreBackup(RestoreRequest) -> Backups = post("backup-restore", "/v1/backups/restore", Deployer, Write);

    /// Returns the trusted CAs, and the servers.
    GetTrust() -> TrustResponse = get("trust", "/v1/trust", Anyone, Read).query(READ);
    /// Issues a machine's first certificate, for a join token.
    Enroll(EnrollRequest) -> EnrollResponse = post("enroll", "/v1/join", Anyone, Write);
    /// Renews a machine's certificate.
    RenewCertificate(RenewRequest) -> RenewResponse = post("renew", "/v1/renew", Machine, Write);
    /// Returns the certificate authorities, and the progress of a rotation.
    GetCa() -> CaStatus = get("ca", "/v1/ca", Viewer, Read);
    /// Starts a rotation of the certificate authority, or continues one.
    RotateCa(RotateRequest) -> CaStatus = post("ca-rotate", "/v1/ca", Admin, Write);
    /// Lists the join tokens.
    ListJoinTokens() -> JoinTokens = get("join-tokens", "/v1/join-tokens", Admin, Read);
    /// Registers a join token.
    CreateJoinToken(JoinTokenRequest) -> JoinTokens = post("join-token-create", "/v1/join-tokens", Admin, Write);
    /// Revokes a join token.
    RevokeJoinToken() -> JoinTokens = delete("join-token-revoke", "/v1/join-tokens/{id}", Admin, Write);
    /// Lists the tokens of users and API clients.
    ListTokens() -> UserTokens = get("tokens", "/v1/tokens", Admin, Read);
    /// Registers a user's token.
    CreateToken(UserTokenRequest) -> UserTokens = post("token-create", "/v1/tokens", Admin, Write);
    /// Replaces a user's token.
    RotateToken(UserTokenRotation) -> UserTokens = post("token-rotate", "/v1/tokens/{name}", Admin, Write);
    /// Replaces a user's SSH keys.
    SetSshKeys(SshKeys) -> UserTokens = post("token-keys", "/v1/tokens/{name}/ssh-keys", Admin, Write);
    /// Revokes all tokens of a user.
    RevokeTokens() -> UserTokens = delete("token-revoke", "/v1/tokens/{name}", Admin, Write);
    /// Gives an admin a new token, for when no admin has a valid one.
    RecoverAdmin(AdminTokenRequest) -> Done = post("admin-token", "/v1/admin-token", Server, Write);
    /// Lists the audit log: changes and rejected requests, oldest first.
    GetAuditLog() -> AuditLog = get("audit", "/v1/audit", Admin, Read)
        .query(&[("after", "Returns only entries after this sequence number.")]);

    /// Lists the HTTP routes of services and gateways, with their URLs and certificates.
    ListRoutes() -> RouteList = get("routes", "/v1/routes", Viewer, Read).query(READ);

    /// Lists the secrets, without their values.
    ListSecrets() -> SecretList = get("secrets", "/v1/secrets", Viewer, Read).query(READ);
    /// Sets the value of a secret.
    SetSecret(SecretRequest) -> SecretResponse = post("secret-set", "/v1/secrets", Deployer, Write);
    /// Sets several secrets in one step.
    ImportSecrets(SecretImport) -> SecretImportResponse = post("secret-import", "/v1/secret-imports", Deployer, Write);
    /// Returns the secrets that a build mounts. Only a git endpoint may ask, for the user who pushes. It is audited.
    GetBuildSecrets(BuildSecretsRequest) -> BuildSecrets = post("build-secrets", "/v1/git/build-secrets", Deployer, Write);
    /// Removes a secret; rejected while services require it.
    RemoveSecret() -> SecretList = delete("secret-remove", "/v1/secrets/{name}", Deployer, Write)
        .query(&[("namespace", "The secret's namespace, if it has one."), ("force", "`true` to remove a secret in use.")]);
    /// Returns the credentials for one registry from a pull secret, so that the client can pull an image. It is audited.
    GetRegistryLogin(RegistryLoginRequest) -> RegistryLogin = post("registry-login", "/v1/registry-login", Deployer, Write);
    /// Returns the values of the secrets that the node's config names.
    GetNodeSecrets() -> NodeSecrets = get("node-secrets", "/v1/nodes/{node}/secrets", Node, Read)
        .query(&[("only", "Comma-separated numbers of the secret versions that the node is missing. Defaults to all.")]);
    /// Lists the addresses of all nodes, for the firewall of a node.
    GetNodeAddresses() -> NodeAddresses = get("node-addresses", "/v1/nodes/{node}/addresses", Node, Read);
    /// Issues the mesh certificate of a service on the node.
    IssueServiceCertificate(ServiceCertificateRequest) -> ServiceCertificate =
        post("service-certificate", "/v1/nodes/{node}/service-certificate", Node, Write).read_only();
    /// Records denied mesh calls as events, subject to a rate limit.
    ReportDeniedCalls(DeniedCalls) -> Done = post("denied-calls", "/v1/nodes/{node}/denied-calls", Node, Write).read_only();
    /// Lists the nodes that a node may fetch a closure from, nearest first.
    GetClosurePeers() -> ClosurePeers = get("node-peers", "/v1/nodes/{node}/peers", Node, NodeConfig)
        .query(&[("hash", "The hash at the start of the closure's store path: 32 characters.")]);
    /// Registers the public key with which the cluster key is sealed for a server.
    RegisterServerKey(ServerKeyRequest) -> Done = post("server-key", "/v1/servers/{server}/key", Server, Write);
    /// Returns the key that opens all backups of the cluster. It is audited.
    ExportRecoveryKey() -> ExportedRecoveryKey = post("recovery-key", "/v1/recovery-key", Admin, Write);
    /// Replaces that key with the one in the request. Further backups go to new repositories.
    RotateRecoveryKey(ExportedRecoveryKey) -> Done = post("recovery-key-rotate", "/v1/recovery-key/rotate", Admin, Write);
    /// Returns the password of a backup repository on which the node has a task. It is audited.
    GetTaskCredentials() -> TaskCredentials =
        get("task-credentials", "/v1/nodes/{node}/backup-credentials/{id}", Node, Read);
    /// Returns a file or a listing of a backup repository on which the node has a task, as in restic's REST protocol.
    ReadBackupFile() -> Text =
        get("backup-file", "/v1/nodes/{node}/backup-repositories/{id}", Node, Backup).query(RESTIC_PATH).local();
    /// Adds a file to a backup repository on which the node has a task. Its name must be the SHA-256 hash of its content.
    AddBackupFile(FilePart) -> Text = post("backup-file-add", "/v1/nodes/{node}/backup-repositories/{id}", Node, Backup)
        .query(RESTIC_PATH)
        .body(BodySize::Part)
        .read_only()
        .duplex()
        .local();
    /// Deletes a lock of a backup repository on which the node has a task. No other file can be deleted.
    DeleteBackupLock() -> Text = delete("backup-file-delete", "/v1/nodes/{node}/backup-repositories/{id}", Node, Backup)
        .query(RESTIC_PATH)
        .read_only()
        .local();
    /// Returns the password of a backup repository; to an admin also the secrets of its target. It is audited.
    RevealBackupCredentials() -> RepositoryCredentials =
        post("backup-credentials", "/v1/backups/credentials/{id}", Deployer, Write);
    /// Uploads the next chunk of a package: a directory of files that a workload needs.
    SendPackage(FilePart) -> PackageProgress = post("package-send", "/v1/packages/{package}", Deployer, Write)
        .body(BodySize::Part)
        .read_only()
        .query(&[
            ("at", "The byte offset of this part. A part at the wrong offset is ignored; send an empty one to query the progress."),
            ("size", "The size of the whole package, in bytes."),
        ]);
    /// Adds a Nix closure to the cluster's cache, so that nodes trust it. A token for some namespaces can do so only by `git push`.
    PublishClosure(ClosureManifest) -> ClosureProgress =
        post("closure-publish", "/v1/closures", Deployer, Write).body(BodySize::Large).max_duration_secs(60);
    /// Returns the contents of a closure in the cluster's cache, by the last part of its path.
    GetClosure() -> ClosureManifest = get("closure", "/v1/closures/{closure}", ClusterDeployer, Read);
    /// Returns `nix-cache-info` or a narinfo of the cluster's cache. `/v1/nix` is a substituter for Nix.
    GetNixCacheFile() -> Text = get("nix-cache-file", "/v1/nix/{file}", ClusterDeployer, Read);
    /// Returns a NAR of the cluster's cache.
    GetNixCacheNar() -> Text = get("nix-cache-nar", "/v1/nix/nar/{file}", ClusterDeployer, Stream);
    /// Returns the narinfo of a package, like a Nix binary cache.
    GetPackageInfo() -> Text = get("package-info", "/v1/packages/{package}", Machine, Read).query(&[
        ("fetch", "`true` to fetch the package from other servers first if it is missing."),
        STALE,
    ]);
    /// Returns the files of a package as a NAR.
    GetPackage() -> Text = get("package", "/v1/packages/nar/{file}", Machine, Stream).query(&[
        ("hash", "Ignored; added by caches that proxy a package."),
        STALE,
    ]);
    /// Sends a keepalive, which confirms an agent's last report.
    SendKeepalive(Alive) -> HeartbeatReply =
        post("alive", "/v1/nodes/{node}/alive", Node, Report).read_only().relayed();

    /// Lists the repositories of the user's namespaces.
    ListRepositories() -> Repositories = get("repositories", "/v1/repositories", Deployer, Read);
    /// Returns a repository of the user's namespaces; an empty one if it does not exist.
    GetRepository() -> Repository = get("repository", "/v1/repositories/{repository}", Deployer, Read);
    /// Executes a step of a push. Restricted to a server's git endpoint, acting for a user.
    ChangeRepository(RepositoryChange) -> Repository =
        post("push", "/v1/repositories/{repository}", Deployer, Write).max_duration_secs(10);
    /// Returns the user that a key or a token belongs to.
    IdentifyGitUser(GitCredential) -> GitUser = post("git-user", "/v1/git/user", Server, Read).read_only();
    /// Returns the secret of the git endpoints' host key, and creates it if there is none.
    GetHostKeySeed() -> HostKeySeed = post("git-host-key", "/v1/git/host-key", Server, Write).read_only();
    /// Issues the HTTPS certificate of a git endpoint.
    IssueGitCertificate(GitCertificateRequest) -> GitCertificate =
        post("git-certificate", "/v1/git/certificate", Server, Write).read_only();
    /// Opens a session with a build on a node that is reserved for a team. The body's first line is JSON.
    OpenBuildSession(BuildSessionRequest) -> Text = post("build", "/v1/git/build", Server, Session).read_only().duplex();
    /// Lists the GitOps sources.
    ListGitopsSources() -> GitopsSources = get("gitops", "/v1/gitops", Known, Read);
    /// Creates, updates or removes a GitOps source.
    SetGitopsSource(GitopsSourceRequest) -> GitopsSources = post("gitops-set", "/v1/gitops", Deployer, Write);
    /// Triggers, starts or finishes a GitOps sync.
    StepSync(SyncStep) -> SyncResponse = post("gitops-sync", "/v1/gitops/sync", Server, Write).read_only();

    /// Returns the metrics of this server as OpenMetrics. The leader adds those of the whole cluster.
    GetMetrics() -> Text = get("metrics", "/metrics", ClusterViewer, Read).local().max_duration_secs(30);
    /// Returns the metrics of a node and of its replicas as OpenMetrics.
    GetNodeMetrics() -> Text = get("node-metrics", "/v1/nodes/{node}/metrics", ClusterViewer, Stream).local();
    /// Returns a replica's own metrics as it serves them.
    GetReplicaMetrics() -> Text =
        get("replica-metrics", "/v1/services/{service}/replicas/{index}/metrics", Viewer, Stream).local();
    /// Lists the targets for the service discovery of Prometheus: `servers`, `nodes` or `services`.
    ListScrapeTargets() -> ScrapeTargets = get("scrape-targets", "/v1/targets/{kind}", ClusterViewer, Read)
        .query(&[("port", "The port of `icefield agent --metrics`, to scrape nodes there and not through the servers.")]);
    /// Reports the measurements of a node, and returns what to measure next.
    SendSample(NodeSample) -> SampleResponse =
        post("sample", "/v1/nodes/{node}/sample", Node, NodeConfig).body(BodySize::Heartbeat).read_only().relayed();
    /// Returns the measurements of a subject over time.
    GetSeries() -> TimeSeries = get("series", "/v1/series", Viewer, Read).local().max_duration_secs(5).query(&[
        ("service", "The service to query metrics for. Without `service` and `node`, cluster-wide metrics are returned."),
        ("replica", "The replica index within `service`."),
        ("node", "The node to query metrics for."),
        ("since", "The lookback window, such as `6h`; one hour by default."),
        ("points", "The maximum number of points; 240 by default, at most 3000."),
    ]);
    /// Returns the SLIs and SLOs of services.
    GetSlos() -> SloReport = get("slos", "/v1/slos", Viewer, Compute).max_duration_secs(60).query(&[
        ("service", "Filters by service."),
        ("since", "The lookback window, such as `7d`; 24 hours by default."),
    ]);
    /// Returns the load forecast of an autoscaled service.
    GetForecast() -> Forecast = get("forecast", "/v1/services/{service}/forecast", Viewer, Compute).max_duration_secs(60);
    /// Replays a service's load history against each autoscaling rule.
    GetReplay() -> Replay = get("replay", "/v1/services/{service}/replay", Viewer, Compute).max_duration_secs(60).query(&[
        ("days", "The number of days of history to replay; 7 by default, at most 30."),
    ]);
    /// Lists the blocks of this server's history.
    ListBlocks() -> HistoryBlocks = get("blocks", "/v1/blocks", Server, Read).local().query(&[("recent", "`true` to return only the metric blocks of the last half hour.")]);
    /// Returns a part of a block of this server's history.
    GetBlock() -> BlockPage =
        get("block", "/v1/blocks/{key}", Server, Read).local().query(&[("from", "Pagination cursor: the last subject of the previous page.")]);
    /// Returns the status of one service, with the unit of each revision.
    GetService() -> ServiceDetail = get("service", "/v1/services/{service}", Viewer, Read);
    /// Lists the replicas on a node.
    ListNodeReplicas() -> NodeReplicas = get("node-replicas", "/v1/nodes/{node}/replicas", Viewer, Read);
    /// Streams changes of nodes and services as server-sent events with JSON.
    WatchFleet() -> Text = get("live", "/v1/live", Viewer, Stream);
    /// Evaluates Starlark files; changes nothing.
    Evaluate(EvaluateRequest) -> EvaluateResponse =
        post("evaluate", "/v1/evaluate", Deployer, Compute).body(BodySize::Part).max_duration_secs(30).read_only();
    /// Returns the caller's name and permissions.
    GetCaller() -> CallerStatus = get("caller", "/v1/caller", Viewer, Read);
    /// Returns the ways to log in besides a token.
    GetLoginOptions() -> LoginOptions = get("login-options", "/v1/login", Anyone, Read).max_duration_secs(20);
    /// Exchanges an OpenID Connect grant for a short-lived token.
    LogIn(LoginRequest) -> LoginResponse = post("login", "/v1/login", Anyone, Read).max_duration_secs(40).read_only();
    /// Starts a login with a device code.
    AuthorizeDevice() -> DeviceAuthorization = post("login-device", "/v1/login/device", Anyone, Read).max_duration_secs(30).read_only();
    /// Returns the single sign-on configuration.
    GetSso() -> SsoConfig = get("sso", "/v1/sso", Admin, Read);
    /// Replaces the single sign-on configuration, and ends the sessions of role bindings that it no longer has.
    SetSso(SsoConfig) -> Done = post("sso-set", "/v1/sso", Admin, Write).max_duration_secs(30);
    /// Forwards a batch of agent messages to the leader.
    Relay(RelayBatch) -> RelayResponse = post("relay", "/v1/relay", Server, Report).body(BodySize::Large).read_only();
    /// Long-polls the endpoints of some services, and returns deltas.
    WatchEndpoints(EndpointWatch) -> EndpointUpdate = post("watch-endpoints", "/v1/endpoints/watch", Machine, NodeConfig)
        .body(BodySize::Heartbeat)
        .max_duration_secs(300)
        .read_only()
        .relayed();
    /// Long-polls a node's view of the cluster network.
    WatchNetwork(NetworkWatch) -> NetworkUpdate = post("watch-network", "/v1/nodes/{node}/network", Node, NodeConfig)
        .max_duration_secs(300)
        .read_only()
        .relayed();
    /// Connects back to the node's agent, to find out if it is behind NAT.
    DetectNat() -> DialBack = get("detect-nat", "/v1/nodes/{node}/nat", Node, NodeConfig).relayed();
    /// Reports that the peer which this node probes is unreachable. The leader then has other nodes probe it.
    ReportUnreachable(Unreachable) -> Reach =
        post("unreachable", "/v1/nodes/{node}/unreachable", Node, Report).read_only();
    /// Confirms an agent's last report with each line. An empty line repeats the last heartbeat; a number repeats the last response at that time.
    StreamHeartbeats(Alive) -> Text =
        post("alive-stream", "/v1/nodes/{node}/alive/stream", Node, Report).read_only().relayed().duplex();
}
