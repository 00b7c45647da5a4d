//! The order of one certificate.

use std::time::Duration;

use icefield_spec::{Acme, AcmeChallenge, IssuedCertificate, IssuedCertificates, Timestamp};
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};

use super::AcmeError;
use crate::http::App;
use crate::monitoring::{ExternalError, run_command};

/// The timeout for the DNS hook, which waits for the record to propagate.
const DNS_HOOK_TIMEOUT: Duration = Duration::from_secs(300);
/// The maximum wait for each of a CA's decisions.
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(90));

/// An ACME order for one host name. Each has its own, so that a name that fails validation does not block the others.
pub(super) struct HostOrder {
    order: Order,
    /// The name and the value of the TXT record that DNS-01 needs.
    record: Option<[String; 2]>,
}

impl HostOrder {
    /// Places the order, and adds the challenge that the gateway must answer to `issued`.
    pub(super) async fn place(
        account: &Account,
        acme: &Acme,
        host: &str,
        issued: &mut IssuedCertificates,
    ) -> Result<Self, AcmeError> {
        let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(host.into())])).await?;
        let mut authorizations = order.authorizations();
        let mut authorization =
            authorizations.next().await.ok_or(AcmeError::Unexpected("returned no authorization"))??;
        // A CA reuses a recent authorization.
        if authorization.status == AuthorizationStatus::Valid {
            return Ok(Self { order, record: None });
        }
        let challenge =
            authorization.challenge(kind(acme)).ok_or(AcmeError::Unexpected("does not offer this challenge"))?;
        let response = challenge.key_authorization();
        let mut record = None;
        match acme.challenge {
            AcmeChallenge::Http => {
                issued.http.insert(challenge.token.clone(), response.as_str().into());
            }
            AcmeChallenge::TlsAlpn => {
                issued.tls_alpn.extend(response.digest().as_ref().try_into().map(|digest| (host.into(), digest)))
            }
            AcmeChallenge::Dns(_) => {
                record = Some([format!("_acme-challenge.{}.", host.trim_start_matches("*.")), response.dns_value()])
            }
        }
        Ok(Self { order, record })
    }

    /// Lets the CA check the challenge, and fetches the certificate.
    pub(super) async fn finish(mut self, app: &App, acme: &Acme) -> Result<IssuedCertificate, AcmeError> {
        self.change_record(app, acme, "present").await?;
        let proved = self.solve_challenges(acme).await;
        if let Err(error) = self.change_record(app, acme, "cleanup").await {
            tracing::warn!(%error, "cannot remove the DNS challenge record");
        }
        proved?;
        let key = self.order.finalize().await?;
        let chain = self.order.poll_certificate(&POLLING).await?;
        let renew = renewal_time(&chain).ok_or(AcmeError::Unexpected("returned no certificate"))?;
        // Otherwise a wrong clock would make the leader order certificates in a tight loop.
        if renew <= app.clock.now() {
            return Err(AcmeError::Unexpected(
                "returned a certificate that is about to expire; check the servers' clocks",
            ));
        }
        Ok(IssuedCertificate { pem: format!("{}\n{key}", chain.trim_end()), directory: acme.directory.clone(), renew })
    }

    async fn solve_challenges(&mut self, acme: &Acme) -> Result<(), AcmeError> {
        if let Some(mut authorization) = self.order.authorizations().next().await.transpose()?
            && authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(kind(acme))
        {
            challenge.set_ready().await?;
        }
        let status = self.order.poll_ready(&POLLING).await;
        if matches!(status, Ok(OrderStatus::Ready)) {
            return Ok(());
        }
        // The challenge has the reason that helps: which address was asked, and what it answered.
        if let Some(mut authorization) = self.order.authorizations().next().await.transpose()?
            && let Some(reason) =
                authorization.refresh().await?.challenges.iter().find_map(|one| one.error.as_ref()?.detail.clone())
        {
            return Err(AcmeError::Rejected(reason));
        }
        Err(status.map_or_else(Into::into, |_| AcmeError::Unexpected("did not validate the challenge")))
    }

    /// Runs the command for DNS-01 with the arguments that lego's provider `exec` uses: the action, the name and the value.
    async fn change_record(&self, app: &App, acme: &Acme, action: &str) -> Result<(), ExternalError> {
        let (AcmeChallenge::Dns(command), Some(record)) = (&acme.challenge, &self.record) else { return Ok(()) };
        let command = [command.as_slice(), &[action.to_owned()], record].concat();
        let ran = tokio::time::timeout(DNS_HOOK_TIMEOUT, run_command(&app.extras.dns_programs, &command, &[])).await;
        ran.unwrap_or(Err(ExternalError::Slow))
    }
}

const fn kind(acme: &Acme) -> ChallengeType {
    match acme.challenge {
        AcmeChallenge::Http => ChallengeType::Http01,
        AcmeChallenge::TlsAlpn => ChallengeType::TlsAlpn01,
        AcmeChallenge::Dns(_) => ChallengeType::Dns01,
    }
}

/// Returns the time at which two thirds of the life of the first certificate in `chain` are over.
fn renewal_time(chain: &str) -> Option<Timestamp> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(chain.as_bytes()).ok()?;
    let validity = pem.parse_x509().ok()?.validity().clone();
    let begins = validity.not_before.timestamp();
    let shutdown_signal = validity.not_after.timestamp();
    Some(Timestamp::from_millis(u64::try_from(begins + (shutdown_signal - begins) * 2 / 3).ok()? * 1_000))
}
