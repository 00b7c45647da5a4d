//! HTTP-01 and TLS-ALPN-01: the challenges to which the gateway responds.

use std::time::Duration;

use futures_util::future::join_all;
use icefield_client::{read_body, send_untrusted};
use icefield_cluster::view;
use icefield_spec::{AcmeChallenge, Gateway, PendingChallenge, ServiceName};
use instant_acme::{AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy};
use reqwest::Method;
use tokio::time::{Instant, sleep, timeout};

use super::account::AcmeAccounts;
use super::plan::WantedCertificate;
use super::{AcmeError, record};
use crate::context::{Context, ExternalError};

/// The maximum wait for each of a CA's decisions.
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(90));
/// The maximum wait for a healthy replica, and for the replicas to serve a challenge.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time after which a replica that the leader cannot reach is assumed to serve a challenge. The CA may well reach it.
const UNREACHABLE_GRACE: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of replicas that are checked.
const MAX_CHECKED: usize = 16;

/// Orders a certificate. Returns its chain and key as PEM.
pub(super) async fn obtain(
    context: &Context,
    accounts: &AcmeAccounts,
    wanted: &WantedCertificate,
) -> Result<String, AcmeError> {
    let replicas =
        timeout(GATEWAY_TIMEOUT, replica_urls(context, &wanted.gateway)).await.map_err(|_| AcmeError::NoReplica)?;
    let account = accounts.get(context, &wanted.acme).await?;
    let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(wanted.name().into())])).await?;
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await.ok_or(AcmeError::Unexpected("returned no authorization"))??;
    // A CA reuses a recent authorization.
    if authorization.status == AuthorizationStatus::Pending {
        let kind = match wanted.acme.challenge {
            AcmeChallenge::TlsAlpn => ChallengeType::TlsAlpn01,
            AcmeChallenge::Http | AcmeChallenge::Dns(_) => ChallengeType::Http01,
        };
        let mut challenge =
            authorization.challenge(kind).ok_or(AcmeError::Unexpected("does not offer this challenge"))?;
        let response = challenge.key_authorization();
        let pending = PendingChallenge {
            token: challenge.token.clone(),
            key_authorization: response.as_str().into(),
            digest: response.digest().as_ref().try_into().unwrap_or_default(),
        };
        let mut record = wanted.record.clone();
        record.host.challenge = Some(pending.clone());
        record::store(context, &wanted.secret, &record).await?;
        // CAs validate only once, and limit the failures.
        join_all(replicas.iter().map(|url| wait_until_served(context, url, &pending))).await;
        challenge.set_ready().await?;
    }
    wait_for_validation(&mut order).await?;
    let key = order.finalize().await?;
    let chain = order.poll_certificate(&POLLING).await?;
    Ok(format!("{}\n{key}", chain.trim_end()))
}

/// Waits until the gateway has healthy replicas, and returns their HTTP origins.
async fn replica_urls(context: &Context, gateway: &ServiceName) -> Vec<String> {
    loop {
        let state = context.group.state().await;
        let endpoints = context.leader_state.inspect(|seen| view::endpoints(&state, seen, gateway).endpoints).await;
        let mut urls = Vec::new();
        for endpoint in endpoints.unwrap_or_default().into_iter().take(MAX_CHECKED) {
            let host =
                if endpoint.address.contains(':') { format!("[{}]", endpoint.address) } else { endpoint.address };
            urls.extend(endpoint.ports.get(Gateway::HTTP).map(|port| format!("http://{host}:{port}")));
        }
        if !urls.is_empty() {
            return urls;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until a replica has a challenge. It serves both kinds at once, so HTTP also tells about TLS-ALPN-01.
async fn wait_until_served(context: &Context, origin: &str, challenge: &PendingChallenge) {
    let start = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let limit = match is_served(context, origin, challenge).await {
            Ok(true) => return,
            Ok(false) => GATEWAY_TIMEOUT,
            Err(_) => UNREACHABLE_GRACE,
        };
        if start.elapsed() > limit {
            return;
        }
    }
}

async fn is_served(context: &Context, origin: &str, challenge: &PendingChallenge) -> Result<bool, ExternalError> {
    let url = format!("{origin}/.well-known/acme-challenge/{}", challenge.token);
    let response = send_untrusted(context.outside.request(Method::GET, &url).await?).await?;
    Ok(read_body(response, 1 << 10).await? == challenge.key_authorization)
}

async fn wait_for_validation(order: &mut Order) -> Result<(), AcmeError> {
    let status = order.poll_ready(&POLLING).await;
    if matches!(status, Ok(OrderStatus::Ready)) {
        return Ok(());
    }
    // The challenge has the reason that helps: which address was asked, and its response.
    if let Some(mut authorization) = order.authorizations().next().await.transpose()?
        && let Some(reason) =
            authorization.refresh().await?.challenges.iter().find_map(|one| one.error.as_ref()?.detail.clone())
    {
        return Err(AcmeError::Rejected(reason));
    }
    Err(status.map_or_else(Into::into, |_| AcmeError::Unexpected("did not validate the challenge")))
}
