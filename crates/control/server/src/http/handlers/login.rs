//! Single sign-on: its configuration, and the exchange of OpenID Connect grants for session tokens.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use icefield_api::{
    DeviceAuthorization, Done, ErrorCode, GrantedRole, Line, LoginGrant, LoginOptions, LoginRequest, LoginResponse,
    Role, SCHEMA, SSO_USER_PREFIX, SecretValue, SessionToken, SsoConfig, TokenVerifier, TrustedIssuer, UserProvider,
};
use icefield_cluster::Command;
use icefield_cluster::state::{Author, Secret, SsoSession, TrustStep, UserRecord};
use icefield_listen::network;
use icefield_pki::UserToken;
use icefield_spec::{Name, Revision, SSO_CLIENT_SECRET};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::enroll::no_trust;
use super::secrets::secret_name;
use super::trust::change_trust;
use crate::context::secret;
use crate::error::{ApiError, AuditedDenial, outcome_to_result};
use crate::http::app::{App, name};
use crate::http::auth::guard::audit_denial;
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::write::JsonWrite;
use crate::oidc::{self, DevicePoll, OidcError, UserLogin};

/// Limits the requests that unauthenticated clients make this server send to the provider, which has rate limits of its own.
#[derive(Default)]
pub(crate) struct LoginLimiter(Mutex<Vec<(Instant, IpAddr)>>);

impl LoginLimiter {
    const WINDOW: Duration = Duration::from_secs(5);
    const MAX_IN_TOTAL: usize = 500;
    const MAX_PER_NETWORK: usize = 10;

    /// Counts a request from the IP address `from`, or rejects it.
    fn admit(&self, from: &str) -> Result<(), ApiError> {
        let source = network(from.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into()));
        let mut recent = self.0.lock();
        recent.retain(|(at, _)| at.elapsed() < Self::WINDOW);
        let own = recent.iter().filter(|(_, other)| *other == source).count();
        if recent.len() >= Self::MAX_IN_TOTAL || own >= Self::MAX_PER_NETWORK {
            return Err(ApiError::overloaded("too many logins"));
        }
        recent.push((Instant::now(), source));
        Ok(())
    }
}

/// Returns the single sign-on configuration.
pub(crate) async fn config(State(app): State<Arc<App>>) -> Result<Json<SsoConfig>, ApiError> {
    Ok(Json(SsoConfig::clone(&app.state().await?.trust.sso)))
}

/// Replaces the single sign-on configuration.
pub(crate) async fn configure(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<SsoConfig>,
) -> Result<Json<Done>, ApiError> {
    let config: SsoConfig = body.parse().await?;
    config.validate().map_err(|error| ApiError::invalid(error.to_string()))?;
    let state = app.state().await?;
    // Known issuers are not contacted, so that a binding can be removed while its provider is down.
    let known: BTreeSet<&str> = state.trust.sso.issuers().map(|issuer| issuer.url).collect();
    let wanted: BTreeSet<&str> = config.issuers().map(|issuer| issuer.url).collect();
    for issuer in &wanted - &known {
        app.discovery.get(&app.outside, issuer).await?;
    }
    change_trust(&app, &write, TrustStep::ConfigureSso { config: config.into() }).await?;
    Ok(Json(Done { schema: SCHEMA }))
}

/// Returns the URL at which a login in a browser begins.
pub(crate) async fn options(State(app): State<Arc<App>>) -> Result<Json<LoginOptions>, ApiError> {
    let authorization_url = match &app.group.state().await.trust.sso.users {
        Some(provider) => Some(user_login(&app, provider).await?.authorization_url()?),
        None => None,
    };
    Ok(Json(LoginOptions { authorization_url }))
}

/// Starts a login with a device code.
pub(crate) async fn authorize_device(
    State(app): State<Arc<App>>,
    sender: Sender,
) -> Result<Json<DeviceAuthorization>, ApiError> {
    app.logins.admit(&sender.author.from)?;
    let config = Arc::clone(&app.group.state().await.trust.sso);
    Ok(Json(user_login(&app, user_provider(&config)?).await?.authorize_device().await?))
}

