//! Evaluates files uploaded through the dashboard.

use std::fs;
use std::process::Command;

use icefield_api::{EvaluateRequest, EvaluateResponse};
use icefield_command::CommandError;
use icefield_lang::TeamContext;
use icefield_lang::{Evaluation, Limits, Request, evaluate_isolated};
use icefield_spec::Spec;

/// The maximum number of files of one request.
const MAX_FILES: usize = 100;

/// Evaluates files in a private directory and a resource-limited worker, like the CLI.
pub(crate) fn evaluate(request: EvaluateRequest, applied_spec: Option<Spec>) -> EvaluateResponse {
    try_evaluate(request, applied_spec)
        .unwrap_or_else(|error| EvaluateResponse { spec: None, messages: error.lines().collect::<Vec<_>>().join("\n") })
}

fn try_evaluate(
    EvaluateRequest { root, files, stack }: EvaluateRequest,
    applied_spec: Option<Spec>,
) -> Result<EvaluateResponse, CommandError> {
    let is_plain = |name: &String| !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\0']);
    if files.len() > MAX_FILES || !files.keys().all(is_plain) || !files.contains_key(&root) {
        return Err(CommandError::new(format!(
            "upload one file, or icefield.star and at most {MAX_FILES} files from the same directory"
        )));
    }
    let no_fleet = || CommandError::new("no machines are declared yet");
    let team = match stack {
        Some(name) => Some(TeamContext::new(&name, applied_spec.ok_or_else(no_fleet)?)?),
        None => None,
    };
    let directory = tempfile::tempdir()?;
    files.iter().try_for_each(|(name, text)| fs::write(directory.path().join(name), text))?;
    let is_team = team.is_some();
    let request = Request {
        directory: directory.path().into(),
        subdirectory: String::new(),
        root,
        overlay: Default::default(),
        vars: Default::default(),
        limits: Limits::default(),
        team,
    };
    let mut worker = Command::new(icefield_command::environment::own_binary());
    worker.arg("eval-worker");
    let Evaluation { spec, diagnostics, notes, .. } = evaluate_isolated(worker, &request);
    let messages: Vec<String> =
        notes.into_iter().chain(diagnostics.iter().map(|diagnostic| diagnostic.render(false))).collect();
    Ok(EvaluateResponse {
        spec: spec.map(|spec| if is_team { spec.into_workloads() } else { spec }),
        messages: messages.join("\n"),
    })
}
