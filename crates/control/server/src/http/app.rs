use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use icefield_api::{AuditRecord, ErrorBody, ErrorCode, NodeCondition, ServerStatus, Stale, StateVersion, Status};
use icefield_client::{Http, HttpOptions, Keyring};
use icefield_cluster::access::{CredentialReads, RejectionThrottle};
use icefield_cluster::observe::Observations;
use icefield_cluster::state::{Author, Outdated, Proposal, Rejection};
use icefield_cluster::{Applied, Command, Rate, RateLimits, State, view};
use icefield_pki::{ExpectedPeer, Identity, LocalToken};
use icefield_raft::{Group, Leader, MemberInfo, ProposeError, Timings};
use icefield_spec::{Millis, Name, Timestamp};
use icefield_worker::TemplateWorker;
use tokio::sync::{Mutex, watch};

use super::error::ApiError;
use super::fairness::admission::Admission;
use super::fairness::compute_limit::ComputeLimit;
use super::fairness::open_streams::OpenStreams;
use super::fairness::parse_memory::ParseMemory;
use super::handlers::distribution_orders::DistributionOrders;
use super::handlers::joining_names::JoiningNames;
use super::handlers::live::LiveView;
use super::handlers::login::LoginLimiter;
use super::overview::SharedOverview;
use super::request_clock::RequestClock;
use super::write::Write;
use crate::Extras;
use crate::catalog_updater::CatalogUpdater;
use crate::clock::Clock;
use crate::leader_state::LeaderState;
use crate::members::{Members, PeerReports};
use crate::monitoring::Monitoring;
use crate::packages::PackageReplicator;
use crate::relay::Relay;
use crate::secrets::SecretStore;

/// The data that all request handlers share.
pub(crate) struct App {
    pub(crate) group: Arc<Group>,
    pub(crate) leader_state: Arc<LeaderState>,
    pub(crate) catalog_updater: Arc<CatalogUpdater>,
    pub(crate) relay: Relay,
    pub(crate) clock: Clock,
    pub(crate) timings: Timings,
    /// This server's advertised URL.
    pub(crate) api: String,
    /// This server's certificate and key, and the CAs that it trusts; `None` without TLS.
    pub(crate) keyring: Option<Keyring>,
    /// The token that every request must have without TLS; `None` with TLS.
    pub(crate) local: Option<LocalToken>,
    /// The list of the servers; `None` without TLS, and for a moment at the start.
    pub(crate) membership: watch::Receiver<Option<Arc<Members>>>,
    /// Cluster members learned from peer servers, but not yet from the Raft log.
    pub(crate) peer_reports: Arc<PeerReports>,
    /// Decrypts secrets.
    pub(crate) vault: Arc<SecretStore>,
    /// The package store.
    pub(crate) packages: Arc<PackageReplicator>,
    /// The HTTP client for the other servers.
    pub(crate) http: Http,
    /// Rate-limits audit entries for denied requests.
    pub(crate) throttle: parking_lot::Mutex<RejectionThrottle>,
    /// Rate-limits each machine's certificate reports, which cause Raft log entries.
    pub(crate) renewal_limits: parking_lot::Mutex<RateLimits<Identity>>,
    /// Rate-limits events for calls that the mesh denies.
    pub(crate) denial_limits: parking_lot::Mutex<super::DenialLimits>,
    /// Rate-limits the probes triggered by each node's unreachability reports.
    pub(crate) unreachable_limits: parking_lot::Mutex<RateLimits<Name>>,
    /// Limits the short requests of machines that are forwarded at once. Each needs a connection to the leader.
    pub(crate) forward_permits: tokio::sync::Semaphore,
    /// Limits the streams of heartbeats.
    pub(crate) open_streams: OpenStreams,
    /// The node names reserved for pool machines that are joining.
    pub(crate) joining_names: JoiningNames,
    /// Limits audit entries for the credentials that nodes fetch.
    pub(crate) credential_reads: parking_lot::Mutex<CredentialReads>,
    /// The connections to the targets of volumes' backups.
    pub(crate) backup_targets: crate::backups::Targets,
    /// Timestamps requests, for the expiry of idempotency keys.
    pub(crate) request_clock: parking_lot::Mutex<RequestClock>,
    /// Held during a rebalance search, so that only one runs at a time.
    pub(crate) search_lock: Arc<Mutex<()>>,
    /// Held while a spec with several stacks is validated and applied.
    pub(crate) apply_lock: Mutex<()>,
    /// Held while a status is computed and serialized.
    pub(crate) status_lock: Arc<Mutex<()>>,
    /// Locked by the one request that may wait for the observations in [`App::inspect`].
    pub(crate) observation_lock: Mutex<()>,
    /// Locked while [`App::inspect_snapshot`] has a copy of the observations.
    pub(crate) snapshot_lock: Arc<Mutex<()>>,
    /// The cached node order for peer-to-peer distribution of each recently requested Nix closure.
    pub(crate) distribution_orders: parking_lot::Mutex<DistributionOrders>,
    /// Admission control.
    pub(crate) admission: Admission,
    /// Limits the memory for parsed request bodies.
    pub(crate) parse_memory: ParseMemory,
    /// Keeps requests that all agents send at once from blocking Raft.
    pub(crate) compute_limit: ComputeLimit,
    /// The compute limit for reports. It is separate, so that lease renewals do not queue behind node configs.
    pub(crate) report_limit: ComputeLimit,
    /// The metrics history and monitoring state.
    pub(crate) monitoring: Monitoring,
    pub(crate) overview: SharedOverview,
    pub(crate) live: LiveView,
    pub(crate) logins: LoginLimiter,
    /// The metadata of OpenID providers.
    pub(crate) discovery: crate::oidc::Discovery,
    /// Locked while files are evaluated.
    pub(crate) evaluation_lock: Arc<Mutex<()>>,
    pub(crate) extras: Extras,
    /// Validates a spec's templates by rendering them.
    pub(crate) templates: TemplateWorker,
    /// The time of the last contact with another server as leader, in Unix milliseconds; 0 for never.
    pub(crate) last_leader_contact: AtomicU64,
    /// True when the server is shutting down. Long polls then return immediately.
    pub(crate) shutdown_signal: watch::Receiver<bool>,
}