/// Exchanges a grant for a session token.
pub(crate) async fn log_in(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<LoginRequest>,
) -> Result<Json<LoginResponse>, ApiError> {
    let request: LoginRequest = body.parse().await?;
    if !matches!(request.grant, LoginGrant::IdToken { .. }) {
        app.logins.admit(&sender.author.from)?;
    }
    exchange(&app, request, &sender.author).await.map(Json).inspect_err(|failure| {
        // Anybody can get a valid ID token from a public provider, so even verified identities share the anonymous budget.
        audit_denial(&app, &AuditedDenial::Forbidden(failure.message().into()), sender.author.clone());
    })
}

async fn exchange(app: &App, request: LoginRequest, author: &Author) -> Result<LoginResponse, ApiError> {
    let config = Arc::clone(&app.group.state().await.trust.sso);
    let is_ci = matches!(request.grant, LoginGrant::IdToken { .. });
    let (issuer, claims): (TrustedIssuer<'_>, _) = match request.grant {
        LoginGrant::AuthorizationCode { code, verifier, redirect_uri } => {
            let provider = user_provider(&config)?;
            (provider.into(), user_login(app, provider).await?.exchange_code(code, verifier, redirect_uri).await?)
        }
        LoginGrant::DeviceCode { code, interval } => {
            let provider = user_provider(&config)?;
            match user_login(app, provider).await?.poll_device(code, interval).await? {
                DevicePoll::Approved(claims) => (provider.into(), claims),
                DevicePoll::Pending(interval) => return Ok(LoginResponse::Pending { interval }),
            }
        }
        LoginGrant::IdToken { token } => {
            let issuer = oidc::select_provider(&config.ci, &token)?.into();
            (issuer, oidc::verify(app, &app.discovery, issuer, &token, None).await?)
        }
    };
    let role = request.role;
    let (permissions, bindings) = issuer.permissions(&claims, role).ok_or_else(|| no_binding(issuer, &claims, role))?;
    let identity = if is_ci { Identity::ci(&permissions, &bindings) } else { Identity::person(&claims) };
    let session = open_session(app, issuer, &identity, permissions, bindings).await?;
    let subject = Line::from(format!("{} at {}", display_name(&claims), issuer.url));
    let author = Author {
        actor: format!("user {}", session.user),
        subject: subject.chars().take(Author::MAX_SUBJECT_CHARS).collect(),
        ..author.clone()
    };
    app.audit(author.facts(None, format!("logged in as {}", session.permissions))).await?;
    Ok(LoginResponse::Granted(session))
}

fn user_provider(config: &SsoConfig) -> Result<&UserProvider, ApiError> {
    config
        .users
        .as_ref()
        .ok_or_else(|| ApiError::not_found("single sign-on for users is not configured on this cluster"))
}

async fn user_login<'a>(app: &'a App, provider: &'a UserProvider) -> Result<UserLogin<'a>, ApiError> {
    let secret = secret(app, &secret_name(SSO_CLIENT_SECRET)?).await.ok();
    let secret = secret.as_ref().and_then(SecretValue::text).map(str::trim);
    Ok(UserLogin::new(app, &app.discovery, provider, secret).await?)
}

async fn open_session(
    app: &App,
    issuer: TrustedIssuer<'_>,
    identity: &Identity,
    permissions: GrantedRole,
    bindings: BTreeSet<Revision>,
) -> Result<SessionToken, ApiError> {
    let authority = app.group.state().await.trust.mark.ok_or_else(no_trust)?.signer;
    let token = UserToken::generate(authority)
        .map_err(|error| ApiError::new(ErrorCode::Internal, format!("cannot generate a token: {error}")))?;
    let at = app.clock.now();
    let expires = at + issuer.ttl;
    let user = identity.user(&permissions)?;
    let record = UserRecord {
        role: permissions.role,
        namespaces: permissions.namespaces.clone(),
        secrets: vec![Secret::new(TokenVerifier { id: token.id(), hash: token.hash(), authority }, Some(expires))],
        created: at,
        by: issuer.url.into(),
        ssh_keys: BTreeSet::new(),
    };
    let session = SsoSession { user: user.clone(), identity: identity.hash, record, bindings }.into();
    outcome_to_result(
        app.group.propose(Command::Trust { at, step: TrustStep::OpenSession { id: token.id(), session } }).await?,
    )?;
    Ok(SessionToken { token: token.reveal().into_bytes().into(), user, permissions, expires })
}

