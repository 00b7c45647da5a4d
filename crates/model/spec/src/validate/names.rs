//! Resolves references to services and jobs.

use super::Check;
use crate::{NotFound, ServiceName, ServiceRef};

impl<'a> Check<'a> {
    /// Reports a service or job whose name does not fit its namespace.
    pub(super) fn full_name(&mut self, path: &str, name: &'a ServiceName, namespace: Option<&str>) {
        if name.namespace() != namespace {
            let message = format!("the namespace in {name} does not match the \"namespace\" field");
            self.report(format!("{path}.namespace"), message);
        } else if namespace.is_some() && name.name().bytes().all(|byte| byte.is_ascii_digit()) {
            let message = format!("{name} could be confused with a replica ID");
            self.report(format!("{path}.name"), message).help = Some("include a letter in the name".into());
        }
    }

    /// Returns the service that `written` resolves to, seen from the declaration that is being checked.
    pub(super) fn find(&self, written: &ServiceRef) -> Option<&'a ServiceName> {
        self.services.find(written, self.namespace).ok()
    }

    /// Returns the service that `written` resolves to. Reports it at `path` if there is none, or if it is not clear which.
    pub(super) fn find_or_report(&mut self, path: &str, written: &ServiceRef) -> Option<&'a ServiceName> {
        match self.services.find(written, self.namespace) {
            Ok(found) => Some(found),
            Err(error) => {
                let (message, help) = self.not_found("service", written, &error);
                self.report(path, message).help = help;
                None
            }
        }
    }

    /// Returns the message and hint for an unknown or ambiguous service or job name.
    pub(super) fn not_found(&self, kind: &str, written: &ServiceRef, error: &NotFound) -> (String, Option<String>) {
        let written = written.as_str();
        match error {
            NotFound::Unknown => {
                let spec = self.spec;
                let known =
                    if kind == "job" { spec.jobs.keys().collect() } else { spec.services.keys().collect::<Vec<_>>() };
                let help = match known.iter().find(|name| name.name() == written) {
                    Some(other) => Some(format!("qualify names from other namespaces: \"{other}\"")),
                    None => self.suggestion(written, known.iter().map(|name| name.as_str())),
                };
                (format!("{kind} {written:?} not found"), help)
            }
            NotFound::Ambiguous(names) => {
                let help = names.first().map(|first| format!("add the namespace, like {:?}", first.as_str()));
                (format!("{written:?} is ambiguous; it exists in several namespaces: {}", error.candidates()), help)
            }
        }
    }
}
