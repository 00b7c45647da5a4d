use axum::http::HeaderName;
use icefield_api::{IdempotencyKey, TraceParent};

/// The header that carries an [`IdempotencyKey`].
pub(crate) const KEY: HeaderName = HeaderName::from_static(IdempotencyKey::HEADER);

/// Marks a request that a server has forwarded. It is not forwarded again.
pub(crate) const FORWARDED_HEADER: HeaderName = HeaderName::from_static("icefield-forwarded");

/// The header that names the original sender of a forwarded request. It is trusted only from servers.
pub(crate) const ORIGINAL_SENDER_HEADER: HeaderName = HeaderName::from_static("icefield-peer");

/// The W3C `traceparent` header.
pub(crate) const TRACE: HeaderName = HeaderName::from_static(TraceParent::HEADER);

/// The header of a node's config with the spans of its replicas.
pub(crate) const TRACES_OF_REPLICAS: HeaderName = HeaderName::from_static(TraceParent::REPLICAS_HEADER);
