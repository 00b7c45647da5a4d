//! Issuance and renewal of gateway certificates through ACME (RFC 8555), run by the leader.
//!
//! Everything that must outlive a leader is a secret: the accounts, and for each gateway its certificates with the open challenges. So
//! they are sealed, are in backups, and reach the gateway's nodes like any secret. An order that an election interrupts is made again.

mod account;
mod order;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Condition, ConditionKind, EventKind, NodeState, ReplicaState, SecretValue, Severity};
use icefield_cluster::observe::FindingSource;
use icefield_cluster::state::SecretId;
use icefield_raft::Leader;
use icefield_spec::{Acme, AcmeChallenge, Gateway, IssuedCertificates, Name, ServiceName};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use self::order::HostOrder;
use crate::http::{ApiError, App, set_own_secret};
use crate::monitoring::{ExternalError, add_event, secret, set_findings};

/// The initial backoff for a host name. It quadruples with each failure, which stays within Let's Encrypt's limit of five failures an hour.
const MIN_BACKOFF: Duration = Duration::from_secs(60);
const MAX_BACKOFF: Duration = Duration::from_secs(4 * 3_600);
/// The maximum number of host names that are ordered together.
const BATCH: usize = 10;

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
    #[error("cannot read or write ACME data in the cluster state")]
    Cluster,
}

impl From<ApiError> for AcmeError {
    fn from(_: ApiError) -> Self {
        Self::Cluster
    }
}

/// The retry state of one host name.
struct Backoff {
    /// The ACME settings of the failed attempt. Changing them bypasses the backoff.
    acme: Acme,
    error: String,
    delay: Duration,
    until: Instant,
}

/// One issuance pass for a gateway.
struct Round<'a> {
    app: &'a Arc<App>,
    name: &'a ServiceName,
    acme: &'a Acme,
    secret: Name,
    failures: &'a mut BTreeMap<String, Backoff>,
}

/// Manages certificates whenever this server is the leader, until cancelled.
#[tracing::instrument(name = "acme", skip_all)]
pub(crate) async fn run(app: Arc<App>) {
    let mut leader = app.group.leader();
    while let Ok(term) = leader.wait_for(|leader| matches!(leader, Leader::Me(_))).await.map(|term| term.clone()) {
        tokio::select! {
            _ = leader.wait_for(|leader| *leader != term) => {}
            () = run_as_leader(&app) => {}
        }
    }
    // Never return: at shutdown, the server assumes that the first task to finish is the HTTP listener.
    std::future::pending::<()>().await;
}

async fn run_as_leader(app: &Arc<App>) {
    let mut failures: BTreeMap<ServiceName, BTreeMap<String, Backoff>> = BTreeMap::new();
    loop {
        sleep(Duration::from_secs(2)).await;
        // The failed orders of a standby would use up the original's rate limits.
        let Some(spec) = app.group.state().await.spec_unless_standby().cloned() else { continue };
        for (name, gateway) in spec.gateways() {
            let Some((acme, secret)) = gateway.acme(name) else { continue };
            Round { app, name, acme, secret, failures: failures.entry(name.clone()).or_default() }.run(gateway).await;
        }
        failures.retain(|name, _| spec.gateways().any(|(own, gateway)| own == name && gateway.acme(name).is_some()));
        set_findings(app, FindingSource::Acme, failures.iter().filter_map(condition).collect()).await;
    }
}

/// Returns the condition of a gateway whose last order for a host name has failed.
fn condition((gateway, failures): (&ServiceName, &BTreeMap<String, Backoff>)) -> Option<Condition> {
    let (host, Backoff { error, .. }) = failures.first_key_value()?;
    let message = format!("gateway {gateway} cannot obtain a certificate for {host}: {error}");
    Some(Condition::new(ConditionKind::CertificateInvalid, Severity::Ticket, format!("service/{gateway}"), message))
}

