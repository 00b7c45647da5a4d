//! Logins by OpenID Connect, with the authorization code flow and PKCE. A person who logs in becomes a user with a token, so roles,
//! revocation and the audit log are those of the API.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use data_encoding::BASE64URL_NOPAD;
use icefield_api::{ErrorCode, LoginAnswer, LoginOptions, LoginRequest, Role, TokenProof};
use icefield_cluster::Command;
use icefield_cluster::state::{Author, Secret, TrustStep, UserRecord};
use icefield_pki::UserToken;
use icefield_spec::{Millis, Name, OpenIdProvider, Revision, Timestamp};
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::form_urlencoded::{Serializer, byte_serialize};

use super::app::{App, settle};
use super::body::JsonBody;
use super::failure::Failure;
use super::sender::Sender;
use crate::monitoring::{OutsideError, read_json, secret};

/// The time for which a login holds.
const SESSION: Millis = Millis::new(12 * 3_600_000);
/// The author of the users that logins have created.
const AUTHOR: &str = "a login by OpenID Connect";

/// The limits for logins. Strangers can begin one, and each makes this server ask the provider.
#[derive(Default)]
pub(crate) struct Logins {
    /// The issuer that was asked last, its description if it gave one, and the time until which it is not asked again.
    described: Mutex<Option<(String, Option<Description>, Instant)>>,
    /// The source addresses of the exchanges that are under way.
    exchanges: std::sync::Mutex<Vec<Arc<str>>>,
}

impl Logins {
    /// The most exchanges at a time, and the most of one address, so that a stranger leaves room for others.
    const AT_ONCE: (usize, usize) = (64, 2);

    /// Admits an exchange for a request from the address `from`. It counts for as long as the result is kept.
    fn admit(&self, from: &str) -> Option<Arc<str>> {
        let source: Arc<str> =
            from.parse().map_or_else(|_| from.to_owned(), |address: SocketAddr| address.ip().to_string()).into();
        let mut exchanges = self.exchanges.lock().unwrap_or_else(PoisonError::into_inner);
        exchanges.retain(|other| Arc::strong_count(other) > 1);
        let own = exchanges.iter().filter(|other| **other == source).count();
        (exchanges.len() < Self::AT_ONCE.0 && own < Self::AT_ONCE.1).then(|| {
            exchanges.push(Arc::clone(&source));
            source
        })
    }
}

/// A provider's description of itself (OpenID Connect Discovery, section 3).
#[derive(Debug, Clone, Deserialize)]
struct Description {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    #[serde(default)]
    scopes_supported: Vec<String>,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
}

/// The claims of an ID token.
#[derive(Debug, Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    /// One client, or a list of them.
    aud: serde_json::Value,
    exp: u64,
    email: Option<String>,
    #[serde(default)]
    email_verified: bool,
    #[serde(default)]
    groups: Vec<String>,
}

async fn provider(app: &App) -> Result<Option<(OpenIdProvider, Description)>, Failure> {
    let state = app.group.state().await;
    let declared = state.spec.as_ref().and_then(|spec| spec.telemetry.as_ref()?.login.clone());
    // A cluster without TLS has no users.
    let Some(provider) = declared.filter(|_| app.keyring.is_some()) else { return Ok(None) };
    let mut kept = app.logins.described.lock().await;
    if !kept.as_ref().is_some_and(|(issuer, _, until)| *issuer == provider.issuer && Instant::now() < *until) {
        let described = describe(app, &provider)
            .await
            .inspect_err(|error| tracing::warn!(%error, "the provider of logins cannot be used"));
        let pause = Duration::from_secs(if described.is_ok() { 300 } else { 5 });
        *kept = Some((provider.issuer.clone(), described.ok(), Instant::now() + pause));
    }
    let description = kept.as_ref().and_then(|(_, description, _)| description.clone());
    let silent =
        || Failure::new(ErrorCode::Conflict, "the provider of logins does not answer; the server's log says more");
    Ok(Some((provider, description.ok_or_else(silent)?)))
}

async fn describe(app: &App, provider: &OpenIdProvider) -> Result<Description, OutsideError> {
    let url = format!("{}/.well-known/openid-configuration", provider.issuer.trim_end_matches('/'));
    let found: Description = read_json(app.monitoring.outside.request(Method::GET, &url).await?).await?;
    let is_protected =
        [&found.authorization_endpoint, &found.token_endpoint].iter().all(|url| OpenIdProvider::is_protected(url));
    match found.issuer == provider.issuer && is_protected {
        true => Ok(found),
        false => Err(OutsideError::other(format!("it calls itself {:?}, or has addresses without TLS", found.issuer))),
    }
}

