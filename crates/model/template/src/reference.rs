use std::collections::BTreeSet;

use icefield_spec::template::{Reference, STRING_VARIABLES, TemplateError};
use icefield_spec::{Name, SecretName, ServiceName, nearest};

use super::nesting::check_nesting;
use super::{NAME, RAW_HINT, convert_error, environment};

/// The names that stand for maps, each with an example of its use.
const MAPS: [(&str, &str); 7] = [
    ("endpoint", "endpoint.http"),
    ("endpoints", "endpoints.api.http"),
    ("env", "env.NAME"),
    ("ports", "ports.http"),
    ("secret_versions", "secret_versions.db_password"),
    ("secrets", "secrets.db_password"),
    ("volumes", "volumes.data"),
];

/// The names that the template language itself defines.
const BUILT_IN: [&str; 4] = ["dict", "loop", "namespace", "range"];

/// Returns everything that `template` refers to.
///
/// # Errors
/// Fails if the template is malformed or nested too deeply to be parsed, or refers to something that no replica has.
pub fn references(template: &str) -> Result<Vec<Reference>, TemplateError> {
    check_nesting(template)?;
    let environment = environment();
    let parsed = environment.template_from_named_str(NAME, template).map_err(|error| convert_error(&error, true))?;
    let mut names: Vec<String> = parsed.undeclared_variables(true).into_iter().collect();
    names.sort();
    let mut references = Vec::new();
    for dotted in names.iter().filter(|name| !BUILT_IN.contains(&name.as_str())) {
        let found = reference(dotted).map_err(|error| TemplateError { line: line(template, dotted), ..error })?;
        references.extend(found);
    }
    references.sort();
    references.dedup();
    check_endpoints(&references)?;
    Ok(references)
}

/// Rejects `endpoints.a.b` if it would be both the port `b` of the service `a` and the service `b` of the namespace `a`.
fn check_endpoints(references: &[Reference]) -> Result<(), TemplateError> {
    let endpoints = || {
        references.iter().filter_map(|reference| match reference {
            Reference::Endpoints { service, port } => Some((service.as_str(), port)),
            _ => None,
        })
    };
    let services: BTreeSet<&str> = endpoints().map(|(service, _)| service).collect();
    for (service, port) in endpoints() {
        let other = format!("{service}/{port}");
        if services.contains(other.as_str()) {
            let message = format!("\"endpoints.{service}.{port}\" would be a port and also the service {other}");
            return Err(TemplateError { message, help: Some("rename one of them".into()), line: None });
        }
    }
    Ok(())
}

/// Returns the number of the first line that contains `dotted`.
fn line(template: &str, dotted: &str) -> Option<usize> {
    let at = template.find(dotted)?;
    Some(template[..at].matches('\n').count() + 1)
}

/// Returns the meaning of a name, or `None` if every replica has it.
fn reference(dotted: &str) -> Result<Option<Reference>, TemplateError> {
    let fail = |message: String, help: Option<String>| Err(TemplateError { message, help, line: None });
    let parts: Vec<&str> = dotted.split('.').collect();
    let name = |text: &str| Name::new(&text.replace('_', "-")).ok();
    match *parts.as_slice() {
        ["index"] => Ok(None),
        [text] if STRING_VARIABLES.contains(&text) => Ok(None),
        ["env", variable] => Ok(Some(Reference::Env(variable.to_owned()))),
        [kind @ ("endpoint" | "ports" | "volumes"), text] => match (kind, name(text)) {
            ("volumes", Some(volume)) => Ok(Some(Reference::Volume(volume))),
            (_, Some(port)) => Ok(Some(Reference::Port(port))),
            (_, None) => fail(format!("invalid name \"{text}\""), None),
        },
        // `db_password` stands for a DNS label, and `DB_PASSWORD` for itself.
        [kind @ ("secrets" | "secret_versions"), text] => {
            match (kind, SecretName::new(name(text).as_ref().map_or(text, Name::as_str))) {
                ("secrets", Ok(secret)) => Ok(Some(Reference::Secret(secret))),
                (_, Ok(secret)) => Ok(Some(Reference::SecretVersions(secret))),
                (_, Err(_)) => fail(format!("invalid name \"{text}\""), None),
            }
        }
        ["endpoints", service, port] => match (name(service), name(port)) {
            (Some(service), Some(port)) => Ok(Some(Reference::Endpoints { service: service.into(), port })),
            _ => fail(format!("\"{dotted}\" contains an invalid name"), None),
        },
        ["endpoints", namespace, service, port] => match (name(namespace), name(service), name(port)) {
            (Some(namespace), Some(service), Some(port)) => {
                let service = ServiceName::new(Some(&namespace), &service).into();
                Ok(Some(Reference::Endpoints { service, port }))
            }
            _ => fail(format!("\"{dotted}\" contains an invalid name"), None),
        },
        ["endpoint", service, port] => fail(
            format!("\"{dotted}\" has too many parts: endpoint is the replica's own, like endpoint.http"),
            Some(format!("for the replicas of another service, write endpoints.{service}.{port}")),
        ),
        [whole, ..] if whole == "index" || STRING_VARIABLES.contains(&whole) => fail(
            format!("\"{whole}\" has no attributes, so \"{dotted}\" is invalid"),
            Some(format!("write {{{{ {whole} }}}}")),
        ),
        [first, ..] => match MAPS.iter().find(|(map, _)| *map == first) {
            Some((_, example)) => fail(format!("\"{dotted}\" is incomplete; write it like {example}"), None),
            None => {
                let known = MAPS.iter().map(|(map, _)| *map).chain(STRING_VARIABLES).chain(["index"]);
                let help = match nearest(first, known.clone()) {
                    Some(near) => format!("did you mean \"{near}\"?"),
                    None => format!("known: {}; {RAW_HINT}", known.collect::<Vec<_>>().join(", ")),
                };
                fail(format!("unknown template variable \"{first}\""), Some(help))
            }
        },
        [] => Ok(None),
    }
}