impl Round<'_> {
    async fn run(mut self, gateway: &Gateway) {
        let Ok(mut issued) = load::<IssuedCertificates>(self.app, &self.secret).await else { return };
        let hosts = gateway.hosts();
        self.failures.retain(|host, failure| hosts.contains(host.as_str()) && failure.acme == *self.acme);
        let is_due = |host: &&str| {
            let known = issued.certificates.get(*host).filter(|known| known.directory == self.acme.directory);
            known.is_none_or(|known| known.renew <= self.app.clock.now())
                && self.failures.get(*host).is_none_or(|failure| failure.until <= Instant::now())
        };
        let due: Vec<&str> = hosts.iter().copied().filter(is_due).take(BATCH).collect();
        if due.is_empty() {
            return;
        }
        if !self.is_ready().await {
            // The status of a large cluster is too expensive to be asked for all the time.
            return sleep(Duration::from_secs(3)).await;
        }
        // The certificate of a route that is gone is kept for a while, because CAs limit how often they issue the same one.
        let mut room = Acme::MAX_HOSTS / 2;
        issued.certificates.retain(|host, known| {
            let is_kept = known.renew > self.app.clock.now() && room > 0;
            room -= usize::from(is_kept && !hosts.contains(host.as_str()));
            is_kept || hosts.contains(host.as_str())
        });
        let mut open: BTreeSet<&str> = due.iter().copied().collect();
        if let Err(error) = self.issue(&mut issued, &mut open).await {
            for host in open {
                self.fail(host, &error).await;
            }
        }
    }

    /// Orders the certificates for the hosts in `open`, and takes each out of it once its result is reported.
    async fn issue(&mut self, issued: &mut IssuedCertificates, open: &mut BTreeSet<&str>) -> Result<(), AcmeError> {
        let account = account::of(self.app, self.acme).await?;
        let mut orders = Vec::new();
        (issued.http, issued.tls_alpn) = Default::default();
        for host in open.clone() {
            match HostOrder::place(&account, self.acme, host, issued).await {
                Ok(order) => orders.push((host, order)),
                Err(error) => {
                    open.remove(host);
                    self.fail(host, &error).await;
                }
            }
        }
        if !issued.http.is_empty() || !issued.tls_alpn.is_empty() {
            store(self.app, &self.secret, issued).await?;
            self.wait_for_nodes().await;
        }
        for (host, order) in orders {
            match order.finish(self.app, self.acme).await {
                Ok(certificate) => {
                    issued.certificates.insert(host.into(), certificate);
                    store(self.app, &self.secret, issued).await?;
                    self.failures.remove(host);
                    self.record_event(format!("a certificate for {host} was issued")).await;
                }
                Err(error) => self.fail(host, &error).await,
            }
            open.remove(host);
        }
        Ok(())
    }

    /// True if a replica can serve challenges, and all running ones have their node's latest config. CAs rate-limit failed validations.
    async fn is_ready(&self) -> bool {
        if matches!(self.acme.challenge, AcmeChallenge::Dns(_)) {
            return true;
        }
        let Ok(status) = self.app.status(self.app.group.state().await).await else { return false };
        let replicas =
            status.services.iter().filter(|service| service.name == *self.name).flat_map(|service| &service.replicas);
        let healthy = replicas.filter(|replica| replica.state == ReplicaState::Healthy);
        let names: BTreeSet<&Name> = healthy.filter_map(|replica| replica.node.as_ref()).collect();
        let mut nodes = status.nodes.iter().filter(|node| node.state == NodeState::Ready && names.contains(&node.name));
        !names.is_empty() && nodes.all(|node| node.applied == Some(node.generation))
    }

    /// Waits until the replicas have the challenges.
    async fn wait_for_nodes(&self) {
        for _ in 0..15 {
            if self.is_ready().await {
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        // An agent fetches the secret after the node config, and debounces changes before it writes them.
        sleep(Duration::from_secs(3)).await;
    }

    async fn fail(&mut self, host: &str, error: &AcmeError) {
        let delay = self.failures.get(host).map_or(MIN_BACKOFF, |failure| (failure.delay * 4).min(MAX_BACKOFF));
        self.failures.insert(
            host.into(),
            Backoff { acme: self.acme.clone(), error: error.to_string(), delay, until: Instant::now() + delay },
        );
        self.record_event(format!(
            "cannot obtain a certificate for {host}, retrying in {} min: {error}",
            delay.as_secs() / 60
        ))
        .await;
    }

    async fn record_event(&self, message: String) {
        add_event(self.app, EventKind::Trust, format!("service {}", self.name), message).await;
    }
}

/// Reads one of the servers' own secrets. One that does not exist or has another format gives the default.
async fn load<T: DeserializeOwned + Default>(app: &App, name: &Name) -> Result<T, AcmeError> {
    if app.group.state().await.secrets.newest(&SecretId { namespace: None, name: name.clone() }).is_none() {
        return Ok(T::default());
    }
    let value = secret(app, name).await.map_err(|_| AcmeError::Cluster)?;
    Ok(serde_json::from_slice(value.reveal()).unwrap_or_default())
}

async fn store(app: &App, name: &Name, value: &impl Serialize) -> Result<(), AcmeError> {
    let value = SecretValue::from(serde_json::to_vec(value).map_err(|_| AcmeError::Cluster)?);
    Ok(set_own_secret(app, name.clone(), &value, "acme").await?)
}
