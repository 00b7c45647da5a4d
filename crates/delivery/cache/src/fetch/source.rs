use std::time::{Duration, Instant};

use icefield_client::{Http, send_untrusted};
use parking_lot::Mutex;
use reqwest::header::{CONTENT_RANGE, RANGE, RETRY_AFTER};
use reqwest::{Response, StatusCode};

use super::{CLOSURE_HEADER, VIA_HEADER};
use crate::narinfo::{InvalidNarInfo, MAX_NARINFO_SIZE, NarInfo};
use crate::store_path::PathHash;

/// The timeout of a narinfo request.
const NARINFO_TIMEOUT: Duration = Duration::from_secs(20);
/// The idle timeout while a source sends a NAR.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff after a connection failure.
const CONNECT_BACKOFF: Duration = Duration::from_secs(5);
/// The backoff after a peer timed out or sent bad data. It is longer, because other peers can take over.
const PEER_BACKOFF: Duration = Duration::from_secs(120);
/// The timeout of a peer, per remaining hop that it may be waiting on.
const PEER_TIMEOUT: Duration = Duration::from_millis(1500);
/// The maximum length of a chain of waiting peers.
const MAX_WAITING: usize = 6;

/// A cache to fetch paths from.
pub struct Source {
    url: String,
    http: Http,
    /// True for a peer node, false for an upstream.
    peer: bool,
    /// The closure that all requested paths belong to.
    closure: Option<PathHash>,
    /// True if the source holds store paths as packages, keyed by content hash.
    by_content: bool,
    /// A query string appended to every request.
    query: &'static str,
    /// The end of the current backoff.
    backoff_until: Mutex<Option<Instant>>,
}

/// An error from a request to a source.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("backing off after a recent failure")]
    BackingOff,
    #[error("{}", with_causes(.0))]
    Request(reqwest::Error),
    #[error("request timed out")]
    TimedOut,
    #[error("unexpected status {0}")]
    Status(StatusCode),
    #[error("unexpected status {status} for {url}")]
    NarStatus { status: StatusCode, url: String },
    #[error("Content-Range does not match the requested range")]
    WrongRange,
    #[error("narinfo is too large")]
    NarInfoTooLarge,
    #[error("narinfo is not valid UTF-8")]
    NarInfoNotUtf8,
    #[error("invalid narinfo: {0}")]
    InvalidNarInfo(InvalidNarInfo),
}

/// The reason why a NAR download did not start.
pub(super) enum NarUnavailable {
    /// The source is busy; retry after this delay.
    Busy(Duration),
    /// The request failed.
    Other(SourceError),
}

impl Source {
    /// Creates the source at a URL such as `http://10.0.0.1:7790`, reached by this HTTP client.
    pub fn new(url: impl Into<String>, http: Http) -> Self {
        let url: String = url.into();
        let url = url.trim_end_matches('/').to_owned();
        Self { url, http, peer: false, closure: None, by_content: false, query: "", backoff_until: Mutex::default() }
    }

    /// Adds this query to each request.
    pub fn with_query(self, query: &'static str) -> Self {
        Self { query, ..self }
    }

    /// Makes this cache of packages a source for [pinned](super::Fetcher::pin) store paths.
    pub fn by_content(self) -> Self {
        Self { by_content: true, ..self }
    }

    /// Returns this source's lookup key for the NAR that `info` describes.
    pub(super) fn key_of(&self, info: &NarInfo) -> PathHash {
        if self.by_content { info.package().hash() } else { info.path.hash() }
    }

    /// Creates a source for a peer that serves paths of `closure`. The peer fetches them on demand if it needs the closure itself. Timeouts
    /// and bad data trigger a backoff.
    pub fn peer(url: impl Into<String>, http: Http, closure: PathHash) -> Self {
        Self { peer: true, closure: Some(closure), ..Self::new(url, http) }
    }

    pub(super) const fn is_peer(&self) -> bool {
        self.peer
    }

    /// Returns the timeout of a request. A peer's timeout is shorter the more peers wait for its response, since it must
    /// give up before they do.
    fn request_timeout(&self, usual: Duration, via: Option<&str>) -> Duration {
        if !self.peer {
            return usual;
        }
        // The list has every peer that waits, including this node.
        let waiting = via.map_or(0, |via| via.split(',').count()).min(MAX_WAITING);
        PEER_TIMEOUT * u32::try_from(MAX_WAITING + 1 - waiting).unwrap_or(1)
    }

