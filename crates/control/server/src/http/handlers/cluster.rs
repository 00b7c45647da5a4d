use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use icefield_api::{Event, EventKind, Events, Line, NoteRequest, NoteResponse, SCHEMA, Status};
use icefield_cluster::{Command, view};

use crate::blocking::blocking;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::reading::{Encoded, Read, ReadResponse};
use crate::http::watch::{self, IndexSource, Watch};
use crate::http::write::JsonWrite;

/// Returns the status of the cluster.
pub(crate) async fn status(State(app): State<Arc<App>>, sender: Sender, uri: Uri) -> Result<Encoded<Status>, ApiError> {
    let watch: Watch = watch::query(&uri)?;
    Read::new(&app, watch.stale).await?;
    let index = || async {
        let state = app.group.state().await;
        match app.leader_state.inspect(|seen| view::status_index(&state, seen)).await {
            Err(_) if watch.stale => Ok(state.version.get()),
            index => Ok(index?),
        }
    };
    watch.until(&app, IndexSource::StateAndObservations, index).await?;
    let read = Read::after_wait(&app, watch.stale).await;
    let servers = app.servers();
    let stale = read.stale;
    let inspect = move |state: &_, seen: Option<&_>| match seen {
        Some(seen) => Some(Status { stale, ..view::status(state, seen, servers) }),
        None => stale.map(|stale| view::stale_status(state, servers, stale)),
    };
    // A status has a row for each replica, so writing it takes long, and each one that is not written yet holds much memory.
    let turn = Arc::clone(&app.status_lock).lock_owned().await;
    let mut status = app.inspect_snapshot(Arc::clone(&read.state), inspect).await?.ok_or_else(ApiError::not_leader)?;
    blocking(move || {
        let _guard = turn;
        sender.scope(&read.state).restrict_status(&mut status);
        for service in &mut status.services {
            let declared = read.state.spec.as_ref().and_then(|spec| spec.services.get(&service.name));
            service.size =
                declared.and_then(|declared| app.monitoring.sizing(&read.state, &service.name, &declared.unit));
        }
        read.respond(status).encode()
    })
    .await
}

/// Returns the events, oldest first.
pub(crate) async fn events(
    State(app): State<Arc<App>>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<Events>, ApiError> {
    let watch: Watch = watch::query(&uri)?;
    Read::new(&app, watch.stale).await?;
    watch
        .until(&app, IndexSource::State, || async { Ok(sender.scope(&*app.group.state().await).last_event()) })
        .await?;
    let read = Read::after_wait(&app, watch.stale).await;
    let events = read.state.events_after(watch.after().unwrap_or(0)).into_iter();
    let events = events.filter(|event| sender.scope(&read.state).has_event(event)).map(Event::from).collect();
    Ok(read.respond(Events { schema: SCHEMA, events, stale: read.stale }))
}

/// Adds an operator's note to the events.
pub(crate) async fn note(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<NoteRequest>,
) -> Result<Json<NoteResponse>, ApiError> {
    let NoteRequest { text } = body.parse().await?;
    check_note(&text).map_err(|error| ApiError::invalid(error.to_string()))?;
    let notes = vec![(EventKind::Note, "operator".to_owned(), text)];
    let version = app.change(&write, Command::Note { at: app.clock.now(), notes }).await?;
    Ok(Json(NoteResponse { schema: SCHEMA, version }))
}

/// An error from validating a note.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum InvalidNote {
    #[error("invalid note: must not be empty")]
    Empty,
    #[error("invalid note: must be at most {limit} bytes, got {0}", limit = NoteRequest::MAX_BYTES)]
    TooLong(usize),
    #[error("invalid note: must be one line of plain text, but contains {0:?}")]
    Character(char),
}

/// Checks that a note renders as a single line of plain text wherever it is shown.
fn check_note(text: &str) -> Result<(), InvalidNote> {
    match text.chars().find(|character| !Line::is_plain(*character)) {
        _ if text.trim().is_empty() => Err(InvalidNote::Empty),
        _ if text.len() > NoteRequest::MAX_BYTES => Err(InvalidNote::TooLong(text.len())),
        Some(character) => Err(InvalidNote::Character(character)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_one_line() {
        assert_eq!(check_note("deploying 42: größer"), Ok(()));
        assert_eq!(check_note(&"x".repeat(1_024)), Ok(()));
        for text in ["", "  ", "two\nlines", "\u{1b}[31mred", "a\u{2028}b", "\u{202e}turned", &"ä".repeat(513)] {
            assert!(check_note(text).is_err(), "{text:?}");
        }
    }
}
