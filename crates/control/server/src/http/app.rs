use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use icefield_api::{ClusterVersion, ErrorCode, Stale, StateVersion};
use icefield_cluster::access::{CredentialReads, RejectionThrottle};
use icefield_cluster::reconcile::check_upgrade;
use icefield_cluster::state::{Author, Proposal, Rejection};
use icefield_cluster::{Applied, Command, Rate, RateLimits, State};
use icefield_pki::Identity;
use icefield_raft::{Leader, ProposeError};
use icefield_spec::{Millis, Name, Timestamp};
use icefield_worker::TemplateWorker;
use tokio::sync::Mutex;

use super::fairness::admission::Admission;
use super::fairness::open_streams::OpenStreams;
use super::fairness::parse_memory::ParseMemory;
use super::handlers::distribution_orders::DistributionOrders;
use super::handlers::joining_names::JoiningNames;
use super::handlers::live::LiveView;
use super::handlers::login::LoginLimiter;
use super::request_clock::RequestClock;
use super::write::Write;
use crate::compute_limit::ComputeLimit;
use crate::context::Context;
use crate::error::{ApiError, outcome_to_result};
use crate::monitoring::Monitoring;
use crate::relay::Relay;

/// The data that all request handlers share.
pub(crate) struct App {
    pub(crate) context: Arc<Context>,
    pub(crate) relay: Arc<Relay>,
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
    pub(crate) backup_targets: Arc<crate::backups::Targets>,
    /// Timestamps requests, for the expiry of idempotency keys.
    pub(crate) request_clock: parking_lot::Mutex<RequestClock>,
    /// Held while a spec with several stacks is validated and applied.
    pub(crate) apply_lock: Mutex<()>,
    /// Held while a status is computed and serialized.
    pub(crate) status_lock: Arc<Mutex<()>>,
    /// The cached node order for peer-to-peer distribution of each recently requested Nix closure.
    pub(crate) distribution_orders: parking_lot::Mutex<DistributionOrders>,
    /// The shells that browsers have open.
    pub(crate) terminals: super::handlers::terminals::Terminals,
    /// Admission control.
    pub(crate) admission: Admission,
    /// Limits the memory for parsed request bodies.
    pub(crate) parse_memory: ParseMemory,
    /// Keeps requests that all agents send at once from blocking Raft.
    pub(crate) compute_limit: Arc<ComputeLimit>,
    /// The compute limit for reports. It is separate, so that lease renewals do not queue behind node configs.
    pub(crate) report_limit: ComputeLimit,
    /// The metrics history and monitoring state.
    pub(crate) monitoring: Arc<Monitoring>,
    pub(crate) live: LiveView,
    pub(crate) logins: LoginLimiter,
    /// The metadata of OpenID providers.
    pub(crate) discovery: crate::oidc::Discovery,
    /// Locked while files are evaluated.
    pub(crate) evaluation_lock: Arc<Mutex<()>>,
    /// Validates a spec's templates by rendering them.
    pub(crate) templates: TemplateWorker,
    /// The time of the last contact with another server as leader, in Unix milliseconds; 0 for never.
    pub(crate) last_leader_contact: AtomicU64,
}

impl std::ops::Deref for App {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl App {
    /// The limit on a machine's reports about its certificate. It sends three for each CA, and one every two
    /// weeks.
    pub(crate) const CERT_RENEWAL_RATE_LIMIT: Rate = Rate { burst: 20, refill: Millis::new(300_000) };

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

    /// Checks that all servers and agents support the cluster version `required`. Returns true if the cluster is still at an older one.
    pub(crate) async fn check_upgrade(&self, required: ClusterVersion) -> Result<bool, ApiError> {
        let state = self.group.state().await;
        if required <= state.cluster_version {
            return Ok(false);
        }
        let checked = self.inspect(state, move |state, seen| Some(check_upgrade(state, seen?, required))).await?;
        let checked = checked.ok_or_else(ApiError::not_leader)?;
        checked.map(|()| true).map_err(|older| ApiError::new(ErrorCode::Conflict, older.to_string()))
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
        // The first use of a new feature ends the time in which an upgrade can be rolled back.
        let to = command.required_version();
        if self.check_upgrade(to).await? {
            self.group.propose(Command::Upgrade { to }).await?;
        }
        match self.group.try_propose(Proposal { command, request: Some(request), author, clock_error: None }).await {
            Err(ProposeError::Unknown) => Err(ApiError::unknown(&self.server_conditions().await)),
            applied => Ok(applied?),
        }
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
}

/// Parses a name in a request's path.
pub(crate) fn name(text: &str) -> Result<Name, ApiError> {
    Name::new(text).map_err(|error| ApiError::invalid(error.to_string()))
}
