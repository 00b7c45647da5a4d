use hyper::HeaderMap;
use hyper::header::{HeaderValue, IF_NONE_MATCH, IF_RANGE};

/// Returns a content-hash ETag.
pub(crate) fn etag(text: &[u8]) -> HeaderValue {
    quoted(&crate::Hash::of(text).base32()[..26])
}

/// Quotes an ETag value, which must not need escaping.
pub(super) fn quoted(text: &str) -> HeaderValue {
    HeaderValue::try_from(format!("\"{text}\"")).unwrap_or_else(|_| HeaderValue::from_static("\"\""))
}

/// True if `If-None-Match` matches this ETag.
pub(super) fn matches_if_none_match(headers: &HeaderMap, tag: &HeaderValue) -> bool {
    let Some(known) = headers.get(IF_NONE_MATCH).and_then(|value| value.to_str().ok()) else { return false };
    let tag = tag.to_str().unwrap_or_default();
    known.split(',').map(|one| one.trim().trim_start_matches("W/")).any(|one| one == tag || one == "*")
}

/// True if a range may be sent. A client that continues a download with `If-Range` must have a part of the same
/// version.
pub(super) fn matches_if_range(headers: &HeaderMap, tag: &HeaderValue) -> bool {
    headers.get(IF_RANGE).is_none_or(|known| known == tag)
}
