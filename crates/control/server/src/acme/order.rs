//! The order of one certificate, from the choice of the challenge to the stored result.

use std::sync::Arc;
use std::time::Duration;

use icefield_api::{Condition, ConditionKind, EventKind, Line, Severity};
use icefield_spec::SecretName;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::account::AcmeAccounts;
use super::lego::Lego;
use super::plan::WantedCertificate;
use super::record::{self, CertificateRecord, Issuance, OrderFailure};
use super::{AcmeError, challenge};
use crate::context::{Context, add_event};

const STORE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The state that concurrent orders share.
pub(super) struct CertificateIssuer {
    context: Arc<Context>,
    accounts: AcmeAccounts,
    lego: Lego,
    /// The error of the last write of a result.
    storage_error: Mutex<Option<String>>,
}

impl CertificateIssuer {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { context, accounts: AcmeAccounts::default(), lego: Lego::default(), storage_error: Mutex::default() }
    }

    /// Orders a certificate, and stores it or the failure.
    pub(super) async fn order(self: Arc<Self>, wanted: WantedCertificate) {
        let name = wanted.name();
        let (pem, dns_error) = self.obtain(&wanted).await;
        let now = self.context.clock.now();
        let mut record = wanted.record.clone();
        record.host.challenge = None;
        let previous = record.failure.take().filter(|failure| failure.inputs == wanted.inputs);
        let message = match pem.and_then(|pem| Ok((Issuance::of(&pem, name, &wanted.acme, now)?, pem))) {
            Ok((issued, pem)) => {
                record.issued = Some(issued);
                record.host.pem = Some(pem);
                format!("a certificate for {name} was issued")
            }
            Err(error) => {
                // Without a replica the CA was not asked, so there is no reason to back off.
                let retries = match previous {
                    Some(previous) if !matches!(error, AcmeError::NoReplica) || dns_error.is_some() => {
                        previous.retries + 1
                    }
                    _ => 0,
                };
                let error = error.to_string().into();
                let failure =
                    record.failure.insert(OrderFailure { error, dns_error, at: now, retries, inputs: wanted.inputs });
                let minutes = failure.backoff().get() / 60_000;
                format!("cannot obtain a certificate for {name}, retrying in {minutes} min: {}", failure.details())
            }
        };
        self.store(&wanted.secret, &record).await;
        add_event(&self.context, EventKind::Trust, format!("service {}", wanted.gateway), message).await;
    }

    /// Returns the chain and key as PEM, and the error of lego if it has failed.
    async fn obtain(&self, wanted: &WantedCertificate) -> (Result<String, AcmeError>, Option<Line>) {
        let mut dns_error = None;
        if let Some(dns) = wanted.acme.dns() {
            match self.lego.obtain(&self.context, wanted, dns).await {
                Ok(pem) => return (Ok(pem), None),
                Err(error) => dns_error = Some(Line::from(error.to_string())),
            }
            // Other names fall back to HTTP-01: a team's own domain is rarely in the operator's DNS account.
            if wanted.name().starts_with('*') {
                return (Err(AcmeError::Dns), dns_error);
            }
        }
        (Box::pin(challenge::obtain(&self.context, &self.accounts, wanted)).await, dns_error)
    }

    /// Retries until the record is stored. Giving up would repeat the order without any backoff.
    async fn store(&self, secret: &SecretName, record: &CertificateRecord) {
        while let Err(error) = record::store(&self.context, secret, record).await {
            *self.storage_error.lock() = Some(error.to_string());
            sleep(STORE_RETRY_DELAY).await;
        }
        *self.storage_error.lock() = None;
    }

    pub(super) fn storage_condition(&self) -> Option<Condition> {
        let message = self.storage_error.lock().clone()?;
        Some(Condition::new(ConditionKind::CertificateInvalid, Severity::Ticket, "cluster".into(), message))
    }
}
