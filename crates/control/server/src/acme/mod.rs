//! Issuance and renewal of gateway certificates through ACME (RFC 8555), run by the leader.
//!
//! Everything that must outlive a leader is a secret: the accounts, and one `record` for each certificate. So they are sealed, are in
//! backups, and reach the gateway's nodes like any secret. The leader compares the records with the routes (`plan`), and starts a task for
//! each certificate that is due (`order`). Only that task writes the record. An order that an election interrupts is made again.

mod account;
mod budget;
mod challenge;
mod lego;
mod order;
mod plan;
mod record;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Condition, ConditionKind, Severity};
use icefield_cluster::State;
use icefield_cluster::observe::FindingSource;
use icefield_raft::{Leader, blocking};
use icefield_spec::{Millis, SecretName, Timestamp};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use self::budget::OrderBudgets;
use self::order::CertificateIssuer;
use self::plan::{CertificatePlan, WantedCertificate};
pub(crate) use self::status::certificate_statuses;
use crate::context::{Context, ExternalError, set_findings};
use crate::error::ApiError;

/// The minimum time between two passes.
const TICK: Duration = Duration::from_millis(500);
/// The maximum time between two passes.
const RESYNC_INTERVAL: Millis = Millis::new(60_000);
/// The maximum number of orders that start in one pass, because CAs limit the requests per second.
const MAX_STARTS: usize = 4;
/// The maximum number of concurrent orders.
const MAX_ORDERS: usize = 64;
const MAX_ORDERS_PER_TEAM: usize = 16;

/// The reason why a certificate was not issued.
#[derive(Debug, thiserror::Error)]
enum AcmeError {
    #[error("{0}")]
    Protocol(#[from] instant_acme::Error),
    #[error("{0}")]
    External(#[from] ExternalError),
    #[error("the ACME server returned an error: {0}")]
    Rejected(String),
    #[error("the ACME server {0}")]
    Unexpected(&'static str),
    #[error("no replica of the gateway is healthy")]
    NoReplica,
    #[error("the DNS-01 challenge failed")]
    Dns,
    #[error("cannot store ACME data in the cluster state: {0}")]
    Storage(String),
}

impl From<ApiError> for AcmeError {
    fn from(error: ApiError) -> Self {
        Self::Storage(error.message().into())
    }
}

impl From<serde_json::Error> for AcmeError {
    fn from(error: serde_json::Error) -> Self {
        Self::Storage(error.to_string())
    }
}

/// The orders of one term. Dropping it cancels them.
struct OrderScheduler {
    issuer: Arc<CertificateIssuer>,
    tasks: JoinSet<()>,
    /// The team and the task of each running order, by its secret.
    running: BTreeMap<SecretName, (Option<String>, AbortHandle)>,
    budgets: OrderBudgets,
}

/// Manages certificates whenever this server is the leader, until cancelled.
#[tracing::instrument(name = "acme", skip_all)]
pub(crate) async fn run(context: Arc<Context>) {
    let mut leader = context.group.leader();
    while let Ok(term) = leader.wait_for(|leader| matches!(leader, Leader::Me(_))).await.map(|term| term.clone()) {
        tokio::select! {
            _ = leader.wait_for(|leader| *leader != term) => {}
            () = run_as_leader(&context) => {}
        }
    }
    // Never return: at shutdown, the server assumes that the first task to finish is the HTTP listener.
    std::future::pending::<()>().await;
}

async fn run_as_leader(context: &Arc<Context>) {
    let mut scheduler = OrderScheduler {
        issuer: Arc::new(CertificateIssuer::new(Arc::clone(context))),
        tasks: JoinSet::new(),
        running: BTreeMap::new(),
        budgets: OrderBudgets::default(),
    };
    loop {
        sleep(TICK).await;
        // This comes first, so that the state has the results of all orders that count as finished.
        while scheduler.tasks.try_join_next().is_some() {}
        scheduler.running.retain(|_, (_, task)| !task.is_finished());
        let Ok(state) = context.state().await else { continue };
        let spec = state.spec_unless_standby().cloned();
        let secrets = Arc::clone(&state.secrets);
        let next_pass = scheduler.pass(context, state).await;
        while context.clock.now() < next_pass && scheduler.tasks.try_join_next().is_none() {
            let state = context.group.state().await;
            let is_same_spec = state.spec_unless_standby().map(Arc::as_ptr) == spec.as_ref().map(Arc::as_ptr);
            if !is_same_spec || !Arc::ptr_eq(&state.secrets, &secrets) {
                break;
            }
            sleep(TICK).await;
        }
    }
}

impl OrderScheduler {
    /// Starts the orders that are due, deletes obsolete records and reports conditions. Returns the time of the next pass.
    async fn pass(&mut self, context: &Arc<Context>, state: Arc<State>) -> Timestamp {
        let now = context.clock.now();
        let mut next_pass = now + RESYNC_INTERVAL;
        let reader = Arc::clone(context);
        let plan = blocking(move || CertificatePlan::of(&state, &record::load_all(&reader, &state)?, now)).await;
        let Ok(Some(plan)) = plan else { return next_pass };
        let mut conditions: Vec<Condition> = plan.wanted.iter().flat_map(|wanted| wanted.conditions(now)).collect();
        let mut started = 0;
        for wanted in plan.wanted {
            if wanted.due() > now || started == MAX_STARTS {
                next_pass = next_pass.min(wanted.due());
            } else if self.has_capacity(&wanted) {
                if let Some(team) = &wanted.team
                    && !wanted.is_routine_renewal()
                    && !self.budgets.spend(team, now)
                {
                    let message =
                        format!("the certificate for {} is queued: {team} has ordered too many", wanted.name());
                    conditions.extend(wanted.owner_conditions(
                        ConditionKind::CertificateInvalid,
                        Severity::Ticket,
                        &message,
                    ));
                    continue;
                }
                self.start(wanted);
                started += 1;
            }
        }
        for secret in plan.obsolete {
            if !self.running.contains_key(&secret)
                && let Err(error) = record::remove(context, secret).await
            {
                tracing::warn!(%error, "cannot delete an unused certificate");
            }
        }
        conditions.extend(self.issuer.storage_condition());
        // The status keeps the first condition of each kind and subject.
        conditions.sort_by_key(|condition| std::cmp::Reverse(condition.severity));
        set_findings(context, FindingSource::Acme, conditions).await;
        next_pass
    }

    fn has_capacity(&self, wanted: &WantedCertificate) -> bool {
        !self.running.contains_key(&wanted.secret)
            && self.running.len() < MAX_ORDERS
            && self.running.values().filter(|(team, _)| *team == wanted.team).count() < MAX_ORDERS_PER_TEAM
    }

    fn start(&mut self, wanted: WantedCertificate) {
        let secret = wanted.secret.clone();
        let team = wanted.team.clone();
        let task = self.tasks.spawn(Arc::clone(&self.issuer).order(wanted));
        self.running.insert(secret, (team, task));
    }
}
