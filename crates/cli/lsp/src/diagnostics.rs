//! Evaluates the open buffers, and publishes their errors.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Weak;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use icefield_lang::{Diagnostic, Evaluation, Limits, Request, TeamContext, evaluate_isolated};
use icefield_spec::{Name, Spec};
use lsp_server::{Connection, Notification};
use lsp_types::notification::{Notification as _, PublishDiagnostics};
use lsp_types::{DiagnosticSeverity, PublishDiagnosticsParams, Range};

use crate::LspError;
use crate::document::{Documents, position, read_file};
use crate::server::send;

const ROOT_FILE: &str = "icefield.star";
/// The debounce delay between an edit and its evaluation.
const DEBOUNCE: Duration = Duration::from_millis(150);

pub(crate) struct Checker {
    pub(crate) worker: fn() -> Command,
    /// The values for `var()`.
    pub(crate) vars: BTreeMap<String, String>,
}

impl Checker {
    /// Publishes the diagnostics for the latest of `snapshots`, until the server stops.
    pub(crate) fn run(&self, snapshots: &Receiver<Documents>, client: &Weak<Connection>) -> Result<(), LspError> {
        let publish = |parameters: PublishDiagnosticsParams| {
            let client = client.upgrade().ok_or(LspError::Disconnected)?;
            send(&client, Notification::new(PublishDiagnostics::METHOD.to_owned(), parameters))
        };
        let mut previous = Documents::new();
        while let Ok(mut documents) = snapshots.recv() {
            while let Ok(newer) = snapshots.recv_timeout(DEBOUNCE) {
                documents = newer;
            }
            for (_, closed) in previous.into_iter().filter(|(path, _)| !documents.contains_key(path)) {
                publish(PublishDiagnosticsParams::new(closed.uri, Vec::new(), None))?;
            }
            // An edit in one buffer can break or fix any other.
            let mut projects = BTreeMap::new();
            for (path, document) in &documents {
                let diagnostics = self.check(path, &documents, &mut projects).unwrap_or_default();
                publish(PublishDiagnosticsParams::new(document.uri.clone(), diagnostics, Some(document.version)))?;
            }
            previous = documents;
        }
        Ok(())
    }

    /// Checks a buffer as part of the nearest `icefield.star` if that loads it, and otherwise as a root file. `projects` caches
    /// evaluations by directory.
    fn check(
        &self,
        path: &Path,
        documents: &Documents,
        projects: &mut BTreeMap<PathBuf, Evaluation>,
    ) -> Option<Vec<lsp_types::Diagnostic>> {
        let text = &documents.get(path)?.text;
        let exists = |path: PathBuf| documents.contains_key(&path) || path.is_file();
        if let Some(directory) = path.ancestors().find(|directory| exists(directory.join(ROOT_FILE))) {
            let file = relative(path, directory)?;
            let evaluation =
                projects.entry(directory.to_owned()).or_insert_with(|| self.evaluate(directory, ROOT_FILE, documents));
            if evaluation.files.iter().any(|loaded| loaded == file) {
                let diagnostics = evaluation.diagnostics.iter();
                return Some(diagnostics.filter_map(|one| convert(one, file, text, file == ROOT_FILE)).collect());
            }
            // A broken root may not have reached its load() of this file, whose own loads are still relative to the project.
            if evaluation.spec.is_none() {
                let diagnostics = self.evaluate(directory, file, documents).diagnostics;
                return Some(diagnostics.iter().filter_map(|one| convert(one, file, text, true)).collect());
            }
        }
        let file = path.file_name()?.to_str()?;
        let evaluation = self.evaluate(path.parent()?, file, documents);
        Some(evaluation.diagnostics.iter().filter_map(|one| convert(one, file, text, true)).collect())
    }

    fn evaluate(&self, directory: &Path, root: &str, documents: &Documents) -> Evaluation {
        let overlay = documents
            .iter()
            .filter_map(|(path, document)| Some((relative(path, directory)?.to_owned(), document.text.to_string())));
        let request = Request {
            directory: directory.to_owned(),
            subdirectory: icefield_command::environment::path_in_repository(directory),
            root: root.to_owned(),
            overlay: overlay.collect(),
            vars: self.vars.clone(),
            limits: Limits::default(),
            team: None,
        };
        let evaluation = evaluate_isolated((self.worker)(), &request);
        let text = request.overlay.get(root).cloned().or_else(|| read_file(&directory.join(root))).unwrap_or_default();
        if evaluation.spec.is_some() || text.contains("cluster(") {
            return evaluation;
        }
        // Only the fleet's file must call cluster(), so this may be a team's stack or a library.
        let as_stack = evaluate_isolated((self.worker)(), &Request { team: assumed_team(directory), ..request });
        if as_stack.diagnostics.len() <= evaluation.diagnostics.len() { as_stack } else { evaluation }
    }
}

/// Returns the context of a stack in an empty cluster. Its name is guessed from the directory, which `git clone` names after it.
fn assumed_team(directory: &Path) -> Option<TeamContext> {
    let namespace: Name = directory.file_name()?.to_str()?.parse().or_else(|_| "team".parse()).ok()?;
    Some(TeamContext { stack: namespace.as_str().parse().ok()?, applied: Spec::empty(namespace.clone()), namespace })
}

fn relative<'a>(path: &'a Path, directory: &Path) -> Option<&'a str> {
    path.strip_prefix(directory).ok()?.to_str()
}

/// Converts a diagnostic for the buffer `file`, unless it belongs elsewhere. The root file shows every diagnostic, so that none is
/// lost in a file that is not open.
fn convert(diagnostic: &Diagnostic, file: &str, text: &str, is_root: bool) -> Option<lsp_types::Diagnostic> {
    // The notes lead from an error in another file to the call in this one.
    let callers = diagnostic.notes.iter().filter_map(|note| note.place.as_ref());
    let range = match diagnostic.place.iter().chain(callers).find(|place| place.file == file) {
        Some(place) => {
            Range::new(position(text, place.line, place.column), position(text, place.end_line, place.end_column))
        }
        None if is_root => Range::default(),
        None => return None,
    };
    let mut message = match &diagnostic.place {
        Some(place) if place.file != file => format!("{}:{}: {}", place.file, place.line, diagnostic.message),
        _ => diagnostic.message.clone(),
    };
    if let Some(label) = &diagnostic.label {
        let _ = write!(message, "\n{label}");
    }
    for note in &diagnostic.notes {
        let _ = write!(message, "\nnote: {}", note.message);
        if let Some(place) = &note.place {
            let _ = write!(message, " ({}:{})", place.file, place.line);
        }
    }
    if let Some(help) = &diagnostic.help {
        let _ = write!(message, "\nhelp: {help}");
    }
    Some(lsp_types::Diagnostic {
        severity: Some(if diagnostic.is_error() { DiagnosticSeverity::ERROR } else { DiagnosticSeverity::WARNING }),
        source: Some("icefield".to_owned()),
        ..lsp_types::Diagnostic::new_simple(range, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_without_a_location_appears_only_in_the_root_file() {
        let error = Diagnostic::error("broken").with_help("fix it");
        assert_eq!(convert(&error, ROOT_FILE, "", true).unwrap().message, "broken\nhelp: fix it");
        assert_eq!(convert(&error, "lib.star", "", false), None);
    }
}
