//! Shells for browsers, which cannot stream the body of a request, nor send a token with a WebSocket.
//!
//! The leader is the client of an ordinary session. One response streams its output, and short requests bring its input.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::poll_fn;
use futures_util::{StreamExt as _, TryStreamExt as _};
use icefield_api::{Done, ErrorCode, SCHEMA, SessionRequest, TerminalInput, TerminalOpening, TerminalRequest};
use icefield_client::{Session, SessionError};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;

use super::sessions::SessionTarget;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;

/// The size of the buffer towards the agent, in bytes.
const BUFFER: usize = 16 << 10;
/// The number of requests with input that may wait for a shell.
const MAX_PENDING_INPUTS: usize = 8;

/// The open terminals, by their users and IDs. The response with a terminal's output owns it.
#[derive(Debug, Default)]
pub(crate) struct Terminals(Mutex<HashMap<(String, u64), Weak<Terminal>>>);

#[derive(Debug)]
struct Terminal {
    session: Session,
    keys: mpsc::Sender<Bytes>,
}

/// Starts a shell, and streams its output.
pub(crate) async fn open(
    State(app): State<Arc<App>>,
    Path((service, index)): Path<(String, String)>,
    sender: Sender,
    body: JsonBody<TerminalOpening>,
) -> Result<Response, ApiError> {
    let TerminalOpening { id, size } = body.parse().await?;
    let key = (sender.author.actor.clone(), id);
    let target = SessionTarget::find(&app, (&service, &index), sender).await?;
    let request = SessionRequest::shell(Some(TerminalRequest { size, term: Some("xterm-256color".into()) }));
    let (near, far) = tokio::io::duplex(BUFFER);
    let (head, from_agent) = target.open(&app, &request, far).await?.into_parts();
    let from_agent = StreamReader::new(from_agent.into_data_stream().map_err(std::io::Error::other));
    let session = Session::over(from_agent, near).await.map_err(|error| session_error(&error))?;
    let output = session.read("output").await.map_err(|error| session_error(&error))?;

    let (keys, mut typed) = mpsc::channel(MAX_PENDING_INPUTS);
    let terminal = Arc::new(Terminal { session, keys });
    let mut terminals = app.terminals.0.lock();
    terminals.retain(|_, terminal| terminal.strong_count() > 0);
    terminals.insert(key, Arc::downgrade(&terminal));
    // It never ends, and is dropped with the response.
    let input = async move {
        let typed = poll_fn(move |context| typed.poll_recv(context)).map(Ok::<_, Infallible>);
        // A shell that has exited reads no input, and its output ends too.
        let _ = terminal.session.write(typed).await;
        std::future::pending::<()>().await;
    };
    Ok(Response::from_parts(head, Body::from_stream(output.take_until(input))))
}

/// Passes input to a terminal that the same user has opened.
pub(crate) async fn send(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    sender: Sender,
    body: JsonBody<TerminalInput>,
) -> Result<Json<Done>, ApiError> {
    let TerminalInput { keys, size } = body.parse().await?;
    let found = id.parse().ok().and_then(|id| app.terminals.0.lock().get(&(sender.author.actor, id))?.upgrade());
    let terminal = found.ok_or_else(|| ApiError::not_found("the terminal is closed"))?;
    if let Some(size) = size {
        terminal.session.resize(size).await.map_err(|error| session_error(&error))?;
    }
    terminal.keys.try_send(keys.into()).map_err(|_| ApiError::new(ErrorCode::Conflict, "the shell reads no input"))?;
    Ok(Json(Done { schema: SCHEMA }))
}

fn session_error(error: &SessionError) -> ApiError {
    ApiError::new(ErrorCode::Conflict, error.to_string())
}
