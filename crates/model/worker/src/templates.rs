use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::iter;
use std::process::Command;
use std::time::Duration;

use icefield_spec::template::{TemplateData, TemplateError};
use icefield_spec::{Problems, Spec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{Limits, WorkerError, WorkerOutput, run_worker};

/// The limits for rendering the templates of a replica. All results together may have 32 MiB.
const RENDER: Limits = Limits { memory: 64 << 20, time: Duration::from_secs(5), max_output: 32 << 20 };

/// The limits for checking all templates of a spec.
const CHECK: Limits = Limits { memory: 64 << 20, time: Duration::from_secs(10), max_output: 32 << 20 };

/// Renders templates in separate processes. If there are no templates, no process is started.
#[derive(Debug, Clone)]
pub struct TemplateWorker {
    command: Vec<OsString>,
}

/// A line of the worker's input.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TemplateRequest<'a> {
    /// The data for the templates that follow.
    Data(Cow<'a, TemplateData>),
    /// A template to render.
    Render(Cow<'a, str>),
    /// A template to check, with its unit's environment variables. The response lists its references.
    Check(Cow<'a, str>, Cow<'a, BTreeMap<String, String>>),
}

impl TemplateWorker {
    /// Creates a worker that runs `command`, a program with its arguments that calls `icefield_template::worker_main`.
    pub const fn new(command: Vec<OsString>) -> Self {
        Self { command }
    }

    /// Renders the templates of a replica with its `data`, which are only passed through pipes. This blocks the thread
    /// for up to 5 seconds.
    ///
    /// # Errors
    /// Returns the index of the first template that failed, and the reason, which does not reveal any of the data.
    pub fn render(
        &self,
        data: &TemplateData,
        templates: &[&str],
    ) -> Result<Vec<Zeroizing<String>>, (usize, TemplateError)> {
        if templates.is_empty() {
            return Ok(Vec::new());
        }
        let render = templates.iter().map(|template| TemplateRequest::Render(Cow::Borrowed(template)));
        let requests = iter::once(TemplateRequest::Data(Cow::Borrowed(data))).chain(render);
        let (mut replies, result) = self.exchange(requests, &RENDER);
        let text = |at| replies.next().unwrap_or_else(|| Err(stopped(&result, &RENDER))).map_err(|error| (at, error));
        (0..templates.len()).map(text).collect()
    }

    /// Sets the references of all templates in `spec`, and returns their errors. This blocks the thread for up to 10 seconds. If a
    /// template exceeds the limits, those after it are not checked.
    pub fn check(&self, spec: &mut Spec) -> Problems {
        let mut problems = Problems::default();
        let templates = spec.unchecked_templates();
        if templates.is_empty() {
            return problems;
        }
        let requests =
            templates.iter().map(|one| TemplateRequest::Check(Cow::Borrowed(one.source), Cow::Borrowed(one.env)));
        let (mut replies, result) = self.exchange(requests, &CHECK);
        for template in templates {
            let Some(reply) = replies.next() else {
                template.record(Err(stopped(&result, &CHECK)), &mut problems);
                break;
            };
            template.record(reply, &mut problems);
        }
        problems
    }

    /// Returns the replies in the order of the templates, up to the point that the worker reached.
    fn exchange<'a, T: DeserializeOwned>(
        &self,
        requests: impl Iterator<Item = TemplateRequest<'a>>,
        limits: &Limits,
    ) -> (std::vec::IntoIter<Result<T, TemplateError>>, Result<(), WorkerError>) {
        let mut words = self.command.iter();
        let mut command = Command::new(words.next().cloned().unwrap_or_default());
        command.args(words).env_clear();
        let WorkerOutput { output, result } = run_worker(command, requests, limits);
        let output = Zeroizing::new(output);
        // The last line may be incomplete.
        let replies = output.split(|byte| *byte == b'\n').map_while(|line| serde_json::from_slice(line).ok());
        (Vec::from_iter(replies).into_iter(), result)
    }
}

/// Explains why a worker stopped at a template.
fn stopped(result: &Result<(), WorkerError>, limits: &Limits) -> TemplateError {
    let grows = Some("check for a string or list that grows without bound");
    let (message, help) = match result {
        Err(WorkerError::OutOfMemory) => {
            (format!("the template needs more than {} MiB of memory", limits.memory >> 20), grows)
        }
        Err(WorkerError::TimedOut) => (format!("the template timed out after {} s", limits.time.as_secs()), grows),
        Err(WorkerError::TooLong) => {
            (format!("the rendered templates exceed {} MiB in total", limits.max_output >> 20), grows)
        }
        Err(WorkerError::TooDeep) => {
            ("the template nests too deeply".to_owned(), Some("move subexpressions into variables with set"))
        }
        Err(WorkerError::Killed) => {
            ("the process that rendered the template was killed".to_owned(), Some("is the machine out of memory?"))
        }
        Err(error @ WorkerError::NotStarted(_)) => (format!("cannot render the template: {error}"), None),
        // The worker's last output may contain parts of the data, so it is omitted.
        Ok(()) | Err(WorkerError::Crashed { .. }) => ("the process that rendered the template failed".to_owned(), None),
    };
    TemplateError { message, help: help.map(str::to_owned), line: None }
}
