//! The secret that holds one certificate and the state of its orders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use icefield_api::{Line, SecretValue};
use icefield_backoff::Backoff;
use icefield_cluster::state::{SecretId, SecretStep};
use icefield_cluster::{Command, State};
use icefield_pki::SiteCertificate;
use icefield_spec::{Acme, AcmeHost, Millis, Revision, SecretName, Timestamp};
use serde::{Deserialize, Serialize};

use super::AcmeError;
use crate::context::{Context, set_own_secret};
use crate::error::ApiError;

/// The first retry delay. It doubles, which stays within Let's Encrypt's limit: five failures, and then one in twelve minutes.
const BACKOFF: Backoff = Backoff::new(Duration::from_mins(1), Duration::from_hours(4));

/// The content of a certificate's secret. Agents read it as an [`AcmeHost`].
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct CertificateRecord {
    #[serde(flatten)]
    pub(super) host: AcmeHost,
    pub(super) issued: Option<Issuance>,
    /// The outcome of the last order, unless it succeeded.
    pub(super) failure: Option<OrderFailure>,
}

/// The metadata of an issued certificate.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Issuance {
    /// The URL of the CA's directory.
    pub(super) directory: String,
    pub(super) issuer: String,
    /// The renewal time, at two thirds of the lifetime.
    pub(super) renew: Timestamp,
    pub(super) expires: Timestamp,
}

/// A failed order.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct OrderFailure {
    pub(super) error: Line,
    /// The error of lego. Tenants do not see it, because it describes the operator's DNS account.
    pub(super) dns_error: Option<Line>,
    pub(super) at: Timestamp,
    /// The number of consecutive failures before this one.
    pub(super) retries: u32,
    /// The hash of the order's settings. Changing them bypasses the backoff.
    pub(super) inputs: Revision,
}

impl Issuance {
    /// Checks a CA's response for the name `host`.
    pub(super) fn of(pem: &str, host: &str, acme: &Acme, now: Timestamp) -> Result<Self, AcmeError> {
        let site =
            SiteCertificate::from_pem(pem).map_err(|_| AcmeError::Unexpected("returned no usable certificate"))?;
        if !site.covers(host) {
            return Err(AcmeError::Unexpected("returned a certificate for another name"));
        }
        let renew = site.not_after - (site.not_after - site.not_before) / 3;
        // Otherwise a wrong clock would make the leader order certificates in a tight loop.
        if renew <= now {
            return Err(AcmeError::Unexpected(
                "returned a certificate that is about to expire; check the servers' clocks",
            ));
        }
        Ok(Self { directory: acme.directory.clone(), issuer: site.issuer, renew, expires: site.not_after })
    }
}

impl OrderFailure {
    pub(super) fn backoff(&self) -> Millis {
        BACKOFF.exact_delay(self.retries).into()
    }

    /// Returns the reason for operators.
    pub(super) fn details(&self) -> String {
        match &self.dns_error {
            Some(dns_error) => format!("{}; {dns_error}", self.error),
            None => self.error.to_string(),
        }
    }
}

/// Returns the records of all gateways by their secrets; `None` if this server cannot decrypt them.
pub(super) fn load_all(context: &Context, state: &State) -> Option<BTreeMap<SecretName, CertificateRecord>> {
    let secrets = state.secrets.with_prefix(&format!("{}-", Acme::SECRET));
    load(context, state, secrets.into_iter().map(|id| id.name.clone()).collect())
}

/// Returns the records in those of `secrets` that exist; `None` if this server cannot decrypt them.
pub(super) fn load(
    context: &Context,
    state: &State,
    secrets: BTreeSet<SecretName>,
) -> Option<BTreeMap<SecretName, CertificateRecord>> {
    let key = context.vault.cluster_key(state).ok()?;
    let decrypt = |name: SecretName| {
        let id = SecretId { namespace: None, name };
        let value = key.as_ref()?.open(&id.to_string(), &state.secrets.newest(&id)?.1.sealed).ok()?;
        Some((id.name, serde_json::from_slice(value.reveal()).ok()?))
    };
    Some(secrets.into_iter().filter_map(decrypt).collect())
}

pub(super) async fn store(context: &Context, secret: &SecretName, value: &impl Serialize) -> Result<(), AcmeError> {
    let value = SecretValue::from(serde_json::to_vec(value)?);
    Ok(set_own_secret(context, secret.clone(), &value, "acme").await?)
}

pub(super) async fn remove(context: &Context, secret: SecretName) -> Result<(), AcmeError> {
    let step = SecretStep::Remove { id: SecretId { namespace: None, name: secret }, force: true };
    context.group.propose(Command::Secret { at: context.clock.now(), step }).await.map_err(ApiError::from)?;
    Ok(())
}
