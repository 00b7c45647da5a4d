use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_LENGTH, HeaderValue};
use hyper::{Method, Request, StatusCode};
use tokio::sync::{AcquireError, Semaphore};
use tokio::time::timeout;

use super::client_limits::{ClientLimitTable, ClientLimits};
use super::limits::PERMIT_TIMEOUT;
use super::response::{HttpResponse, Rejection, text};
use super::{Body, Cache, Limits};
use crate::blocking_permit::BlockingPermit;
use crate::narinfo::is_file_name;
use crate::store_path::PathHash;

/// The HTTP request handler.
pub(super) struct Service {
    pub(super) cache: Arc<Cache>,
    /// Limits concurrent NAR transfers.
    pub(super) nar_transfers: Arc<Semaphore>,
    /// Limits the threads blocked on clients.
    reader_threads: Arc<Semaphore>,
    /// The limits of each client.
    pub(super) clients: ClientLimitTable,
    /// If more permits of `nar_transfers` than this are free, fewer NARs are being sent than there are CPUs.
    pub(super) read_ahead_threshold: usize,
}

/// The resource that a request addresses.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Target<'a> {
    /// The cache metadata (`nix-cache-info`).
    CacheInfo,
    /// The narinfo of a path.
    NarInfo(PathHash),
    /// A NAR, and the path that it is requested for.
    Nar(&'a str, Option<PathHash>),
}

impl<'a> Target<'a> {
    fn of(path: &'a str, query: Option<&str>) -> Option<Self> {
        let name = path.strip_prefix('/')?;
        if let Some(file) = name.strip_prefix("nar/") {
            let hash = query.and_then(|query| query.split('&').find_map(|one| one.strip_prefix("hash=")));
            return is_file_name(file).then(|| Self::Nar(file, hash.and_then(|hash| hash.parse().ok())));
        }
        if name == "nix-cache-info" {
            return Some(Self::CacheInfo);
        }
        Some(Self::NarInfo(name.strip_suffix(".narinfo")?.parse().ok()?))
    }
}

impl Service {
    pub(super) fn new(cache: Arc<Cache>, clients: ClientLimitTable) -> Self {
        let reader_threads = Arc::new(Semaphore::new(cache.limits.reader_threads.max(1)));
        let max = cache.limits.nar_transfers.clamp(1, Semaphore::MAX_PERMITS);
        let read_ahead_threshold = max.saturating_sub(std::thread::available_parallelism().map_or(1, usize::from));
        Self { cache, nar_transfers: Arc::new(Semaphore::new(max)), reader_threads, clients, read_ahead_threshold }
    }

    pub(super) fn limits(&self) -> &Limits {
        &self.cache.limits
    }

    /// Acquires a permit to block a thread on this client.
    pub(super) async fn blocking_permit(&self, client: &ClientLimits) -> Result<BlockingPermit, Rejection> {
        let permits = async {
            let own = Arc::clone(&client.reader_threads).acquire_owned().await?;
            Ok::<_, AcquireError>([own, Arc::clone(&self.reader_threads).acquire_owned().await?])
        };
        match timeout(PERMIT_TIMEOUT, permits).await {
            Ok(Ok(permits)) => Ok(BlockingPermit::new(permits, self.limits().stall_timeout)),
            _ => Err(Rejection::busy()),
        }
    }

    /// Handles a request, converting errors to responses.
    pub(super) async fn handle(&self, request: Request<Incoming>, client: &ClientLimits) -> HttpResponse {
        let (head, _) = request.into_parts();
        let target = Target::of(head.uri.path(), head.uri.query());
        let result = match &target {
            None => Err(Rejection::not_found("not a Nix binary cache URL")),
            Some(target) if head.method == Method::GET || head.method == Method::HEAD => {
                self.read(target, &head.headers, client).await
            }
            Some(_) => {
                let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed; use GET or HEAD\n");
                response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
                Ok(response)
            }
        };
        let mut response = result.unwrap_or_else(|rejection| {
            // A 503 is usually over in a moment. If it lasts, the cause is logged where it occurs.
            if rejection.status.is_server_error() && rejection.status != StatusCode::SERVICE_UNAVAILABLE {
                tracing::warn!(path = head.uri.path(), status = rejection.status.as_u16(), "{}", rejection.message);
            } else {
                tracing::debug!(path = head.uri.path(), status = rejection.status.as_u16(), "{}", rejection.message);
            }
            rejection.into_response()
        });
        if head.method == Method::HEAD {
            if let Some(length) = hyper::body::Body::size_hint(response.body()).exact() {
                response.headers_mut().insert(CONTENT_LENGTH, length.into());
            }
            *response.body_mut() = Body::Whole(bytes::Bytes::new());
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// No request path escapes its directory.
        #[test]
        fn no_path_leads_out_of_its_directory(path in "/(nar/)?([.]{0,3}|/|[a-z0-9!:%^~-]{1,4}|\\PC){0,8}") {
            if let Some(Target::Nar(name, _)) = Target::of(&path, None) {
                let parts: Vec<&str> = name.split('/').collect();
                prop_assert!(parts.iter().all(|part| !part.is_empty() && !part.starts_with('.')), "{name}");
            }
        }
    }

    const HASH: &str = "q21fflpvcd8pl7zsyj2437gljcpv3g8m";

    #[test]
    fn request_paths_are_routed() {
        let hash: PathHash = HASH.parse().unwrap();
        assert_eq!(Target::of("/nix-cache-info", None), Some(Target::CacheInfo));
        assert_eq!(Target::of(&format!("/{HASH}.narinfo"), None), Some(Target::NarInfo(hash)));
        assert_eq!(Target::of("/nar/x.nar.zst", None), Some(Target::Nar("x.nar.zst", None)));
        let query = format!("a=b&hash={HASH}");
        assert_eq!(Target::of("/nar/x.nar", Some(&query)), Some(Target::Nar("x.nar", Some(hash))));
    }

    #[test]
    fn path_traversal_is_rejected() {
        for path in [
            "",
            "x",
            "/../etc/passwd",
            "/nar/../x",
            "/nar/.hidden",
            "/nar/",
            "/.lock",
            "/.incoming/x",
            "/x.narinfo",
            "/../q21fflpvcd8pl7zsyj2437gljcpv3g8m.narinfo",
        ] {
            assert_eq!(Target::of(path, None), None, "{path}");
        }
    }
}
