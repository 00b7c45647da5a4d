use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use icefield_cluster::State;
use icefield_cluster::access::{Caller, Credentials, Scope};
use icefield_cluster::state::Author;

use crate::error::ApiError;

/// The sender of a request, as the guard has identified it.
#[derive(Debug, Clone)]
pub(crate) struct Sender {
    /// The sender's identity.
    pub(crate) caller: Caller,
    /// The credentials presented on the sender's connection.
    pub(crate) presented: Credentials,
    /// The sender as the audit log shows it.
    pub(crate) author: Author,
}

impl Sender {
    /// Returns the part of the cluster that the sender may read.
    pub(crate) const fn scope<'a>(&'a self, state: &'a State) -> Scope<'a> {
        Scope::new(state, &self.author.namespaces)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Sender {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let sender = parts.extensions.get().cloned();
        sender.ok_or_else(|| ApiError::invalid("the request has no caller identity"))
    }
}
