//! The parts of a server that all its subsystems use. Monitoring, ACME, backups and the relay build on this, and the HTTP handlers on those.

mod agents;
mod external;
mod overview;
mod secrets;

pub(crate) use self::agents::{AgentClient, Streaming};
pub(crate) use self::external::{ExternalClients, ExternalError, collector_url, read_json, secret};
use self::overview::SharedOverview;
pub(crate) use self::secrets::{credentials, key_to_seal_with, secret_certificates, set_own_secret, target_secrets};
use crate::Extras;
use crate::blocking::blocking;
use crate::clock::Clock;
use crate::error::{ApiError, outcome_to_result};
use crate::leader_state::LeaderState;
use crate::members::{Members, PeerReports};
use crate::packages::PackageReplicator;
use crate::secrets::SecretStore;
use icefield_api::{AuditRecord, Condition, EventKind, Line, NodeCondition, ServerStatus, Status};
use icefield_client::{Http, HttpOptions, Keyring};
use icefield_cluster::observe::{FindingSource, Observations};
use icefield_cluster::{Command, State, view};
use icefield_pki::{ExpectedPeer, Identity, LocalToken};
use icefield_raft::{Group, Leader, MemberInfo, Timings};
use icefield_spec::Name;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// A server's Raft group, observations, keys and clients.
pub(crate) struct Context {
    pub(crate) group: Arc<Group>,
    pub(crate) leader_state: Arc<LeaderState>,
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
    pub(crate) overview: SharedOverview,
    pub(crate) extras: Extras,
    /// True when the server is shutting down. Long polls then return immediately.
    pub(crate) shutdown_signal: watch::Receiver<bool>,
    /// Locked by the one request that may wait for the observations in [`Self::inspect`].
    pub(crate) observation_lock: Mutex<()>,
    /// Locked while [`Self::inspect_snapshot`] has a copy of the observations.
    pub(crate) snapshot_lock: Arc<Mutex<()>>,
    /// The server's data directory.
    pub(crate) data: PathBuf,
    /// The HTTP clients for services outside the cluster.
    pub(crate) outside: ExternalClients,
}

impl Context {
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

    /// Returns the conditions of servers; none if this one is not the leader.
    pub(crate) async fn server_conditions(&self) -> Vec<NodeCondition> {
        let of_servers = |seen: &Observations| {
            let conditions = seen.node_conditions().all().iter();
            conditions.filter(|condition| matches!(condition.machine, Identity::Server(_))).cloned().collect()
        };
        self.leader_state.inspect(of_servers).await.unwrap_or_default()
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
        blocking(move || inspect(&state, seen.as_ref())).await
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
        blocking(move || {
            let _guard = turn;
            inspect(&state, seen.as_ref())
        })
        .await
    }
}

/// Replaces the cluster conditions reported by the monitoring task `source`.
pub(crate) async fn set_findings(context: &Context, source: FindingSource, conditions: Vec<Condition>) {
    // This fails only at the end of the term, or at its very start; every source reports again.
    let _ = context.leader_state.observe(|seen, now| seen.set_findings(source, conditions, now)).await;
}

/// Adds an event. Returns false if it was not committed.
pub(crate) async fn add_event(context: &Context, kind: EventKind, subject: String, message: String) -> bool {
    let notes = vec![(kind, subject, Line::from(message).into())];
    context.group.propose(Command::Note { at: context.clock.now(), notes }).await.is_ok()
}
