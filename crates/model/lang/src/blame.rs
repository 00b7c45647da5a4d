//! Maps spec validation errors back to source locations.

use std::rc::Rc;

use icefield_spec::{Problem, ProblemCode};

use crate::call_site::{Location, Step};
use crate::clue::Clue;
use crate::declarations::{Declarations, Kind, Origin};
use crate::functions::FUNCTIONS;
use crate::report::Report;

/// Returns the report for `problem`, or `None` if the problem is only a consequence of an error that is already
/// reported. If no declaration matches the problem's path, returns the problem itself as an error.
pub(crate) fn blame(declarations: &Declarations, problem: &Problem) -> Option<Result<Report, Problem>> {
    let Some(ProblemSource { kind, origin, field, key }) = problem_source(declarations, &problem.path) else {
        return Some(Err(problem.clone()));
    };
    if is_cascading_error(declarations, kind, origin, field) {
        return None;
    }
    let mut steps = Vec::new();
    steps.extend(parameter(kind, field));
    if let Some(key) = key {
        steps.push(key_or_value(field, key, problem));
    }
    let component_sites = origin.component_sites.iter().filter(|(parameter, _)| *parameter == field);
    let mut report = Report::new(Location { site: Rc::clone(&origin.site), steps }, problem.message.clone());
    report.help = help(problem).or_else(|| problem.help.clone());
    report.related = problem.other.as_ref().and_then(|path| {
        let ProblemSource { kind, origin, field, key } = problem_source(declarations, path)?;
        let key = key.map(|key| Step::Value(key.to_owned()));
        let steps = parameter(kind, field).into_iter().chain(key).collect();
        Some(("conflicts with this".into(), Location { site: Rc::clone(&origin.site), steps }))
    });
    report.clue = clue(problem).map(|clue| (clue, component_sites.map(|(_, site)| Rc::clone(site)).collect()));
    Some(Ok(report))
}

/// The call that declared a path of the spec, and the argument at fault.
struct ProblemSource<'a> {
    /// The kind of the declaration, or `None` for the cluster, the placement policy, the network and the telemetry, which exist only once.
    kind: Option<Kind>,
    origin: &'a Origin,
    field: &'a str,
    key: Option<&'a str>,
}

fn problem_source<'a>(declarations: &'a Declarations, path: &'a str) -> Option<ProblemSource<'a>> {
    let (head, rest) = path.split_once('.')?;
    let (kind, origin, rest) = if head == "policy" {
        (None, declarations.policy.as_ref()?, rest)
    } else if head == "cluster" {
        (None, declarations.cluster.as_ref()?, rest)
    } else if head == "network" {
        (None, declarations.network.as_ref()?, rest)
    } else if head == "telemetry" {
        (None, declarations.telemetry.as_ref()?, rest)
    } else {
        let kind = Kind::from_field(head)?;
        let (name, rest) = rest.split_once('.').unwrap_or((rest, "name"));
        if let Some(at) = rest.strip_prefix("allow.") {
            let origin = declarations.rule_origins.get(name)?.get(at.parse::<usize>().ok()?)?;
            return Some(ProblemSource { kind: Some(kind), origin, field: "allow", key: None });
        }
        (Some(kind), declarations.origin(kind, name)?, rest)
    };
    // The argument `env` sets both `env` and `secret_env` of the spec.
    let rest = rest.strip_prefix("secret_").unwrap_or(rest);
    match rest.split_once('.') {
        Some((field, key)) => Some(ProblemSource { kind, origin, field, key: Some(key) }),
        None => Some(ProblemSource { kind, origin, field: rest, key: None }),
    }
}

