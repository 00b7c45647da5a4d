use std::collections::{BTreeMap, BTreeSet};

use super::Check;
use crate::template::{MAX_OUTPUT, Reference};
use crate::{FileContent, Name, Run, Unit, file_variable};

/// The maximum number of files of a unit.
const MAX_FILES: usize = 100;
const MAX_PATH_LEN: usize = 200;

impl<'a> Check<'a> {
    /// Checks the files of a unit. `discovery` has the variables for the services that the unit uses.
    pub(super) fn files(&mut self, path: &str, unit: &'a Unit, discovery: &BTreeSet<String>) {
        let at = format!("{path}.files");
        if unit.files.len() > MAX_FILES {
            self.report(&at, format!("{} files; the limit is {MAX_FILES}", unit.files.len()));
            return;
        }
        let mut variables: BTreeMap<String, &str> = BTreeMap::new();
        for (file, declared) in &unit.files {
            let at = format!("{at}.{file}");
            self.file_path(&at, file, unit);
            if file.len() > MAX_PATH_LEN {
                continue;
            }
            let directories = file.match_indices('/').map(|(end, _)| &file[..end]);
            if let Some(directory) = directories.into_iter().find(|directory| unit.files.contains_key(*directory)) {
                let message = format!("{file:?} cannot be in {directory:?}, which is a file, too");
                self.report(&at, message).help = Some("give one of them another path".into());
            }
            let variable = file_variable(file);
            if let Some(other) = variables.insert(variable.clone(), file) {
                let message = format!("{file:?} and {other:?} would both have the variable ${variable}");
                self.report(&at, message).help = Some("give one of them another path".into());
            }
            match &declared.content {
                FileContent::Text { text } if text.len() > MAX_OUTPUT => {
                    self.report(&at, format!("the text has {} bytes; the limit is {MAX_OUTPUT}", text.len()));
                }
                FileContent::Template { template, .. } if template.len() > MAX_OUTPUT => {
                    self.report(&at, format!("the template has {} bytes; the limit is {MAX_OUTPUT}", template.len()));
                }
                FileContent::Template { references, .. } => {
                    references.iter().for_each(|reference| self.reference(&at, unit, reference, discovery));
                }
                FileContent::Text { .. } | FileContent::Secret { .. } => {}
            }
        }
    }

    fn file_path(&mut self, at: &str, file: &str, unit: &Unit) {
        let relative = file.strip_prefix('/');
        let allowed = |part: &str| {
            !part.is_empty()
                && part != "."
                && part != ".."
                && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte))
        };
        if file.len() > MAX_PATH_LEN || !relative.unwrap_or(file).split('/').all(allowed) {
            let help = "write it like \"app.toml\" or \"conf/app.toml\": letters, digits, '.', '_', '+', '-'";
            self.report(at, format!("invalid file path {file:?}")).help = Some(help.into());
            return;
        }
        match (&unit.run, relative) {
            (Run::Container { .. }, None) => {
                let message = format!("container file path {file:?} must be absolute");
                self.report(at, message).help = Some(format!("use a path like \"/etc/{file}\""));
            }
            (Run::Container { .. }, Some(_)) | (_, None) => {}
            (run, Some(_)) => {
                let last = file.rsplit('/').next().unwrap_or(file);
                let message =
                    format!("file path {file:?} must be relative: {}() cannot write to host paths", run.kind());
                let variable = file_variable(last);
                self.report(at, message).help =
                    Some(format!("write {last:?}; the program finds its path in ${variable}"));
            }
        }
    }

    fn reference(&mut self, at: &str, unit: &Unit, reference: &Reference, discovery: &BTreeSet<String>) {
        let (message, help) = match reference {
            Reference::Port(port) if !unit.ports.contains_key(port) => {
                self.unknown_port(at, port).help = self.suggestion(port.as_str(), unit.ports.keys().map(Name::as_str));
                return;
            }
            Reference::Volume(volume) if !unit.volumes.contains_key(volume) => (
                format!("the service has no volume {:?}", volume.as_str()),
                self.suggestion(volume.as_str(), unit.volumes.keys().map(Name::as_str)),
            ),
            Reference::Env(variable) if unit.secret_env.contains_key(variable) => {
                let secret =
                    unit.secret_env[variable].secrets().first().map(|(name, _)| name.as_str().replace('-', "_"));
                (format!("{variable:?} is a secret"), secret.map(|secret| format!("write secrets.{secret}")))
            }
            Reference::Env(variable) if !unit.env.contains_key(variable) => {
                if discovery.contains(variable) {
                    return;
                }
                let known = unit.env.keys().chain(discovery).map(String::as_str);
                let help = self.variable_hint(variable, unit).or_else(|| self.suggestion(variable, known));
                (format!("the service has no variable {variable:?}"), help)
            }
            Reference::Endpoints { service, port } => match self.services.find(service, self.namespace) {
                Err(error) => self.not_found("service", service, &error),
                Ok(name) => match self.spec.services.get(name) {
                    Some(used) if !used.unit.ports.contains_key(port) => (
                        format!("service {name} has no port {:?}", port.as_str()),
                        self.suggestion(port.as_str(), used.unit.ports.keys().map(Name::as_str)),
                    ),
                    _ => return,
                },
            },
            Reference::Port(_)
            | Reference::Volume(_)
            | Reference::Env(_)
            | Reference::Secret(_)
            | Reference::SecretVersions(_) => return,
        };
        self.report(at, message).help = help;
    }

    pub(super) fn secret_env(&mut self, path: &str, unit: &Unit) {
        if unit.env_secrets && !matches!(unit.run, Run::Container(_)) {
            self.report(format!("{path}.env_secrets"), "only a container() can have env_secrets").help =
                Some("name each secret in env".into());
        }
        let given = unit.builtin_variables();
        for variable in unit.secret_env.keys() {
            let at = format!("{path}.secret_env.{variable}");
            self.variable_name(&at, variable, unit);
            if variable.starts_with("ICEFIELD_") || given.contains(variable) {
                self.invalid_key(&at, format!("{variable} is reserved by Icefield"));
            } else if unit.env.contains_key(variable) {
                self.report(&at, format!("{variable} is set twice")).help = Some("remove one of the two".into());
            }
        }
    }
}
