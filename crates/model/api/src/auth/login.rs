//! Logins through OpenID Connect. Only the servers talk to the provider's token endpoint, so clients need no client secret.

use icefield_spec::{Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{GrantedRole, Line, Role, SecretValue};

/// The available login methods besides a token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LoginOptions {
    /// The provider's authorization URL; absent without a provider. A client adds `redirect_uri`, `state`, an S256 `code_challenge`
    /// (RFC 7636), and the same challenge as `nonce`.
    pub authorization_url: Option<String>,
}

/// A request for a session token.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// The proof of identity.
    pub grant: LoginGrant,
    /// The role of the session; the highest one that the identity has if absent.
    #[serde(default)]
    pub role: Option<Role>,
}

/// A proof of identity from an OpenID provider.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum LoginGrant {
    /// The result of a login in a browser (RFC 6749, section 4.1).
    AuthorizationCode {
        /// The authorization code.
        code: String,
        /// The PKCE code verifier: 43 to 128 characters.
        verifier: String,
        /// The URL that the provider redirected to.
        redirect_uri: String,
    },
    /// One poll of a device authorization (RFC 8628, section 3.4).
    DeviceCode {
        /// The device code.
        code: String,
        /// The current polling interval, in seconds.
        interval: u16,
    },
    /// The ID token of a CI job.
    IdToken {
        /// The signed JWT.
        token: String,
    },
}

/// A device authorization that waits for the user (RFC 8628, section 3.2).
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct DeviceAuthorization {
    /// The code to poll with.
    pub device_code: String,
    /// The code that the user enters or compares.
    pub user_code: Line,
    /// The URL that the user opens.
    pub verification_uri: Line,
    /// The lifetime of the codes, in seconds.
    pub expires_in: u16,
    /// The polling interval, in seconds.
    pub interval: u16,
}

/// The result of a login.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "status", rename_all = "snake_case")]
pub enum LoginResponse {
    /// The login succeeded.
    Granted(SessionToken),
    /// The user has not approved the device code yet.
    Pending {
        /// The time until the next poll, in seconds.
        interval: u16,
    },
}

/// The token of a single sign-on session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionToken {
    /// The bearer token.
    pub token: SecretValue,
    /// The user's name in the audit log.
    pub user: Name,
    /// The token's role and namespaces.
    pub permissions: GrantedRole,
    /// The time when the token expires.
    pub expires: Timestamp,
}