impl App {
    /// The limit on a machine's reports about its certificate. It sends three for each CA, and one every two
    /// weeks.
    pub(crate) const CERT_RENEWAL_RATE_LIMIT: Rate = Rate { burst: 20, refill: Millis::new(300_000) };

    /// Returns the state for a linearizable read: this server confirms its leadership, and has applied everything committed before.
    pub(crate) async fn state(&self) -> Result<Arc<State>, ApiError> {
        Ok(self.group.current_state().await?)
    }

    /// Returns an HTTP client for the agent of a node. It accepts no other machine at the agent's address.
    pub(crate) fn agent(&self, node: &Name) -> reqwest::Client {
        let options = HttpOptions::default();
        match (&self.keyring, &self.local) {
            (Some(keyring), _) => {
                Http::new(options, Some(keyring.client_config(ExpectedPeer::Node(node.clone())))).client()
            }
            (None, Some(token)) => Http::local(options, &token.of_node(node.as_str())).client(),
            (None, None) => Http::new(options, None).client(),
        }
    }

    /// Returns true if the group has a server of this name.
    pub(crate) fn is_member(&self, name: &Name) -> bool {
        self.group.member_infos().iter().any(|info| info.member.name == name.as_str())
    }

    /// Writes an entry into the audit log for a request that changes nothing else in the state.
    pub(crate) async fn audit(&self, facts: AuditRecord) -> Result<(), ApiError> {
        outcome_to_result(self.group.propose(Command::Audit { facts }).await?).map(drop)
    }

    /// Writes into the audit log that a node gets these credentials, each by name. Those that it has read before are omitted.
    pub(crate) async fn audit_credentials(&self, reader: &Author, mut names: Vec<String>) -> Result<(), ApiError> {
        const NAMES_PER_ENTRY: usize = 20;
        names.retain(|name| self.credential_reads.lock().is_new(&reader.actor, &reader.from, name));
        for names in names.chunks(NAMES_PER_ENTRY) {
            self.audit(reader.clone().facts(None, format!("read {}", names.join(", ")))).await?;
            let mut reads = self.credential_reads.lock();
            names.iter().for_each(|name| reads.record(&reader.actor, &reader.from, name));
        }
        Ok(())
    }

    /// Replicates the command of a request, and returns the version of the state that includes it.
    pub(crate) async fn change(&self, write: &Write, command: Command) -> Result<StateVersion, ApiError> {
        outcome_to_result(self.propose_write(write, command).await?)
    }

    /// Replicates a command that `prepare` builds from the state. `prepare` is skipped for a duplicate request.
    pub(crate) async fn prepare_change<F>(
        &self,
        write: &Write,
        prepare: impl FnOnce(Arc<State>) -> F,
    ) -> Result<StateVersion, ApiError>
    where
        F: Future<Output = Result<Command, ApiError>>,
    {
        let state = self.state().await?;
        match self.previous_outcome(write, &state) {
            Some(first) => outcome_to_result(first),
            None => self.change(write, prepare(state).await?).await,
        }
    }

    /// Replicates the command of a request, and returns its outcome.
    pub(crate) async fn propose_write(&self, write: &Write, command: Command) -> Result<Applied, ApiError> {
        let request = write.request(self.timestamp().await);
        let mut author = write.author();
        if let Some(author) = &mut author {
            let state = self.group.state().await;
            // The state checks this again, because it may change in between. The check here rejects the command before it is replicated. A
            // request that was executed before gets its first response. Looking for that is expensive, so it comes last.
            if let Err(rejection) = state.check_author(&command, author)
                && state.requests.outcome(&request).is_none()
            {
                return Err(Rejection::from(rejection).into());
            }
            if let Some(subject) = command.subject() {
                author.subject = subject;
            }
        }
        match self.group.try_propose(Proposal { command, request: Some(request), author, clock_error: None }).await {
            Err(ProposeError::Unknown) => Err(ApiError::unknown(&self.server_conditions().await)),
            applied => Ok(applied?),
        }
    }

