//! Completion, hover and go-to-definition, each in a worker process of its own.

use std::io::{Read, Write};
use std::iter;
use std::process::Command;
use std::time::Duration;

use icefield_worker::{Limits, run_worker};
use lsp_server::{Connection, Message, Notification, Request, RequestId, Response};
use lsp_types::notification::{DidOpenTextDocument, Initialized, Notification as _};
use lsp_types::request::{HoverRequest, Initialize, Request as _};
use lsp_types::{
    DidOpenTextDocumentParams, Hover, HoverContents, InitializeParams, InitializedParams, MarkupContent, MarkupKind,
    TextDocumentItem, TextDocumentPositionParams,
};
use serde::{Deserialize, Serialize};
use starlark::codemap::Pos;
use starlark_lsp::server::server_with_connection;
use starlark_syntax::syntax::module::AstModuleFields as _;

use crate::context::Context;
use crate::document::{Documents, file_path, offset};
use crate::server::send;
use crate::{LspError, builtins, recovery};

const LIMITS: Limits = Limits { memory: 512 << 20, time: Duration::from_secs(10), max_output: 16 << 20 };

/// A request about a position, with all the state that a worker needs for it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Query {
    pub(crate) id: RequestId,
    pub(crate) method: String,
    pub(crate) cursor: TextDocumentPositionParams,
    pub(crate) documents: Documents,
}

/// Runs a worker: reads one query from `input`, and writes the response to `output`.
///
/// # Errors
/// The query is malformed, or a pipe fails.
pub fn worker_main(input: impl Read, mut output: impl Write) -> Result<(), LspError> {
    let query: Query = serde_json::from_reader(input)?;
    serde_json::to_writer(&mut output, &query.run()?)?;
    Ok(output.flush()?)
}

impl Query {
    pub(crate) fn run_isolated(&self, worker: Command) -> Result<Response, LspError> {
        let worker = run_worker(worker, iter::once(self), &LIMITS);
        worker.result?;
        match serde_json::from_slice(&worker.output)? {
            // Serde reads `"result": null` as a missing result, which JSON-RPC forbids.
            Response { id, result: None, error: None } => Ok(Response::new_ok(id, ())),
            response => Ok(response),
        }
    }

    fn run(mut self) -> Result<Response, LspError> {
        let document = file_path(&self.cursor.text_document.uri).and_then(|path| self.documents.get(&path));
        let Some(document) = document else { return Ok(Response::new_ok(self.id, ())) };
        let cursor = offset(&document.text, self.cursor.position);
        let Some(module) = recovery::parse_up_to(&document.text, cursor) else {
            return Ok(Response::new_ok(self.id, ()));
        };
        if self.method == HoverRequest::METHOD
            && let Some(value) = builtins::describe_argument(&module, Pos::new(cursor as u32))
        {
            let contents = HoverContents::Markup(MarkupContent { kind: MarkupKind::Markdown, value });
            return Ok(Response::new_ok(self.id, Hover { contents, range: None }));
        }
        // starlark_lsp reads the column as a number of bytes.
        let line_start = document.text[..cursor].rfind('\n').map_or(0, |newline| newline + 1);
        self.cursor.position.character = (cursor - line_start) as u32;
        self.delegate(module.codemap().source())
    }

    /// Gets the response from `starlark_lsp`. Its only interface is a connection, so this queues a whole session for it.
    fn delegate(self, text: &str) -> Result<Response, LspError> {
        let (client, server) = Connection::memory();
        let uri = self.cursor.text_document.uri.clone();
        let text_document = TextDocumentItem::new(uri, "starlark".to_owned(), 0, text.to_owned());
        let open = DidOpenTextDocumentParams { text_document };
        send(&client, Request::new(0.into(), Initialize::METHOD.to_owned(), InitializeParams::default()))?;
        send(&client, Notification::new(Initialized::METHOD.to_owned(), InitializedParams {}))?;
        send(&client, Notification::new(DidOpenTextDocument::METHOD.to_owned(), open))?;
        send(&client, Request::new(self.id, self.method, self.cursor))?;
        drop(client.sender);
        server_with_connection(server, Context { documents: &self.documents })?;
        match client.receiver.try_iter().last() {
            Some(Message::Response(response)) => Ok(response),
            _ => Err(LspError::Disconnected),
        }
    }
}

#[cfg(test)]
mod tests {
    use lsp_types::request::{Completion, GotoDefinition};
    use lsp_types::{Position, TextDocumentIdentifier, Uri};
    use serde_json::Value;

    use super::*;
    use crate::document::Document;

    /// Runs a query at the `|` in `marked`.
    fn query(method: &str, marked: &str) -> Value {
        let uri = |path: &str| format!("file://{path}").parse::<Uri>().unwrap();
        let document =
            |path: &str, text: &str| (path.into(), Document { uri: uri(path), version: 1, text: text.into() });
        let documents = Documents::from([
            document("/project/app/main.star", &marked.replace('|', "")),
            document("/project/lib.star", "\ndef web(size):\n    pass\n"),
        ]);
        let (before, _) = marked.split_once('|').unwrap();
        let column = before.rsplit('\n').next().unwrap().encode_utf16().count();
        let position = Position::new(before.matches('\n').count() as u32, column as u32);
        let cursor =
            TextDocumentPositionParams::new(TextDocumentIdentifier::new(uri("/project/app/main.star")), position);
        Query { id: 1.into(), method: method.to_owned(), cursor, documents }.run().unwrap().result.unwrap()
    }

    #[test]
    fn completes_unfinished_code() {
        for (text, label) in [
            ("serv|", "service"),
            ("service(|", "replicas"),
            ("service(\"(🧊🧊\", cpu = 1, rep|)", "replicas"),
            ("count = 1\nservice(\"web\", replicas = |", "count"),
            ("count = 1\nif cou|", "count"),
            ("load(\"../lib.star\", \"web\")\nweb(|", "size"),
            ("load(\"@icefield/postgres.star\", \"postgres\")\npostgres(|", "settings"),
        ] {
            let items = query(Completion::METHOD, text);
            assert!(items.as_array().expect(text).iter().any(|item| item["label"] == label), "{text}");
        }
    }

    #[test]
    fn hover_documents_every_function_and_parameter() {
        for function in icefield_lang::docs() {
            let hover = query(HoverRequest::METHOD, &format!("|{}()", function.name));
            assert!(hover["contents"][0].as_str().expect(function.name).contains(function.summary), "{hover}");
            for parameter in function.parameters {
                let hover = query(HoverRequest::METHOD, &format!("x = [{}(|{} = 1)]", function.name, parameter.name));
                assert!(hover["contents"]["value"].as_str().expect(parameter.name).contains(parameter.summary));
            }
        }
    }

    #[test]
    fn definitions_follow_load_into_unsaved_buffers() {
        let links = query(GotoDefinition::METHOD, "load(\"../lib.star\", \"web\")\nw|eb(1)\n");
        assert_eq!(links[0]["targetUri"], "file:///project/lib.star");
        assert_eq!(links[0]["targetRange"]["start"]["line"], 1);
    }
}
