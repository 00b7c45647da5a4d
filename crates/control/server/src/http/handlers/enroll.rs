use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use icefield_api::{EnrollRequest, EnrollResponse, ErrorCode, RenewRequest, RenewResponse, SCHEMA};
use icefield_cluster::access::Credentials;
use icefield_cluster::state::{
    Author, JoinRecord, Proposal, Rejection, Renewal, Trust, TrustRejection, TrustStep, VALIDITY,
};
use icefield_cluster::{Applied, Command, State as Agreed};
use icefield_pki::{Bundle, CertificateAuthority, Chain, Identity, JoinToken, PkiError, SigningRequest};
use icefield_secrets::VaultError;
use icefield_spec::{MachineFacts, Revision, Timestamp};

use crate::error::{ApiError, outcome_to_result};
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;

/// Issues a machine's first certificate.
pub(crate) async fn enroll(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<EnrollRequest>,
) -> Result<Json<EnrollResponse>, ApiError> {
    let EnrollRequest { token, request, identity, facts } = body.parse().await?;
    let token: JoinToken =
        token.parse().map_err(|error| ApiError::new(ErrorCode::Unauthenticated, format!("{error}")))?;
    let hash = Revision::of(&request);
    let now = app.clock.now();
    let state = app.state().await?;
    let record = state.trust.verify_join_token(&token, hash, now).map_err(Rejection::from)?;
    if facts.as_ref().and_then(|facts| facts.zone.as_deref()).is_some_and(|zone| !MachineFacts::is_zone(zone)) {
        return Err(ApiError::invalid("the machine's zone is not a valid label value"));
    }
    if !record.has_served(hash) {
        let (identity, _reserved) = match (identity, &record.pool) {
            (Some(identity), _) => (identity, None),
            (None, Some(grant)) => {
                let reserved =
                    app.joining_names.reserve(&app.group, &grant.pool.name).await.map_err(Rejection::from)?;
                (Identity::Node(reserved.name().clone()), Some(reserved))
            }
            (None, None) => {
                return Err(ApiError::invalid("a machine name is required, because this join token is not for a pool"));
            }
        };
        record.allows(&identity).map_err(Rejection::from)?;
        let chain = issue(&app, &state, &request, &identity, (now, state.trust.earliest_not_before(&identity)))?;
        let step = TrustStep::Join { token: token.id(), request: hash, chain: chain.clone(), facts };
        let author =
            Author { actor: format!("join token {}", token.id()), subject: identity.to_string(), ..sender.author };
        let command = Command::Trust { at: now, step };
        let applied =
            app.group.try_propose(Proposal { command, request: None, author: Some(author), clock_error: None }).await?;
        if let Applied::Done(_) = applied {
            return build_response(&*app.group.state().await, chain);
        }
        outcome_to_result(applied)?;
    }
    // The response follows the state, because another request of the same machine may have come first.
    let state = app.group.state().await;
    let chain = match state.trust.join_tokens.get(&token.id()) {
        Some(JoinRecord { used: Some(used), .. }) => used.chain.clone(),
        Some(JoinRecord { pool: Some(grant), .. }) if let Some(name) = grant.joined.get(&hash) => {
            first_certificate(&app, &state, &request, Identity::Node(name.clone()))?
        }
        _ => return Err(Rejection::from(TrustRejection::JoinTokenRevoked).into()),
    };
    build_response(&state, chain)
}

fn build_response(state: &Agreed, chain: Chain) -> Result<Json<EnrollResponse>, ApiError> {
    Ok(Json(EnrollResponse {
        schema: SCHEMA,
        identity: chain.identity().clone(),
        chain,
        bundle: bundle(&state.trust)?,
    }))
}

/// Issues the first certificate of an enrolled machine again, with the same times. The state does not keep those of a pool's
/// thousands of machines.
fn first_certificate(
    app: &App,
    state: &Agreed,
    request: &SigningRequest,
    identity: Identity,
) -> Result<Chain, ApiError> {
    let Some(enrolment) = state.trust.enrolled.get(&identity) else {
        return Err(Rejection::from(TrustRejection::NotEnrolled(identity)).into());
    };
    let chain = issue(app, state, request, &identity, (Timestamp::EPOCH, enrolment.starts))?;
    match enrolment.recognises(chain.key()) {
        true => Ok(chain),
        false => Err(Rejection::from(TrustRejection::Replaced(identity)).into()),
    }
}