/// Returns the address at which a login begins.
pub(crate) async fn options(State(app): State<Arc<App>>) -> Result<Json<LoginOptions>, Failure> {
    let openid = provider(&app).await?.and_then(|(provider, description)| {
        let scope = if description.scopes_supported.iter().any(|scope| scope == "groups") {
            "openid email groups"
        } else {
            "openid email"
        };
        let query = [("response_type", "code"), ("client_id", &provider.client), ("scope", scope)];
        url::Url::parse_with_params(&description.authorization_endpoint, query).ok().map(String::from)
    });
    Ok(Json(LoginOptions { openid }))
}

/// Exchanges a code for a token.
pub(crate) async fn log_in(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<LoginRequest>,
) -> Result<Json<LoginAnswer>, Failure> {
    let request = body.parse().await?;
    let _turn = app.logins.admit(&sender.author.from).ok_or_else(|| Failure::overloaded("too many are logging in"))?;
    let (provider, description) =
        provider(&app).await?.ok_or_else(|| Failure::not_found("this cluster has no provider of logins"))?;
    let refused =
        |error| Failure::new(ErrorCode::Unauthenticated, format!("the provider has not confirmed the login: {error}"));
    let claims = exchange(&app, &provider, &description, &request).await.map_err(refused)?;
    let person = claims.email.clone().unwrap_or_else(|| claims.sub.clone());
    let (user, role) = (claims.user()?, claims.role(&provider));
    let author = Author {
        who: format!("user {user}"),
        subject: person.chars().take(Author::SUBJECT).collect(),
        ..sender.author
    };
    let Some(role) = role else {
        app.audit(author.facts(None, "refused: the person has no role".into())).await?;
        let why = if claims.email_verified { "" } else { "; the provider has verified no address" };
        return Err(Failure::new(
            ErrorCode::Forbidden,
            format!("{person} is among neither the viewers nor the deployers of this cluster{why}"),
        ));
    };
    let token = give_token(&app, user, role).await?;
    app.audit(author.facts(None, format!("logged in as a {role}"))).await?;
    Ok(Json(LoginAnswer { token: token.reveal().into_bytes().into() }))
}

/// Gets the claims for a code. They come from the provider itself over TLS, which takes the place of their signature (OpenID Connect
/// Core, section 3.1.3.7).
async fn exchange(
    app: &App,
    provider: &OpenIdProvider,
    description: &Description,
    login: &LoginRequest,
) -> Result<Claims, OutsideError> {
    let LoginRequest { code, verifier, redirect } = login;
    let form = [
        ("grant_type", "authorization_code"),
        ("code", code),
        ("code_verifier", verifier),
        ("redirect_uri", redirect),
        ("client_id", &provider.client),
    ];
    let form = Serializer::new(String::new()).extend_pairs(form).finish();
    let request = app.monitoring.outside.request(Method::POST, &description.token_endpoint).await?;
    let mut request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form);
    if let Some(name) = &provider.secret {
        let password = secret(app, name).await?;
        let encoded = |bytes: &[u8]| byte_serialize(bytes.trim_ascii()).collect::<String>();
        request = request.basic_auth(encoded(provider.client.as_bytes()), Some(encoded(password.reveal())));
    }
    let Tokens { id_token } = read_json(request).await?;
    let payload = id_token.split('.').nth(1).and_then(|payload| BASE64URL_NOPAD.decode(payload.as_bytes()).ok());
    let claims = payload.and_then(|payload| serde_json::from_slice::<Claims>(&payload).ok());
    claims.filter(|claims| claims.is_for(provider, app.clock.now())).ok_or(OutsideError::Unexpected)
}

impl Claims {
    fn is_for(&self, provider: &OpenIdProvider, now: Timestamp) -> bool {
        let is_client = |client: &serde_json::Value| *client == *provider.client;
        let is_own =
            is_client(&self.aud) || self.aud.as_array().is_some_and(|all| matches!(&all[..], [one] if is_client(one)));
        self.iss == provider.issuer && is_own && self.exp > now.millis() / 1_000
    }

    fn role(&self, provider: &OpenIdProvider) -> Option<Role> {
        // With many providers, anybody can claim any address until it is verified.
        let email = self.email.as_deref().filter(|_| self.email_verified).unwrap_or_default();
        let includes = |people: &String| match (people.strip_prefix("group:"), people.strip_prefix("*@")) {
            (Some(group), _) => self.groups.iter().any(|own| own == group),
            (_, Some(domain)) => email.rsplit_once('@').is_some_and(|(_, own)| own.eq_ignore_ascii_case(domain)),
            _ => email.eq_ignore_ascii_case(people),
        };
        let roles = [(Role::Deployer, &provider.deployers), (Role::Viewer, &provider.viewers)];
        roles.into_iter().find(|(_, people)| people.iter().any(includes)).map(|(role, _)| role)
    }

