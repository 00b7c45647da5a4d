use std::iter;

use axum::extract::{FromRequest, Request};
use axum::http::{Method, Uri};
use bytes::Bytes;
use icefield_cluster::state::{self, Author, Fingerprint};
use icefield_spec::Timestamp;

use super::auth::sender::Sender;
use super::body::JsonBody;
use super::headers::KEY;
use crate::error::ApiError;

/// A write request and its body.
pub(crate) struct JsonWrite<T>(pub(crate) Write, pub(crate) JsonBody<T>);

/// A write request: its idempotency key, content hash and author.
pub(crate) struct Write {
    key: Fingerprint,
    content: Fingerprint,
    body: Bytes,
    author: Option<Author>,
}

impl Write {
    /// Returns the record by which the state deduplicates the request.
    pub(crate) fn request(&self, at: Timestamp) -> state::Request {
        state::Request { key: self.key, content: self.content, at }
    }

    /// Salts the content hash, so that the stored record reveals nothing about a secret to anyone without `salt`.
    pub(crate) fn with_salted_hash(self, salt: &[u8]) -> Self {
        Self { content: Fingerprint::of([salt, &self.body]), ..self }
    }

    /// Returns the request's author.
    pub(crate) fn author(&self) -> Option<Author> {
        self.author.clone()
    }
}

impl<S: Send + Sync> FromRequest<S> for Write {
    type Rejection = ApiError;

    async fn from_request(request: Request, app: &S) -> Result<Self, ApiError> {
        let method = request.method().clone();
        let uri = request.uri().clone();
        let author = request.extensions().get::<Sender>().map(|sender| sender.author.clone());
        let key = request.headers().get(KEY).cloned();
        let key = key.ok_or_else(|| ApiError::invalid("a write request needs an idempotency key"))?;
        // Another user with the same key must not get a response that is not theirs.
        let user = author.as_ref().map(|author: &Author| author.actor.as_bytes());
        let key = Fingerprint::of(iter::once(key.as_bytes()).chain(user));
        let body = Bytes::from_request(request, app).await;
        let body = body.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
        Ok(Self { key, content: content(&method, &uri, &body), body, author })
    }
}

impl<T, S: Send + Sync> FromRequest<S> for JsonWrite<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, app: &S) -> Result<Self, ApiError> {
        let write = Write::from_request(request, app).await?;
        let body = JsonBody::new(write.body.clone());
        Ok(Self(write, body))
    }
}

fn content(method: &Method, uri: &Uri, body: &Bytes) -> Fingerprint {
    let whole = match uri.query() {
        Some(query) => format!("{}?{query}", uri.path()),
        None => uri.path().to_owned(),
    };
    Fingerprint::of([method.as_str().as_bytes(), whole.as_bytes(), body])
}
