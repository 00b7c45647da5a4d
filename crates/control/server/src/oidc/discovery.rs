//! The endpoints and signing keys of providers (OpenID Connect Discovery 1.0).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::is_secure_url;
use openidconnect::core::CoreJsonWebKeySet;
use openidconnect::{AuthUrl, DeviceAuthorizationUrl, IssuerUrl, JsonWebKeySetUrl, TokenUrl, UserInfoUrl};
use reqwest::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::OidcError;
use crate::context::{ExternalClients, read_json};

/// A key that the provider has withdrawn is accepted for this long.
const MAX_AGE: Duration = Duration::from_secs(300);
/// Unauthenticated clients can cause a fetch, so fetches are rate-limited.
const MIN_INTERVAL: Duration = Duration::from_secs(2);

/// A provider's metadata. The library's type requires an authorization endpoint, which GitHub Actions and Kubernetes do not have.
#[derive(Deserialize)]
pub(crate) struct Metadata {
    pub(super) issuer: IssuerUrl,
    jwks_uri: JsonWebKeySetUrl,
    pub(super) authorization_endpoint: Option<AuthUrl>,
    pub(super) token_endpoint: Option<TokenUrl>,
    pub(super) userinfo_endpoint: Option<UserInfoUrl>,
    pub(super) device_authorization_endpoint: Option<DeviceAuthorizationUrl>,
    #[serde(default)]
    pub(super) scopes_supported: Vec<String>,
    #[serde(default)]
    pub(super) token_endpoint_auth_methods_supported: Vec<String>,
    #[serde(skip)]
    pub(super) keys: CoreJsonWebKeySet,
}

/// A cache of metadata, by issuer URL. Each has its own lock, so a provider that hangs delays no other.
#[derive(Default)]
pub(crate) struct Discovery(parking_lot::Mutex<BTreeMap<String, Arc<Mutex<Cached>>>>);

#[derive(Default)]
struct Cached {
    metadata: Option<(Instant, Arc<Metadata>)>,
    error: Option<(Instant, OidcError)>,
}

impl Discovery {
    /// Returns the metadata of an issuer. An admin must have chosen the URL.
    pub(crate) async fn get(&self, http: &ExternalClients, issuer: &str) -> Result<Arc<Metadata>, OidcError> {
        self.not_older_than(MAX_AGE, http, issuer).await
    }

    /// Like [`Self::get`], for when the provider may have rotated its keys.
    pub(super) async fn refresh(&self, http: &ExternalClients, issuer: &str) -> Result<Arc<Metadata>, OidcError> {
        self.not_older_than(MIN_INTERVAL, http, issuer).await
    }

    async fn not_older_than(
        &self,
        age: Duration,
        http: &ExternalClients,
        issuer: &str,
    ) -> Result<Arc<Metadata>, OidcError> {
        let entry = Arc::clone(self.0.lock().entry(issuer.into()).or_default());
        let mut cached = entry.lock().await;
        if let Some((_, metadata)) = cached.metadata.as_ref().filter(|(at, _)| at.elapsed() < age) {
            return Ok(Arc::clone(metadata));
        }
        if let Some((_, error)) = cached.error.as_ref().filter(|(at, _)| at.elapsed() < MIN_INTERVAL) {
            return Err(error.clone());
        }
        let result = discover(http, issuer).await.map(Arc::new);
        match &result {
            Ok(metadata) => cached.metadata = Some((Instant::now(), Arc::clone(metadata))),
            Err(error) => cached.error = Some((Instant::now(), error.clone())),
        }
        result
    }
}

async fn discover(http: &ExternalClients, issuer: &str) -> Result<Metadata, OidcError> {
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let mut metadata: Metadata = fetch(http, &url).await?;
    if metadata.issuer.as_str() != issuer {
        return Err(OidcError::Provider(format!(
            "the discovery document's issuer is {:?}, not {issuer:?}",
            metadata.issuer.as_str()
        )));
    }
    let endpoints = [
        Some(&*metadata.jwks_uri),
        metadata.authorization_endpoint.as_deref(),
        metadata.token_endpoint.as_deref(),
        metadata.userinfo_endpoint.as_deref(),
        metadata.device_authorization_endpoint.as_deref(),
    ];
    if let Some(endpoint) = endpoints.into_iter().flatten().find(|url| !is_secure_url(url)) {
        return Err(OidcError::Provider(format!("the provider's endpoint {endpoint:?} does not use TLS")));
    }
    metadata.keys = fetch(http, &metadata.jwks_uri).await?;
    Ok(metadata)
}

async fn fetch<T: DeserializeOwned>(http: &ExternalClients, url: &str) -> Result<T, OidcError> {
    let failed = |error| OidcError::Provider(format!("GET {url}: {error}"));
    read_json(http.request(Method::GET, url).await.map_err(failed)?).await.map_err(failed)
}
