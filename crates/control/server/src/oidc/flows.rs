//! The flows in which a user logs in: authorization code with PKCE (RFC 7636), and device code (RFC 8628).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use icefield_api::{DeviceAuthorization, TrustedIssuer, UserProvider};
use icefield_client::{read_body, send_untrusted};
use icefield_spec::SSO_CLIENT_SECRET;
use openidconnect::core::{CoreClient, CoreDeviceAuthorizationResponse, CoreGenderClaim, CoreTokenResponse};
use openidconnect::{
    AsyncHttpClient, AuthType, AuthorizationCode, ClientId, ClientSecret, EndpointNotSet, EndpointSet, ErrorResponse,
    HttpRequest, HttpResponse, Nonce, OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RequestTokenError, Scope, SubjectIdentifier, TokenResponse as _, UserInfoClaims,
};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::discovery::Metadata;
use super::id_token::{OtherClaims, verify};
use super::{Discovery, OidcError, describe};
use crate::context::{Context, ExternalClients, ExternalError};

const MAX_RESPONSE_SIZE: usize = 1 << 20;

/// The cluster as a client of the provider at which users log in.
pub(crate) struct UserLogin<'a> {
    context: &'a Context,
    discovery: &'a Discovery,
    provider: &'a UserProvider,
    metadata: Arc<Metadata>,
    client: CoreClient<EndpointNotSet, EndpointNotSet, EndpointNotSet, EndpointNotSet, EndpointSet>,
}

/// The result of one poll of a device authorization.
pub(crate) enum DevicePoll {
    /// The user approved the device login. Holds the user's claims.
    Approved(Value),
    /// Poll again after this many seconds.
    Pending(u16),
}

impl<'a> UserLogin<'a> {
    /// Discovers the provider. Without a `secret`, the cluster is a public client.
    pub(crate) async fn new(
        context: &'a Context,
        discovery: &'a Discovery,
        provider: &'a UserProvider,
        secret: Option<&str>,
    ) -> Result<Self, OidcError> {
        let metadata = discovery.get(&context.outside, &provider.issuer).await?;
        let id = ClientId::new(provider.client_id.clone());
        let mut client = CoreClient::new(id, metadata.issuer.clone(), metadata.keys.clone())
            .set_token_uri(metadata.token_endpoint.clone().ok_or_else(|| missing("token"))?);
        if let Some(secret) = secret {
            client = client.set_client_secret(ClientSecret::new(secret.into()));
        }
        let supports = |method| metadata.token_endpoint_auth_methods_supported.iter().any(|own| own == method);
        if supports("client_secret_post") && !supports("client_secret_basic") {
            client = client.set_auth_type(AuthType::RequestBody);
        }
        Ok(Self { context, discovery, provider, metadata, client })
    }

    /// Returns the authorization URL, without the parameters that a client chooses for each login.
    pub(crate) fn authorization_url(&self) -> Result<String, OidcError> {
        let endpoint = self.metadata.authorization_endpoint.as_ref().ok_or_else(|| missing("authorization"))?;
        let scope = self.scopes().iter().fold(String::from("openid"), |all, scope| all + " " + scope);
        let mut url = endpoint.url().clone();
        let query = [("response_type", "code"), ("client_id", &self.provider.client_id), ("scope", &scope)];
        url.query_pairs_mut().extend_pairs(query);
        Ok(url.into())
    }

    /// Exchanges an authorization code for the user's claims.
    pub(crate) async fn exchange_code(
        &self,
        code: String,
        verifier: String,
        redirect: String,
    ) -> Result<Value, OidcError> {
        // The library panics on other lengths.
        if !(43..=128).contains(&verifier.len()) {
            return Err(OidcError::Request("a PKCE code verifier must have 43 to 128 characters"));
        }
        let verifier = PkceCodeVerifier::new(verifier);
        // This makes a stolen code useless even if the provider ignores PKCE.
        let nonce = Nonce::new(PkceCodeChallenge::from_code_verifier_sha256(&verifier).as_str().into());
        let redirect = RedirectUrl::new(redirect).map_err(|_| OidcError::Request("redirect_uri is not a URL"))?;
        let client = self.client.clone().set_redirect_uri(redirect);
        let request = client.exchange_code(AuthorizationCode::new(code)).set_pkce_verifier(verifier);
        self.claims(&request.request_async(self.http()).await?, Some(&nonce)).await
    }

    /// Requests a device code.
    pub(crate) async fn authorize_device(&self) -> Result<DeviceAuthorization, OidcError> {
        let url = self.metadata.device_authorization_endpoint.clone().ok_or_else(|| missing("device authorization"))?;
        let client = self.client.clone().set_device_authorization_url(url);
        let request = client.exchange_device_code().add_scopes(self.scopes());
        let response: CoreDeviceAuthorizationResponse = request.request_async(self.http()).await?;
        let complete = response.verification_uri_complete().map(|uri| uri.secret().as_str());
        Ok(DeviceAuthorization {
            device_code: response.device_code().secret().clone(),
            user_code: response.user_code().secret().as_str().into(),
            verification_uri: complete.unwrap_or(response.verification_uri()).into(),
            expires_in: seconds(response.expires_in()),
            interval: seconds(response.interval()),
        })
    }