    /// Returns the conditions of servers; none if this one is not the leader.
    pub(crate) async fn server_conditions(&self) -> Vec<NodeCondition> {
        let of_servers = |seen: &Observations| {
            let conditions = seen.node_conditions().all().iter();
            conditions.filter(|condition| matches!(condition.machine, Identity::Server(_))).cloned().collect()
        };
        self.leader_state.inspect(of_servers).await.unwrap_or_default()
    }

    /// Returns the timestamp for a request that arrives now.
    async fn timestamp(&self) -> Timestamp {
        let now = self.clock.now();
        // If this server is not the leader, the command is rejected anyway.
        let Leader::Me(term) = *self.group.leader().borrow() else { return now };
        let timestamps = || self.request_clock.lock();
        let timestamp = timestamps().timestamp(term, now);
        match timestamp {
            Some(timestamp) => timestamp,
            None => {
                let newest = self.group.state().await.requests.newest();
                timestamps().begin(term, newest, now)
            }
        }
    }

    /// Returns the outcome of a request if it was executed before.
    pub(crate) fn previous_outcome(&self, write: &Write, state: &State) -> Option<Applied> {
        state.requests.outcome(&write.request(self.clock.now()))
    }

    /// Returns the freshness of a stale read from `state`.
    pub(crate) fn stale(&self, state: &State) -> Stale {
        let leader_state = self.group.since_quorum_ack().map(|ago| self.clock.now() - Millis::from(ago));
        let heard = || Some(self.last_leader_contact.load(Ordering::Relaxed)).filter(|heard| *heard > 0);
        Stale {
            version: state.version,
            last_leader_contact: leader_state.or_else(|| heard().map(Timestamp::from_millis)),
        }
    }

    /// Returns the list of the servers for responses.
    pub(crate) fn servers(&self) -> view::Group {
        let leader = match &*self.group.leader().borrow() {
            Leader::Unknown => None,
            Leader::Other(member) => Some(member.name.clone()),
            Leader::Me(_) => Some(self.group.name().to_owned()),
        };
        let status = |info: MemberInfo| ServerStatus {
            leader: leader.as_ref() == Some(&info.member.name),
            voter: info.is_voter,
            name: info.member.name,
            api: info.member.api,
        };
        let servers = self.group.member_infos().into_iter().map(status).collect();
        view::Group { api: self.api.clone(), leader, servers }
    }

    /// Returns the status of the cluster. Only the leader can.
    pub(crate) async fn status(&self, state: Arc<State>) -> Result<Status, ApiError> {
        let servers = self.servers();
        self.inspect_snapshot(state, move |state, seen| Some(view::status(state, seen?, servers)))
            .await?
            .ok_or_else(ApiError::not_leader)
    }

    /// Computes something from the state and the observations of the nodes, which are `None` if this server is not the leader.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        state: Arc<State>,
        inspect: impl FnOnce(&State, Option<&Observations>) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        // Heartbeats need the same lock, and get it in the order of arrival. They must not wait behind hundreds of readers.
        let _guard = self.observation_lock.lock().await;
        let seen = self.leader_state.hold().await;
        super::blocking::blocking(move || inspect(&state, seen.as_ref())).await
    }

    /// Like [`Self::inspect`], but on a snapshot of the observations, so that per-replica work blocks neither heartbeats nor
    /// reconciliation.
    pub(crate) async fn inspect_snapshot<T: Send + 'static>(
        &self,
        state: Arc<State>,
        inspect: impl FnOnce(&State, Option<&Observations>) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let turn = Arc::clone(&self.snapshot_lock).lock_owned().await;
        let seen = self.inspect(Arc::clone(&state), |_, seen| seen.cloned()).await?;
        super::blocking::blocking(move || {
            let _guard = turn;
            inspect(&state, seen.as_ref())
        })
        .await
    }
}

/// Converts the outcome of a command into the state's version, or into the failure that the client gets.
pub(crate) fn outcome_to_result(applied: Applied) -> Result<StateVersion, ApiError> {
    match applied {
        Applied::Done(version) | Applied::Unchanged(version) => Ok(version),
        Applied::Rejected(rejection) => Err(rejection.into()),
        Applied::Outdated(Outdated::Spec(details)) => Err(outdated("another spec was applied", details)),
        Applied::Outdated(Outdated::Basis) => Err(outdated("the nodes or the placement have changed", Vec::new())),
        Applied::KeyReused => Err(ApiError::new(
            ErrorCode::KeyReused,
            "this idempotency key was already used for a different request; use a unique key per request",
        )),
    }
}

/// Rejects a plan that no longer matches what would happen.
pub(crate) fn outdated(what: &str, details: Vec<String>) -> ApiError {
    let message = format!("the plan is out of date: {what} since it was created; nothing was changed, plan again");
    ErrorBody { code: ErrorCode::PlanOutdated, message, details }.into()
}

/// Parses a name in a request's path.
pub(crate) fn name(text: &str) -> Result<Name, ApiError> {
    Name::new(text).map_err(|error| ApiError::invalid(error.to_string()))
}