    /// Returns the person's user: the beginning of the address for people, and a hash that tells it from all others.
    fn user(&self) -> Result<Name, Failure> {
        let own =
            self.email.as_deref().and_then(|email| email.split('@').next()).unwrap_or_default().to_ascii_lowercase();
        let own: String = own.chars().filter(char::is_ascii_alphanumeric).take(24).collect();
        super::app::name(&format!("sso-{own}-{}", Revision::of(&(&self.iss, &self.sub)).short()))
    }
}

/// Gives a person a new token. The users of expired logins are removed, because the number of users is limited.
async fn give_token(app: &App, user: Name, role: Role) -> Result<UserToken, Failure> {
    let (state, now) = (app.state().await?, app.clock.now());
    let internal =
        |cause: &dyn std::fmt::Display| Failure::new(ErrorCode::Internal, format!("no token can be made: {cause}"));
    let authority = state.trust.mark.ok_or_else(|| internal(&"the cluster has no authority yet"))?.signer;
    let token = UserToken::generate(authority).map_err(|error| internal(&error))?;
    let secret = Secret::new(TokenProof { id: token.id(), hash: token.hash(), authority }, Some(now + SESSION));
    let own = state.trust.users.iter().filter(|(_, record)| record.by == AUTHOR);
    let (kept, outdated): (Vec<_>, Vec<_>) =
        own.partition(|(name, record)| record.is_valid(now) && (**name != user || record.role == role));
    let mut steps: Vec<TrustStep> =
        outdated.into_iter().map(|(name, _)| TrustStep::RevokeUser { name: name.clone() }).collect();
    steps.push(match kept.iter().any(|(name, _)| **name == user) {
        true => TrustStep::RotateUser { name: user, token: secret, overlap: SESSION },
        false => {
            let (namespaces, ssh_keys) = Default::default();
            TrustStep::CreateUser {
                name: user,
                record: UserRecord {
                    role,
                    namespaces,
                    secrets: vec![secret],
                    created: now,
                    by: AUTHOR.into(),
                    ssh_keys,
                },
            }
        }
    });
    let mut last = None;
    for step in steps {
        last = Some(app.group.propose(Command::Trust { at: now, step }).await?);
    }
    // Another login may have removed an expired user first, so only the last step counts.
    last.map(settle).transpose()?;
    Ok(token)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn provider() -> OpenIdProvider {
        let (viewers, deployers) = (vec!["*@example.org".into()], vec!["anna@example.org".into(), "group:ops".into()]);
        OpenIdProvider { issuer: "https://login".into(), client: "ice".into(), secret: None, viewers, deployers }
    }

    fn claims(changes: &serde_json::Value) -> Claims {
        let mut all = json!({"iss": "https://login", "sub": "7", "aud": "ice", "exp": 100, "email_verified": true});
        all.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        serde_json::from_value(all).unwrap()
    }

    #[test]
    fn only_verified_addresses_and_groups_give_a_role() {
        for (changes, role) in [
            (json!({"email": "Anna@example.org"}), Some(Role::Deployer)),
            (json!({"email": "bert@example.org"}), Some(Role::Viewer)),
            (json!({"groups": ["ops"]}), Some(Role::Deployer)),
            (json!({"email": "anna@example.org", "email_verified": false}), None),
            (json!({"email": "anna@example.org@evil.example"}), None),
            (json!({"email": "anna@not-example.org"}), None),
            (json!({"email": "group:ops"}), None),
            (json!({}), None),
        ] {
            assert_eq!(claims(&changes).role(&provider()), role, "{changes}");
            claims(&changes).user().unwrap();
        }
    }

    #[test]
    fn a_token_of_another_issuer_for_another_client_or_of_the_past_is_refused() {
        let is_for = |changes| claims(&changes).is_for(&provider(), Timestamp::from_millis(50_000));
        assert!(is_for(json!({})) && is_for(json!({"aud": ["ice"]})));
        for wrong in [
            json!({"iss": "https://other"}),
            json!({"aud": "other"}),
            json!({"aud": ["ice", "other"]}),
            json!({"exp": 50}),
        ] {
            assert!(!is_for(wrong.clone()), "{wrong}");
        }
    }

    #[test]
    fn one_address_cannot_take_all_exchanges() {
        let logins = Logins::default();
        let taken: Vec<_> = (1..100).filter_map(|port| logins.admit(&format!("10.0.0.9:{port}"))).collect();
        assert!(taken.len() == 2 && logins.admit("10.0.0.1:1").is_some());
        drop(taken);
        assert!(logins.admit("10.0.0.9:1").is_some());
    }
}