/// Issues a machine's next certificate, and records what the machine reports about its current one.
pub(crate) async fn renew(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<RenewRequest>,
) -> Result<Json<RenewResponse>, ApiError> {
    let RenewRequest { bundle: has, request } = body.parse().await?;
    let Credentials::Certificate { identity, authority, starts: shown, key } = sender.presented else {
        return Err(ApiError::invalid("renewal requires a client certificate"));
    };
    let now = app.clock.now();
    let state = app.state().await?;
    let first = state.trust.enrolled.get(&identity).map_or(Timestamp::EPOCH, |enrolment| enrolment.starts);
    let chain = request.map(|request| issue(&app, &state, &request, &identity, (now, first))).transpose()?;
    let renewal = chain.as_ref().map(|chain| Renewal { shown, next: chain.starts(), key: chain.key() });
    if renewal.is_some() || !state.trust.knows(&identity, authority, has) {
        if !app.renewal_limits.lock().take(&identity, now) {
            return Err(ApiError::new(
                ErrorCode::Overloaded,
                format!("{identity} exceeded the rate limit for certificate renewals"),
            ));
        }
        // Server renewals are audited: they are rare, and a rogue server could do the most harm. The renewals of thousands of nodes would
        // flood the audit log.
        let author = (renewal.is_some() && matches!(identity, Identity::Server(_))).then_some(sender.author);
        let step = TrustStep::Report { identity, authority, bundle: has, key, renewal };
        let proposal = Proposal { command: Command::Trust { at: now, step }, request: None, author, clock_error: None };
        outcome_to_result(app.group.try_propose(proposal).await?)?;
    }
    let state = app.group.state().await;
    let bundle = bundle(&state.trust)?;
    let revoked = state.trust.revoked.clone();
    Ok(Json(RenewResponse { schema: SCHEMA, chain, bundle, revoked }))
}

/// Issues a certificate for the time from `now` on. Its validity starts no earlier than `first`, even if this server's
/// clock is behind that of the server that issued the previous certificate.
fn issue(
    app: &App,
    state: &Agreed,
    request: &SigningRequest,
    identity: &Identity,
    (now, first): (Timestamp, Timestamp),
) -> Result<Chain, ApiError> {
    let signer = app.vault.signer(state).map_err(no_signer)?.ok_or_else(no_trust)?;
    let from = now.max(first + CertificateAuthority::BACKDATE.into());
    signer.issue(request, identity, VALIDITY, from).map_err(invalid_csr)
}

/// Explains why no certificate was issued.
pub(crate) fn invalid_csr(error: PkiError) -> ApiError {
    match error {
        PkiError::RejectedRequest(_) => ApiError::invalid(error.to_string()),
        other => ApiError::new(ErrorCode::Internal, other.to_string()),
    }
}

/// Explains why the CA's private key cannot be opened.
pub(crate) fn no_signer(error: VaultError) -> ApiError {
    match error {
        VaultError::DecryptionFailed => {
            let message = "this server cannot decrypt the CA private key yet; try again in a moment";
            ApiError::new(ErrorCode::Unavailable, message)
        }
        VaultError::Lost => {
            let message =
                "no server can decrypt the CA private key any more; create a new CA with `icefield auth ca rotate`";
            ApiError::new(ErrorCode::Conflict, message)
        }
        VaultError::Corrupt | VaultError::NoRandomness => {
            ApiError::new(ErrorCode::Internal, format!("cannot load the CA private key: {error}"))
        }
    }
}

fn bundle(trust: &Trust) -> Result<Bundle, ApiError> {
    trust.bundle.clone().ok_or_else(no_trust)
}

/// Returns the failure for a cluster without certificates.
pub(crate) fn no_trust() -> ApiError {
    Rejection::from(TrustRejection::NoCertificates).into()
}
