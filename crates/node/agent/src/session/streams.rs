use std::future::pending;
use std::io;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use axum::routing::{get, post};
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt as _};
use icefield_api::{SessionEnd, WindowSize};
use parking_lot::Mutex;
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::sync::watch;

use super::channel::Channel;

/// The stdio streams and the exit status of a session's command.
#[derive(Debug)]
pub(super) struct Streams {
    /// Its stdin, until that is closed.
    pub(super) input: Mutex<Option<Arc<Channel>>>,
    pub(super) output: Arc<Channel>,
    /// Its stderr; `None` if it has a terminal, which mixes both.
    pub(super) errors: Option<Channel>,
    pub(super) has_terminal: bool,
    pub(super) end: watch::Sender<Option<SessionEnd>>,
}

/// Returns the routes within an `exec` session.
pub(super) fn router(streams: Arc<Streams>) -> Router {
    Router::new()
        .route("/input", post(write_input))
        .route("/output", get(async |State(streams): State<Arc<Streams>>| read(streams, |of| Some(&*of.output))))
        .route("/errors", get(async |State(streams): State<Arc<Streams>>| read(streams, |of| of.errors.as_ref())))
        .route("/size", post(resize))
        .route("/end", get(end))
        .with_state(streams)
}

/// Pipes the body to the command's stdin. EOF is not sent if the body is aborted, or the command would mistake a truncated file for a
/// complete one.
async fn write_input(State(streams): State<Arc<Streams>>, body: Body) -> StatusCode {
    let input = streams.input.lock().clone();
    let Some(input) = input else { return StatusCode::GONE };
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let Ok(chunk) = chunk else { return pending().await };
        if input.write(&chunk).await.is_err() {
            return StatusCode::GONE;
        }
    }
    *streams.input.lock() = None;
    StatusCode::NO_CONTENT
}

fn read(streams: Arc<Streams>, channel: fn(&Streams) -> Option<&Channel>) -> Response {
    Body::from_stream(chunks(streams, channel)).into_response()
}

fn chunks(
    streams: Arc<Streams>,
    channel: fn(&Streams) -> Option<&Channel>,
) -> impl Stream<Item = Result<Bytes, io::Error>> {
    unfold(streams, move |streams| async move {
        let chunk = channel(&streams)?.read().await;
        match chunk {
            Ok(chunk) if chunk.is_empty() => None,
            chunk => Some((chunk, streams)),
        }
    })
}

async fn resize(State(streams): State<Arc<Streams>>, Query(size): Query<WindowSize>) -> StatusCode {
    match streams.has_terminal && set_size(&streams.output, size).is_ok() {
        true => StatusCode::NO_CONTENT,
        false => StatusCode::CONFLICT,
    }
}

/// Sets the terminal's window size. The kernel then sends SIGWINCH.
pub(super) fn set_size(terminal: &Channel, size: WindowSize) -> io::Result<()> {
    let size = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
    Ok(tcsetwinsize(terminal, size)?)
}

async fn end(State(streams): State<Arc<Streams>>) -> Response {
    let mut end = streams.end.subscribe();
    let end = end.wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
    end.map_or_else(|| StatusCode::INTERNAL_SERVER_ERROR.into_response(), |end| Json(end).into_response())
}
