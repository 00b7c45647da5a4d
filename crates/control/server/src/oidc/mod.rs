//! The OpenID Connect relying party: it turns a grant into verified claims.
//!
//! It keeps no state per login, so a login survives a change of leader.

mod discovery;
mod flows;
mod id_token;

use std::error::Error;

pub(crate) use self::discovery::Discovery;
pub(crate) use self::flows::{DevicePoll, UserLogin};
pub(crate) use self::id_token::{select_provider, verify};

/// The reason why a login failed.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum OidcError {
    /// The provider is unreachable, misconfigured or lacks a feature.
    #[error("the server cannot use the OpenID provider: {0}")]
    Provider(String),
    /// The provider rejected the request.
    #[error("the OpenID provider rejected the login: {0}")]
    Rejected(String),
    /// The ID token is malformed, forged, expired or meant for somebody else.
    #[error("invalid ID token: {0}")]
    IdToken(String),
    /// The client's request is malformed.
    #[error("{0}")]
    Request(&'static str),
}

/// Formats an error with its sources.
fn describe(error: &dyn Error) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
