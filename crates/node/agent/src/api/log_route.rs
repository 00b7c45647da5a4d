use std::io;
use std::path::PathBuf;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::future::OptionFuture;
use futures_util::stream::unfold;
use futures_util::{Stream, TryStreamExt as _};
use icefield_api::{ErrorCode, LogEntry, TIMESTAMPED_LOG};
use icefield_plan::ReplicaId;
use icefield_runtime::data::DataDir;
use icefield_spec::{ServiceName, Timestamp};
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::log_lines::{LineBatch, LineFilter, LogLines};
use super::logs::LogReader;
use super::routes::error_response;
use crate::replica::archived_logs;

/// The interval at which a followed log is checked for new output.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

/// Limits the number of logs that are searched at the same time, so that most CPUs are left to the replicas.
static SEARCH_PERMITS: Semaphore = Semaphore::const_new(2);

/// The query parameters of a log request.
#[derive(Debug, Deserialize)]
pub(super) struct LogQuery {
    tail: Option<u64>,
    #[serde(default)]
    follow: bool,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    grep: Option<String>,
    /// True to prefix each line with its timestamp; see [`LogEntry`].
    #[serde(default)]
    times: bool,
}

/// Returns the log of a replica.
pub(super) async fn logs(
    State(dirs): State<DataDir>,
    Path((service, index)): Path<(String, String)>,
    query: Result<Query<LogQuery>, QueryRejection>,
) -> Response {
    let id = match (ServiceName::from_file_name(&service), index.parse()) {
        (Ok(service), Ok(index)) => ReplicaId::new(service, index),
        _ => {
            return error_response(
                ErrorCode::Invalid,
                "invalid replica: expected a path like /v1/replicas/web/3/logs or /v1/replicas/shop.web/3/logs",
            );
        }
    };
    let query = match query {
        Ok(Query(query)) => query,
        Err(error) => {
            let message = format!("{}; expected a query like ?tail=100&follow=true", error.body_text());
            return error_response(ErrorCode::Invalid, message);
        }
    };
    // Even a short pattern takes long to compile if it has case-insensitive Unicode classes.
    let compile = |pattern: String| search(move || LineFilter::compile(&pattern).map_err(io::Error::other));
    let grep = match OptionFuture::from(query.grep.clone().map(compile)).await.transpose() {
        Ok(grep) => grep,
        Err(error) => return error_response(ErrorCode::Invalid, error.to_string()),
    };
    let replica = dirs.replica(&id);
    let is_here = replica.root().is_dir();
    // The requested time range may include archived logs of the same replica.
    let mut paths = match query.since {
        None if is_here => Vec::new(),
        since => archived_logs::replica_log_paths(&dirs, &id, since.unwrap_or_default()),
    };
    if !is_here && paths.is_empty() {
        return error_response(ErrorCode::NotFound, format!("replica {id} not found on this node"));
    }
    if is_here {
        paths.push(replica.log());
    }
    let follow = query.follow.then(|| replica.root().to_owned());
    let filter = LineFilter { since: query.since, until: query.until, grep };
    if query.times || !filter.matches_all() || !is_here {
        let lines = LineStream { follow, timed: query.times, paused: false };
        let kind = if query.times { TIMESTAMPED_LOG } else { "text/plain; charset=utf-8" };
        return ([(header::CONTENT_TYPE, kind)], Body::from_stream(lines.read(paths, filter, query.tail)))
            .into_response();
    }
    let opened = LogReader::open(replica.log(), query.tail).and_then(|mut reader| {
        if !query.follow {
            reader.stop_at_current_end()?;
        }
        Ok(reader)
    });
    match opened {
        Ok(reader) => {
            let body = Body::from_stream(stream(reader, follow));
            ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response()
        }
        Err(error) => error_response(ErrorCode::Internal, format!("cannot read the log of {id}: {error}")),
    }
}

/// Streams the log as it is. If `follow` is the replica's directory, it then streams new output as long as that directory exists.
fn stream(reader: LogReader, follow: Option<PathBuf>) -> impl Stream<Item = Result<Bytes, io::Error>> {
    unfold(Some((reader, follow)), |state| async move {
        let (mut reader, follow) = state?;
        loop {
            match reader.next() {
                Ok(chunk) if !chunk.bytes.is_empty() => return Some((Ok(chunk.bytes.into()), Some((reader, follow)))),
                Ok(_) if follow.as_ref().is_some_and(|directory| directory.is_dir()) => {
                    tokio::time::sleep(FOLLOW_INTERVAL).await
                }
                Ok(_) => return None,
                Err(error) => return Some((Err(error), None)),
            }
        }
    })
}

/// Streams the lines of a log.
struct LineStream {
    /// In follow mode, the replica's directory. The stream ends when it is deleted.
    follow: Option<PathBuf>,
    /// True to prefix each line with its timestamp.
    timed: bool,
    /// True if the client knows that there is no more output for now.
    paused: bool,
}

impl LineStream {
    fn read(
        self,
        paths: Vec<PathBuf>,
        filter: LineFilter,
        tail: Option<u64>,
    ) -> impl Stream<Item = Result<Bytes, io::Error>> {
        let follows = self.follow.is_some();
        let open = move || {
            let mut lines = match tail {
                Some(tail) => LogLines::open_tail(paths, filter, tail)?,
                None => LogLines::open(paths, filter)?,
            };
            if !follows {
                lines.stop_at_current_end()?;
            }
            Ok(lines)
        };
        let opened = async move { Ok::<_, io::Error>((search(open).await?, self)) };
        let lines = futures_util::stream::once(opened).map_ok(|(lines, stream)| {
            futures_util::stream::try_unfold(Some((lines, stream)), async |state| match state {
                Some((lines, stream)) => stream.next(lines).await,
                None => Ok(None),
            })
        });
        lines.try_flatten()
    }

    /// Returns the next lines and the stream's next state.
    async fn next(mut self, mut lines: LogLines) -> io::Result<Option<(Bytes, Option<(LogLines, Self)>)>> {
        let timed = self.timed;
        loop {
            let LineBatch { mut text, is_end } = {
                let read = move || {
                    let batch = lines.next(timed)?;
                    Ok((batch, lines))
                };
                let (batch, same) = search(read).await?;
                lines = same;
                batch
            };
            if !text.is_empty() {
                self.paused = false;
            }
            if is_end && !self.follow.as_ref().is_some_and(|directory| directory.is_dir()) {
                text.extend(lines.finish(timed));
                return Ok(Some((text.into(), None)));
            }
            if is_end && timed && !self.paused {
                LogEntry::Pause.write(&mut text);
                self.paused = true;
            }
            if !text.is_empty() {
                return Ok(Some((text.into(), Some((lines, self)))));
            }
            if is_end {
                tokio::time::sleep(FOLLOW_INTERVAL).await;
            }
        }
    }
}

/// Runs a log search on a blocking thread.
async fn search<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let _permit = SEARCH_PERMITS.acquire().await.map_err(io::Error::other)?;
    spawn_blocking(work).await.map_err(io::Error::other)?
}