/// True if the problem may be a cascading effect of an error that was already reported.
fn is_cascading_error(declarations: &Declarations, kind: Option<Kind>, origin: &Origin, field: &str) -> bool {
    let broken = |fields: &[&str]| fields.iter().any(|field| origin.broken.contains(field));
    let of_machines =
        |field| declarations.any_invalid(Kind::Nodes, field) || declarations.any_invalid(Kind::Pools, field);
    let is_service = matches!(kind, Some(Kind::Services | Kind::Jobs));
    let affinity = matches!(field, "affinity" | "anti_affinity");
    let label = affinity || matches!(field, "require" | "prefer" | "spread");
    let resource = kind.is_none()
        || matches!(kind, Some(Kind::Namespaces | Kind::Services | Kind::Jobs))
            && matches!(field, "resources" | "volumes");
    let refers = label
        || resource
        || matches!(
            field,
            "uses"
                | "talks_to"
                | "deadline_from"
                | "after"
                | "base"
                | "tolerate"
                | "namespace"
                | "services"
                | "routes"
                | "allow"
        );
    let consequence = match field {
        "run" | "env" | "health" => is_service && broken(&["ports", "env", "files"]),
        "files" => broken(&["ports", "volumes", "env"]) || declarations.any_invalid(Kind::Services, "ports"),
        "routes" => ["name", "ports"].into_iter().any(|field| declarations.any_invalid(Kind::Services, field)),
        "allow" => ["ports", "uses", "files"].into_iter().any(|field| declarations.any_invalid(Kind::Services, field)),
        "tls" => broken(&["routes"]),
        "metrics" => broken(&["ports"]),
        "deadline" | "name" => broken(&["metrics"]),
        "deadline_from" => broken(&["deadline"]) || declarations.any_invalid(Kind::Services, "name"),
        "require" => declarations.any_invalid(Kind::Bases, "time"),
        "spread" => broken(&["replicas", "daemon"]),
        "reserve" => broken(&["cpu", "memory", "resources"]),
        "uses" | "affinity" | "anti_affinity" | "talks_to" => declarations.any_invalid(Kind::Services, "name"),
        "after" | "services" => {
            [Kind::Services, Kind::Jobs].into_iter().any(|kind| declarations.any_invalid(kind, "name"))
        }
        "base" => declarations.any_invalid(Kind::Bases, "name"),
        "tolerate" => of_machines("taints"),
        "namespace" => {
            declarations.any_invalid(Kind::Namespaces, "name") || broken(&["cpu", "memory", "resources", "volumes"])
        }
        _ => false,
    };
    broken(&[field])
        || refers && declarations.incomplete
        || consequence
        || label && of_machines("labels")
        || resource && of_machines("resources")
}

fn parameter(kind: Option<Kind>, field: &str) -> Option<Step> {
    let functions: &[&str] = match kind {
        None => &["placement", "network", "telemetry", "cluster"],
        Some(Kind::Services) => &[Kind::Services.as_str(), "gateway"],
        Some(kind) => &[kind.as_str()],
    };
    let mut docs = FUNCTIONS.iter().map(|function| &function.doc).filter(|doc| functions.contains(&doc.name));
    let (doc, position) =
        docs.find_map(|doc| Some((doc, doc.parameters.iter().position(|parameter| parameter.name == field)?)))?;
    Some(Step::Parameter { name: doc.parameters[position].name, position })
}

/// Returns the step to an entry of an argument. For lists, `key` is an index. For `env`, it is a variable, and either
/// the variable's name or its value can be at fault.
fn key_or_value(field: &str, key: &str, problem: &Problem) -> Step {
    if matches!(field, "spread" | "balance" | "routes")
        && let Ok(at) = key.parse()
    {
        return Step::Item(at);
    }
    let about_key = problem.code == Some(ProblemCode::InvalidKey);
    if field == "env" && about_key { Step::Key(key.to_owned()) } else { Step::Value(key.to_owned()) }
}

/// Returns the part of an argument to underline: what the problem's code names, or else a word of its message that is also in the source.
fn clue(Problem { code, message, .. }: &Problem) -> Option<Clue> {
    match code {
        Some(ProblemCode::MalformedReference) => return Some(Clue::Malformed),
        Some(ProblemCode::UnknownVariable(name)) => return Some(Clue::Reference(name.clone())),
        Some(ProblemCode::UnknownPort(name)) => return Some(Clue::Word(name.clone())),
        Some(ProblemCode::InvalidKey) | None => {}
    }
    if let Some(quoted) = quoted(message) {
        return Some(Clue::Word(quoted.to_owned()));
    }
    let first = message.split_whitespace().next()?;
    let mut known = FUNCTIONS.iter().flat_map(|function| function.doc.parameters);
    known.any(|parameter| parameter.name == first).then(|| Clue::Word(first.to_owned()))
}

fn quoted(message: &str) -> Option<&str> {
    let (_, rest) = message.split_once('"')?;
    let (quoted, _) = rest.split_once('"')?;
    Some(quoted).filter(|quoted| !quoted.is_empty())
}

/// Returns advice in the terms of the language, if it is better than the problem's own advice.
fn help(problem: &Problem) -> Option<String> {
    let near = problem.help.as_ref().is_some_and(|help| help.starts_with("did you mean"));
    let port = match problem.code.as_ref()? {
        ProblemCode::UnknownPort(port) => Some(port.clone()),
        ProblemCode::UnknownVariable(name) => {
            name.strip_prefix("PORT_").map(|name| name.to_ascii_lowercase().replace('_', "-"))
        }
        ProblemCode::InvalidKey | ProblemCode::MalformedReference => None,
    };
    if !near { port.map(|port| format!("declare the port: ports = {{{port:?}: dynamic()}}")) } else { None }
}
