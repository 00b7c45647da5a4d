//! The language server's main loop.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::thread;

use lsp_server::{Connection, ErrorCode, Message, Notification, Request, Response};
use lsp_types::notification::{
    DidChangeTextDocument, DidCloseTextDocument, DidOpenTextDocument, DidSaveTextDocument, LogMessage,
    Notification as _,
};
use lsp_types::request::{Completion, GotoDefinition, HoverRequest, Request as _};
use lsp_types::{
    CompletionOptions, DidChangeTextDocumentParams, DidCloseTextDocumentParams, DidOpenTextDocumentParams,
    LogMessageParams, MessageType, OneOf, ServerCapabilities, TextDocumentSyncKind, TextDocumentSyncOptions,
};
use serde::Deserialize as _;
use serde_json::{from_value, json};

use crate::LspError;
use crate::diagnostics::Checker;
use crate::document::{Document, Documents, file_path};
use crate::query::Query;

/// The commands that start worker processes.
#[derive(Debug, Clone, Copy)]
pub struct Workers {
    /// Returns a command that calls [`icefield_lang::worker_main`].
    pub evaluation: fn() -> Command,
    /// Returns a command that calls [`crate::worker_main`].
    pub query: fn() -> Command,
}

/// Serves one editor on standard input and output, until it shuts the server down or disconnects.
///
/// # Errors
/// The connection fails, or the editor violates the protocol.
pub fn serve(workers: Workers) -> Result<(), LspError> {
    let (connection, io_threads) = Connection::stdio();
    let parameters = connection.initialize(json!(capabilities()))?;
    let vars = parameters.pointer("/initializationOptions/vars").map(BTreeMap::deserialize).transpose()?;
    let checker = Checker { worker: workers.evaluation, vars: vars.unwrap_or_default() };

    let connection = Arc::new(connection);
    // The thread is detached and its reference is weak, so that a slow evaluation does not delay the shutdown.
    let client = Arc::downgrade(&connection);
    let (snapshots, receiver) = mpsc::channel();
    thread::Builder::new().name("diagnostics".to_owned()).spawn(move || checker.run(&receiver, &client))?;

    let mut documents = Documents::new();
    for message in &connection.receiver {
        match message {
            Message::Request(request) => {
                if connection.handle_shutdown(&request)? {
                    break;
                }
                send(&connection, respond(request, &documents, (workers.query)()))?;
            }
            Message::Notification(notification) => match synchronize(&mut documents, notification) {
                Ok(true) => snapshots.send(documents.clone()).map_err(|_| LspError::Disconnected)?,
                Ok(false) => {}
                Err(error) => {
                    let log = LogMessageParams { typ: MessageType::ERROR, message: error.to_string() };
                    send(&connection, Notification::new(LogMessage::METHOD.to_owned(), log))?;
                }
            },
            Message::Response(_) => {}
        }
    }
    // The writer thread runs until the connection is dropped.
    drop(connection);
    Ok(io_threads.join()?)
}

pub(crate) fn send(connection: &Connection, message: impl Into<Message>) -> Result<(), LspError> {
    connection.sender.send(message.into()).map_err(|_| LspError::Disconnected)
}

fn capabilities() -> ServerCapabilities {
    let sync = TextDocumentSyncOptions {
        open_close: Some(true),
        change: Some(TextDocumentSyncKind::FULL),
        save: Some(true.into()),
        ..TextDocumentSyncOptions::default()
    };
    ServerCapabilities {
        text_document_sync: Some(sync.into()),
        completion_provider: Some(CompletionOptions::default()),
        hover_provider: Some(true.into()),
        definition_provider: Some(OneOf::Left(true)),
        ..ServerCapabilities::default()
    }
}

fn respond(Request { id, method, params }: Request, documents: &Documents, worker: Command) -> Response {
    if ![Completion::METHOD, HoverRequest::METHOD, GotoDefinition::METHOD].contains(&method.as_str()) {
        return Response::new_err(id, ErrorCode::MethodNotFound as i32, format!("unsupported method {method}"));
    }
    let cursor = match from_value(params) {
        Ok(cursor) => cursor,
        Err(error) => return Response::new_err(id, ErrorCode::InvalidParams as i32, error.to_string()),
    };
    let query = Query { id: id.clone(), method, cursor, documents: documents.clone() };
    query
        .run_isolated(worker)
        .unwrap_or_else(|error| Response::new_err(id, ErrorCode::RequestFailed as i32, error.to_string()))
}

/// Applies a notification to the buffers. Returns true if the diagnostics may be out of date.
fn synchronize(documents: &mut Documents, Notification { method, params }: Notification) -> Result<bool, LspError> {
    let document = match method.as_str() {
        DidOpenTextDocument::METHOD => {
            let opened = from_value::<DidOpenTextDocumentParams>(params)?.text_document;
            Document { uri: opened.uri, version: opened.version, text: opened.text.into() }
        }
        DidChangeTextDocument::METHOD => {
            let DidChangeTextDocumentParams { text_document, mut content_changes } = from_value(params)?;
            // With full synchronization, each change is the whole text.
            let Some(change) = content_changes.pop() else { return Ok(false) };
            Document { uri: text_document.uri, version: text_document.version, text: change.text.into() }
        }
        DidCloseTextDocument::METHOD => {
            let closed = from_value::<DidCloseTextDocumentParams>(params)?.text_document;
            documents.retain(|_, document| document.uri != closed.uri);
            return Ok(true);
        }
        // Saving picks up changes to files that are not open.
        DidSaveTextDocument::METHOD => return Ok(true),
        _ => return Ok(false),
    };
    let Some(path) = file_path(&document.uri) else { return Ok(false) };
    documents.insert(path, document);
    Ok(true)
}