    /// Polls a device authorization once. `interval` is the client's polling interval, in seconds.
    pub(crate) async fn poll_device(&self, code: String, interval: u16) -> Result<DevicePoll, OidcError> {
        // The library only offers a polling loop over the whole authorization response, of which it sends just the code. The client
        // does the waiting, so the loop is cancelled when it first wants to sleep.
        let authorization = json!({
            "device_code": code, "interval": interval, "expires_in": 60, "user_code": "", "verification_uri": self.provider.issuer,
        });
        let authorization: CoreDeviceAuthorizationResponse =
            serde_json::from_value(authorization).map_err(|_| OidcError::Request("invalid device code"))?;
        let (sender, mut sleeps) = mpsc::unbounded_channel();
        let sleep = move |interval: Duration| {
            let _ = sender.send(interval);
            std::future::pending()
        };
        let polling = self.client.exchange_device_access_token(&authorization).request_async(self.http(), sleep, None);
        tokio::select! {
            tokens = polling => self.claims(&tokens?, None).await.map(DevicePoll::Approved),
            Some(interval) = sleeps.recv() => Ok(DevicePoll::Pending(seconds(interval))),
        }
    }

    async fn claims(&self, tokens: &CoreTokenResponse, nonce: Option<&Nonce>) -> Result<Value, OidcError> {
        let issuer = TrustedIssuer::from(self.provider);
        let id_token =
            tokens.id_token().ok_or_else(|| OidcError::Provider("the token endpoint returned no ID token".into()))?;
        let mut claims = verify(self.context, self.discovery, issuer, &id_token.to_string(), nonce).await?;
        // By the standard, the claims of scopes come from the UserInfo endpoint. Many providers put them into the ID token instead.
        if issuer.tested_claims(&claims).values().any(Option::is_none) {
            match self.user_info(tokens, claims["sub"].as_str().unwrap_or_default()).await {
                Ok(user_info) => merge(&mut claims, &user_info),
                // Missing claims can only reduce the permissions.
                Err(error) => tracing::warn!(%error, "UserInfo request failed"),
            }
        }
        Ok(claims)
    }

    async fn user_info(&self, tokens: &CoreTokenResponse, subject: &str) -> Result<Value, OidcError> {
        let Some(url) = self.metadata.userinfo_endpoint.clone() else { return Ok(Value::Null) };
        let client = self.client.clone().set_user_info_url(url);
        let request = client.user_info(tokens.access_token().clone(), Some(SubjectIdentifier::new(subject.into())));
        let claims: UserInfoClaims<OtherClaims, CoreGenderClaim> =
            request.request_async(self.http()).await.map_err(|error| OidcError::Provider(describe(&error)))?;
        serde_json::to_value(claims).map_err(|error| OidcError::Provider(describe(&error)))
    }

    /// Returns the scopes besides `openid`.
    fn scopes(&self) -> Vec<Scope> {
        let scopes = self.provider.scopes.clone().unwrap_or_else(|| {
            let usual = ["email", "profile", "groups"].map(String::from);
            usual.into_iter().filter(|scope| self.metadata.scopes_supported.contains(scope)).collect()
        });
        scopes.into_iter().filter(|scope| scope != "openid").map(Scope::new).collect()
    }

    fn http(&self) -> &ExternalClients {
        &self.context.outside
    }
}

/// Adds the claims that only `user_info` has.
fn merge(claims: &mut Value, user_info: &Value) {
    // The flag is about the address that it came with.
    if user_info.get("email").is_some() && user_info["email"] != claims["email"] {
        claims["email"] = user_info["email"].clone();
        claims["email_verified"] = user_info["email_verified"].clone();
    }
    for (name, value) in user_info.as_object().into_iter().flatten() {
        if claims.get(name).is_none() && (name != "email_verified" || user_info.get("email").is_some()) {
            claims[name] = value.clone();
        }
    }
}

fn missing(endpoint: &str) -> OidcError {
    OidcError::Provider(format!("the provider has no {endpoint} endpoint"))
}

fn seconds(duration: Duration) -> u16 {
    duration.as_secs().try_into().unwrap_or(u16::MAX)
}

impl<T: ErrorResponse + 'static> From<RequestTokenError<ExternalError, T>> for OidcError {
    fn from(error: RequestTokenError<ExternalError, T>) -> Self {
        match error {
            RequestTokenError::ServerResponse(response) => {
                let mut message = response.to_string();
                if message.starts_with("invalid_client") || message.starts_with("unauthorized_client") {
                    message += &format!("; check client_id, the client's grants, and the secret {SSO_CLIENT_SECRET}");
                }
                Self::Rejected(message)
            }
            error => Self::Provider(describe(&error)),
        }
    }
}

impl<'c> AsyncHttpClient<'c> for ExternalClients {
    type Error = ExternalError;
    type Future = BoxFuture<'c, Result<HttpResponse, ExternalError>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let request = self.request(head.method, &head.uri.to_string()).await?;
            let received = send_untrusted(request.headers(head.headers).body(body)).await?;
            let mut response = HttpResponse::default();
            *response.status_mut() = received.status();
            *response.headers_mut() = received.headers().clone();
            *response.body_mut() = read_body(received, MAX_RESPONSE_SIZE).await?.to_vec();
            Ok(response)
        })
    }
}
