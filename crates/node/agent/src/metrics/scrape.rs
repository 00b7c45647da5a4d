//! Scrapes the application metrics of a replica. The response is untrusted: it can be arbitrarily large or slow.

use std::time::Duration;

use http_body_util::{BodyExt as _, Empty};
use hyper::body::Bytes;
use hyper::client::conn::http1::Builder;
use hyper::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use icefield_openmetrics::text::{Reading, TextError, TextReader};
use icefield_runtime::launch::LaunchSpec;
use icefield_spec::MetricsEndpoint;
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinSet;

use crate::probe::Target;

/// The timeout for a whole scrape.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of bytes to read and parse before yielding to other tasks.
const CHUNK_SIZE: usize = 16 << 10;

/// An error while scraping a replica.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScrapeError {
    #[error("metrics scrape failed: {0}")]
    NoResponse(String),
    #[error("metrics scrape returned status {0}")]
    Status(StatusCode),
    #[error("metrics scrape timed out after {} s", SCRAPE_TIMEOUT.as_secs())]
    TimedOut,
    #[error("metrics response exceeds {} MiB", TextReader::MAX_REPLICA_BYTES >> 20)]
    TooLarge,
    #[error("cannot parse metrics: {0}")]
    Text(#[from] TextError),
}

/// Scrapes a replica. `on_chunk` gets the text, and `visit` each value in it.
pub(super) async fn scrape(
    replica: &LaunchSpec,
    endpoint: &MetricsEndpoint,
    mut on_chunk: impl FnMut(&[u8]),
    mut visit: impl FnMut(&Reading<'_>),
) -> Result<(), ScrapeError> {
    fn failed(error: impl ToString) -> ScrapeError {
        ScrapeError::NoResponse(error.to_string())
    }
    let scraping = async {
        let target = Target::new(replica, &endpoint.port).await.map_err(failed)?;
        let (reader, writer) = target.connect().await.map_err(failed)?.into_split();
        // hyper reads any number of 1xx responses.
        let limited = tokio::io::join(reader.take(2 * TextReader::MAX_REPLICA_BYTES as u64), writer);
        let (mut sender, connection) =
            Builder::new().max_buf_size(CHUNK_SIZE).handshake(TokioIo::new(limited)).await.map_err(failed)?;
        // A set aborts its tasks when it is dropped.
        let mut running = JoinSet::new();
        running.spawn(connection);
        let request = Request::get(&endpoint.path).header(HOST, target.to_string()).header(USER_AGENT, "icefield");
        let request = request.header(ACCEPT, "text/plain; version=0.0.4").header(CONNECTION, "close");
        let mut reply =
            sender.send_request(request.body(Empty::<Bytes>::new()).map_err(failed)?).await.map_err(failed)?;
        if !reply.status().is_success() {
            return Err(ScrapeError::Status(reply.status()));
        }
        let mut text = TextReader::new(TextReader::MAX_REPLICA_SERIES);
        let mut length = 0;
        while let Some(frame) = reply.frame().await {
            let piece = frame.map_err(failed)?.into_data().unwrap_or_default();
            length += piece.len();
            if length > TextReader::MAX_REPLICA_BYTES {
                return Err(ScrapeError::TooLarge);
            }
            text.feed(&piece, &mut visit)?;
            on_chunk(&piece);
        }
        Ok(text.finish(&mut visit)?)
    };
    tokio::time::timeout(SCRAPE_TIMEOUT, scraping).await.unwrap_or(Err(ScrapeError::TimedOut))
}
