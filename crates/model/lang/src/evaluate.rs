use std::collections::{BTreeMap, BTreeSet};

use icefield_infra::Infrastructure;
use icefield_spec::{Spec, nearest};
use serde::{Deserialize, Serialize};

use crate::blame::blame;
use crate::declarations::Declarations;
use crate::functions::mesh::complete_mesh;
use crate::functions::namespace::isolate;
use crate::functions::objective::attach_objectives;
use crate::functions::secret::mark_generated_secrets;
use crate::infrastructure::check_infrastructure;
use crate::module::Modules;
use crate::session::Session;
use crate::team::ignored_note;
use crate::watch::current_location;
use crate::{Diagnostic, Level, Limits, Loader, TeamContext};

/// The result of an evaluation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Evaluation {
    /// The spec, if there were no errors.
    pub spec: Option<Spec>,
    /// The clouds, the Kubernetes machines and the Windows machines. It is empty without a spec, and for the file of a team.
    pub infrastructure: Infrastructure,
    /// All diagnostics, sorted by file (in load order) and line.
    pub diagnostics: Vec<Diagnostic>,
    /// The lines that the files printed.
    pub notes: Vec<String>,
    /// Every file that was requested, whether it exists or not. If one of them changes, the evaluation is out of date.
    pub files: Vec<String>,
    /// The files and directories outside the project directory that were named, whether they exist or not, relative to the repository.
    pub shared_paths: BTreeSet<String>,
}

impl Evaluation {
    /// Creates a failed evaluation with a single diagnostic.
    pub(crate) fn failed(root: &str, diagnostic: Diagnostic) -> Self {
        Self {
            spec: None,
            infrastructure: Infrastructure::default(),
            diagnostics: vec![diagnostic],
            notes: Vec::new(),
            files: vec![root.to_owned()],
            shared_paths: BTreeSet::new(),
        }
    }
}

/// Evaluates the file `root` and the files it loads. `vars` has the values for `var()`.
///
/// The result depends only on the files' strings, `vars` and `limits`. A malicious file can exceed `limits` for a moment, or overflow the
/// stack. Use [`crate::evaluate_isolated`] for untrusted files.
pub fn evaluate(root: &str, loader: &dyn Loader, vars: &BTreeMap<String, String>, limits: &Limits) -> Evaluation {
    evaluate_for(None, root, loader, vars, limits)
}

/// Like [`evaluate`], with an optional team context. The spec then has the file's services, jobs and log sinks, all in the team's
/// namespace, and the fleet's machines.
pub(crate) fn evaluate_for(
    team: Option<&TeamContext>,
    root: &str,
    loader: &dyn Loader,
    vars: &BTreeMap<String, String>,
    limits: &Limits,
) -> Evaluation {
    let mut session = Session::new(loader, vars, limits);
    session.team = team;
    let ran = Modules::new(&session).module(root, None).is_some();
    // After an early stop, declarations are missing from the spec, so validating it would report false errors.
    let whole = ran && !session.exhausted.get();
    if whole {
        validate(&session, root);
    }
    let (mut diagnostics, dropped) = session.reports.take().finish(&session);
    diagnostics.extend(session.diagnostics.take());
    if whole {
        diagnostics.extend(unread_vars(&session));
    }
    if session.exhausted.get()
        && let Some(limit) = diagnostics.iter_mut().find(|diagnostic| diagnostic.place.is_none())
        && let Some(place) = current_location(root, loader, vars, limits)
    {
        limit.place = Some(place);
        limit.label = Some("evaluation stopped here".to_owned());
    }
    diagnostics.iter_mut().for_each(Diagnostic::normalize);
    let files = session.files.take();
    let rank = |file: &str| files.iter().position(|other| other == file);
    diagnostics.sort_by_cached_key(|diagnostic| match &diagnostic.place {
        Some(place) => (0, rank(&place.file), place.line, place.column),
        None => (1, None, 0, 0),
    });
    if dropped > 0 {
        diagnostics.push(Diagnostic::error(format!("and {dropped} more errors")));
    }
    let Declarations { mut spec, infrastructure, .. } = session.declarations.take();
    if let Some(team) = team {
        session.notes.borrow_mut().extend(ignored_note(&spec, &infrastructure.all));
        spec = team.stack_spec(spec);
    }
    let good = whole && !diagnostics.iter().any(Diagnostic::is_error);
    let infrastructure = if good && team.is_none() { infrastructure.all } else { Infrastructure::default() };
    Evaluation {
        spec: good.then_some(spec),
        infrastructure,
        diagnostics,
        notes: session.notes.take(),
        files,
        shared_paths: session.shared_paths.take(),
    }
}

/// Reports errors in the spec as a whole.
fn validate(session: &Session<'_>, root: &str) {
    session.declarations.borrow_mut().incomplete = session.diagnostics.borrow().iter().any(Diagnostic::is_error);
    attach_objectives(session);
    isolate(session);
    complete_mesh(session);
    session.declarations.borrow_mut().spec.spread_standbys();
    check_infrastructure(session);
    let of_templates = icefield_template::check_templates(&mut session.declarations.borrow_mut().spec);
    mark_generated_secrets(&mut session.declarations.borrow_mut());
    let declarations = session.declarations.borrow();
    if declarations.cluster.is_none() && session.team.is_none() && !declarations.incomplete {
        let message = format!("{root} does not call cluster()");
        session.diagnose(Diagnostic::error(message).with_help("start the file with a line like: cluster(\"shop\")"));
    }
    let mut problems = match session.team {
        Some(team) => {
            // A team only sees the names and ports of other stacks' services.
            let whole = team.merged_spec(&declarations.spec);
            whole.validate_only(|name| whole.declared_by.get(name) == Some(&team.stack))
        }
        None => declarations.spec.validate(),
    };
    problems.append(of_templates);
    for problem in problems.iter() {
        match blame(&declarations, problem) {
            Some(Ok(report)) => session.report(report),
            Some(Err(problem)) => {
                let diagnostic = Diagnostic::error(problem.message);
                session.diagnose(Diagnostic { help: problem.help, ..diagnostic });
            }
            None => {}
        }
    }
    if problems.unlisted() > 0 {
        session.diagnose(Diagnostic::error(format!("and {} more problems", problems.unlisted())));
    }
}

/// The variable that commands for other platforms set to `kubernetes` or `nomad`. No file has to read it.
pub const PLATFORM_VARIABLE: &str = "platform";

/// Returns a warning for each given variable that no file reads. Its name is probably misspelt.
fn unread_vars(session: &Session<'_>) -> Vec<Diagnostic> {
    let read = session.read_vars.borrow();
    let unread = session.vars.iter().filter(|(name, _)| !read.contains(*name) && *name != PLATFORM_VARIABLE);
    let diagnostics = unread.map(|(name, value)| {
        let help = match nearest(name, read.iter().map(String::as_str)) {
            Some(near) => format!("did you mean -D {near}={value}?"),
            None if read.is_empty() => format!("read it in a file: var({name:?})"),
            None => format!("known variables: {}", read.iter().map(String::as_str).collect::<Vec<_>>().join(", ")),
        };
        let diagnostic = Diagnostic::error(format!("-D {name}={value} is not used by any file")).with_help(help);
        Diagnostic { level: Level::Warning, ..diagnostic }
    });
    diagnostics.collect()
}
