use std::collections::BTreeSet;

use super::Check;
use crate::workload::variables::{InvalidReference, MAX_TEXT_LEN, references};
use crate::{Run, SecretVariable, Unit, nearest};

impl Check<'_> {
    pub(super) fn run(&mut self, path: &str, unit: &Unit) {
        let at = format!("{path}.run");
        match &unit.run {
            Run::Exec { .. } | Run::Package { .. } | Run::Nix { .. } => self.command(&at, unit.run.command(), unit),
            Run::Nixos(system) => self.nixos(path, unit, system),
            Run::Gateway {} | Run::Mesh {} => {}
            Run::Container(container) => self.container(path, unit, container),
            Run::Microvm(machine) => self.microvm(path, unit, machine),
        }
        match &unit.run {
            Run::Package { package, .. } => self.package(&at, package),
            Run::Nix { package, .. } => self.nix_source(&at, package),
            _ => {}
        }
    }

    pub(super) fn command(&mut self, at: &str, command: &[String], unit: &Unit) {
        let Some(program) = command.first() else {
            self.report(at, "the command is empty").help = Some("name the program and its arguments".into());
            return;
        };
        if program.is_empty() {
            self.report(at, "the executable name is empty");
        }
        let mut known: BTreeSet<String> = unit.builtin_variables().into_iter().collect();
        known.extend(self.discovery_variables(unit));
        known.extend(unit.env.keys().cloned());
        if matches!(&unit.run, Run::Container(container) if container.vm.is_none()) {
            known.extend(unit.secret_env.keys().map(|name| format!("{}{name}", SecretVariable::REFERENCE_PREFIX)));
        }
        for argument in command {
            if let Ok(names) = references(argument)
                && let Some(secret) = names.into_iter().find(|name| unit.secret_env.contains_key(*name))
            {
                let message = format!("${secret} is a secret, and everyone on the node may read command lines");
                let help = format!(
                    "have the program read the variable itself, or give it a file; in a shell command, write \"$${secret}\""
                );
                self.report(at, message).help = Some(help);
                continue;
            }
            if argument.contains('\0') {
                self.report(at, "arguments must not contain NUL characters");
            }
            self.text(at, argument, &known, unit);
        }
    }

    pub(super) fn unknown_port(&mut self, at: impl Into<String>, port: &crate::Name) -> &mut crate::Problem {
        let problem = self.report(at, format!("the service has no port {:?}", port.as_str()));
        problem.code = Some(crate::ProblemCode::UnknownPort(port.to_string()));
        problem
    }

    pub(super) fn invalid_key(&mut self, at: impl Into<String>, message: String) -> &mut crate::Problem {
        let problem = self.report(at, message);
        problem.code = Some(crate::ProblemCode::InvalidKey);
        problem
    }

    /// Reports references in `text` to variables that no replica has.
    pub(super) fn text(&mut self, at: &str, text: &str, known: &BTreeSet<String>, unit: &Unit) {
        if text.len() > MAX_TEXT_LEN {
            self.report(at, InvalidReference::TooLong.to_string()).help =
                Some("pass the data in a file instead".into());
            return;
        }
        match references(text) {
            Ok(names) => {
                for name in names.into_iter().filter(|name| !known.contains(*name)) {
                    let help = self.reference_hint(name, known, unit);
                    let problem = self.report(at, InvalidReference::Unknown(name.into()).to_string());
                    problem.help = help;
                    problem.code = Some(crate::ProblemCode::UnknownVariable(name.into()));
                }
            }
            Err(error) => {
                self.report(at, error.to_string()).code = Some(crate::ProblemCode::MalformedReference);
            }
        }
    }

    /// Returns advice on a reference to the unknown variable `name`.
    fn reference_hint(&self, name: &str, known: &BTreeSet<String>, unit: &Unit) -> Option<String> {
        if self.problems.is_full() {
            return None;
        }
        if let Some(advice) = self.variable_hint(name, unit) {
            return Some(advice);
        }
        Some(match nearest(name, known.iter().map(String::as_str)) {
            Some(near) => format!("did you mean ${near}?"),
            None => format!("write \"$${name}\" for a literal \"${name}\", for example for a shell"),
        })
    }
}
