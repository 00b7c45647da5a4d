//! Validation of ID tokens (OpenID Connect Core 1.0, section 3.1.3.7).

use icefield_api::{CiProvider, TrustedIssuer};
use openidconnect::core::{
    CoreGenderClaim, CoreIdTokenVerifier, CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm,
};
use openidconnect::{AdditionalClaims, ClaimsVerificationError, ClientId, Nonce};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::discovery::Metadata;
use super::{Discovery, OidcError, describe};
use crate::context::Context;

/// The tolerance for `nbf`, in seconds.
const CLOCK_SKEW: u64 = 60;

/// All non-standard claims, since a role binding can name any.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct OtherClaims(Map<String, Value>);

impl AdditionalClaims for OtherClaims {}

type IdToken =
    openidconnect::IdToken<OtherClaims, CoreGenderClaim, CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm>;

/// Returns the provider that a token claims to come from. The token must still pass [`verify`].
pub(crate) fn select_provider<'a>(providers: &'a [CiProvider], token: &str) -> Result<&'a CiProvider, OidcError> {
    let unverified = CoreIdTokenVerifier::new_insecure_without_verification();
    let claims = parse(token)?.into_claims(&unverified, any_nonce).map_err(|error| invalid(&error))?;
    let issuer = claims.issuer().as_str();
    let audiences: Vec<&str> = claims.audiences().iter().map(|audience| audience.as_str()).collect();
    let provider = providers.iter().find(|own| own.issuer == issuer && audiences.contains(&own.audience.as_str()));
    provider.ok_or_else(|| {
        OidcError::IdToken(format!("no CI provider has the issuer {issuer:?} and one of the audiences {audiences:?}"))
    })
}

/// Checks a token's signature, issuer, audience and validity, and its nonce if one is given. Returns its claims as a JSON object.
pub(crate) async fn verify(
    context: &Context,
    discovery: &Discovery,
    issuer: TrustedIssuer<'_>,
    token: &str,
    nonce: Option<&Nonce>,
) -> Result<Value, OidcError> {
    let token = parse(token)?;
    let check = |metadata: &Metadata| {
        let audience = ClientId::new(issuer.audience.into());
        // As a public client, it still rejects `none` and the HMAC algorithms.
        let verifier = CoreIdTokenVerifier::new_public_client(audience, metadata.issuer.clone(), metadata.keys.clone())
            .allow_any_alg()
            .set_other_audience_verifier_fn(|_| true);
        match nonce {
            Some(nonce) => token.claims(&verifier, nonce),
            None => token.claims(&verifier, any_nonce),
        }
    };
    let http = &context.outside;
    let mut result = check(&*discovery.get(http, issuer.url).await?);
    if let Err(ClaimsVerificationError::SignatureVerification(_)) = result {
        result = check(&*discovery.refresh(http, issuer.url).await?);
    }
    let claims = serde_json::to_value(result.map_err(|error| invalid(&error))?).map_err(|error| invalid(&error))?;
    let latest_start = context.clock.now().millis() / 1_000 + CLOCK_SKEW;
    if claims["nbf"].as_f64().is_some_and(|start| start > latest_start as f64) {
        return Err(OidcError::IdToken("the token is not valid yet".into()));
    }
    Ok(claims)
}

fn parse(token: &str) -> Result<IdToken, OidcError> {
    token.parse().map_err(|error| invalid(&error))
}

fn any_nonce(_: Option<&Nonce>) -> Result<(), String> {
    Ok(())
}

fn invalid(error: &dyn std::error::Error) -> OidcError {
    OidcError::IdToken(describe(error))
}