    /// Backs off from a failed peer. Does nothing for upstreams.
    pub(super) fn back_off(&self) {
        if self.peer {
            self.back_off_for(PEER_BACKOFF);
        }
    }

    fn back_off_for(&self, time: Duration) {
        *self.backoff_until.lock() = Some(Instant::now() + time);
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    async fn get(&self, path: &str, via: Option<&str>, from: u64) -> Result<Response, SourceError> {
        let down = *self.backoff_until.lock();
        if down.is_some_and(|until| Instant::now() < until) {
            return Err(SourceError::BackingOff);
        }
        let mut url = format!("{}/{path}", self.url);
        if !self.query.is_empty() {
            url.push(if path.contains('?') { '&' } else { '?' });
            url.push_str(self.query);
        }
        let mut request = self.http.client().get(url);
        if let Some(via) = via {
            request = request.header(VIA_HEADER, via);
        }
        if let Some(closure) = self.closure {
            request = request.header(CLOSURE_HEADER, closure.as_str());
        }
        if from > 0 {
            request = request.header(RANGE, format!("bytes={from}-"));
        }
        let response = if self.peer { send_untrusted(request).await } else { request.send().await };
        if response.as_ref().is_err_and(reqwest::Error::is_connect) {
            self.back_off_for(CONNECT_BACKOFF);
        }
        response.map_err(SourceError::Request)
    }

    /// Returns the source's narinfo of a path, or `None` if it does not have the path.
    pub(super) async fn narinfo(&self, hash: PathHash, via: Option<&str>) -> Result<Option<NarInfo>, SourceError> {
        let pending = async {
            let mut response = self.get(&format!("{hash}.narinfo"), via, 0).await?;
            match response.status() {
                StatusCode::OK => {}
                // Object stores may respond with 403 for a file that they do not have.
                StatusCode::NOT_FOUND | StatusCode::FORBIDDEN => return Ok(None),
                status => return Err(SourceError::Status(status)),
            }
            let mut text = Vec::new();
            while let Some(more) = response.chunk().await.map_err(SourceError::Request)? {
                text.extend_from_slice(&more);
                if text.len() > MAX_NARINFO_SIZE {
                    return Err(SourceError::NarInfoTooLarge);
                }
            }
            let text = String::from_utf8(text).map_err(|_| SourceError::NarInfoNotUtf8)?;
            text.parse().map(Some).map_err(SourceError::InvalidNarInfo)
        };
        tokio::time::timeout(self.request_timeout(NARINFO_TIMEOUT, via), pending)
            .await
            .unwrap_or_else(|_| Err(self.on_timeout()))
    }

    fn on_timeout(&self) -> SourceError {
        self.back_off();
        SourceError::TimedOut
    }

    /// Starts a NAR download at offset `from`. Returns the response and its actual offset, which is 0 if the source does not support
    /// ranges.
    pub(super) async fn nar(&self, url: &str, via: Option<&str>, from: u64) -> Result<(Response, u64), NarUnavailable> {
        let pending = tokio::time::timeout(self.request_timeout(STALL_TIMEOUT, via), self.get(url, via, from));
        let response = pending.await.unwrap_or_else(|_| Err(self.on_timeout())).map_err(NarUnavailable::Other)?;
        match response.status() {
            StatusCode::OK => Ok((response, 0)),
            StatusCode::SERVICE_UNAVAILABLE if self.peer => {
                let after = response.headers().get(RETRY_AFTER).and_then(|after| after.to_str().ok()?.parse().ok());
                Err(NarUnavailable::Busy(Duration::from_secs(after.unwrap_or(1)).min(NARINFO_TIMEOUT)))
            }
            StatusCode::PARTIAL_CONTENT => {
                let range = response.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
                let begins = range.and_then(|range| range.strip_prefix("bytes ")?.split_once('-')?.0.parse().ok());
                if begins == Some(from) {
                    Ok((response, from))
                } else {
                    Err(NarUnavailable::Other(SourceError::WrongRange))
                }
            }
            status => Err(NarUnavailable::Other(SourceError::NarStatus { status, url: url.to_owned() })),
        }
    }

    /// Returns the idle timeout of a NAR transfer.
    pub(super) fn stall_timeout(&self, via: Option<&str>) -> Duration {
        self.request_timeout(STALL_TIMEOUT, via)
    }
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url)
    }
}

/// Formats a request error with its source chain.
pub(crate) fn with_causes(error: &reqwest::Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