/// Shows the identity's own claims, but not the values that bindings require.
fn no_binding(issuer: TrustedIssuer<'_>, claims: &Value, role: Option<Role>) -> ApiError {
    let describe = |(name, value): (&str, Option<&Value>)| match value {
        Some(value) => format!("{name} is {value}"),
        None if claims.get(name).is_some() => format!("{name} is not verified"),
        None => format!("{name} is missing"),
    };
    let tested: Vec<String> = issuer.tested_claims(claims).into_iter().map(describe).collect();
    let role = role.map_or_else(|| "role".into(), |role| role.to_string());
    let mut actor = display_name(claims).to_owned();
    let label = Identity::person(claims).label;
    if label != actor {
        actor += &format!(" (unverified: {label})");
    }
    let received: Vec<&str> = claims.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect();
    let message =
        format!("no {role} binding matches {actor}: {}; claims received: {}", tested.join(", "), received.join(" "));
    ApiError::new(ErrorCode::Forbidden, Line::from(message))
}

/// Returns the verified e-mail address, or else the subject. Users can choose their other claims.
fn display_name(claims: &Value) -> &str {
    match claims["email"].as_str() {
        Some(email) if claims["email_verified"] == true => email,
        _ => claims["sub"].as_str().unwrap_or_default(),
    }
}

/// A user, or the CI jobs of some role bindings.
struct Identity {
    /// For display only: users may be able to choose it.
    label: String,
    hash: Revision,
}

impl Identity {
    fn person(claims: &Value) -> Self {
        let label = ["email", "preferred_username", "sub"].iter().find_map(|name| claims[name].as_str());
        Self { label: label.unwrap_or_default().into(), hash: Revision::of(&(&claims["iss"], &claims["sub"])) }
    }

    /// With an identity for each subject, a tenant could multiply its per-user limits by creating branches.
    fn ci(permissions: &GrantedRole, bindings: &BTreeSet<Revision>) -> Self {
        let team = permissions.namespaces.first().map(Name::as_str).unwrap_or_default();
        Self { label: format!("ci-{team}"), hash: Revision::of(bindings) }
    }

    /// Returns the user name. It differs with the permissions, because the git endpoint acts for a user by name.
    fn user(&self, permissions: &GrantedRole) -> Result<Name, ApiError> {
        let label = self.label.chars().take_while(|letter| *letter != '@').take(24);
        let label: String = label.map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' }).collect();
        let hash = Revision::of(&(self.hash, permissions)).to_string();
        name(&format!("{SSO_USER_PREFIX}{}-{}", label.trim_matches('-').to_ascii_lowercase(), &hash[..16]))
    }
}

impl From<OidcError> for ApiError {
    fn from(error: OidcError) -> Self {
        let code = match error {
            // Clients take `Unavailable` for a missing leader, and would repeat the request with a spent code.
            OidcError::Provider(_) => ErrorCode::Conflict,
            OidcError::Rejected(_) | OidcError::IdToken(_) => ErrorCode::Unauthenticated,
            OidcError::Request(_) => ErrorCode::Invalid,
        };
        Self::new(code, Line::from(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_subject_gets_a_name_that_depends_on_its_permissions() {
        for subject in ["", "@", "ünï", "repo:Acme/shop:ref:refs/heads/main", &"x".repeat(255)] {
            let [viewer, deployer] = [Role::Viewer, Role::Deployer].map(|role| {
                Identity::person(&json!({"sub": subject}))
                    .user(&GrantedRole { role, namespaces: BTreeSet::new() })
                    .unwrap()
            });
            assert_ne!(viewer, deployer);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_network_cannot_use_up_the_rate_limit() {
        let logins = LoginLimiter::default();
        let admitted = (1..1_000).filter(|host| logins.admit(&format!("2001:db8::{host}")).is_ok()).count();
        assert_eq!(admitted, LoginLimiter::MAX_PER_NETWORK);
        logins.admit("10.0.0.1").unwrap();
        tokio::time::advance(LoginLimiter::WINDOW).await;
        logins.admit("2001:db8::1").unwrap();
    }
}
