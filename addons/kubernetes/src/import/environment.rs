//! Imports environment variables, and rewrites Service host names in them.

use std::collections::BTreeMap;

use icefield_compose::starlark::{SourceList, enclose, quote};
use icefield_compose::yaml::Yaml;

use super::network::main_container;
use super::workload::WorkloadReader;
use super::{Imported, Project};

/// The maximum length of an expanded value, which is Linux's limit for `execve`.
const MAX_VALUE_LEN: usize = 128 << 10;

/// The values for `$(NAME)` expansion; `None` for a secret.
pub(super) type KnownVariables = BTreeMap<String, Option<String>>;

/// Escapes a string so that Icefield does not expand variables in it.
pub(super) fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

fn is_variable(name: &str) -> bool {
    let is_allowed = |own: char| own.is_ascii_alphanumeric() || own == '_';
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(is_allowed)
        && !name.starts_with("ICEFIELD_")
}

impl Project<'_> {
    /// Splits a string into literal segments and Service hostnames, each resolved to its workload.
    ///
    /// A bare name may be any word, so it counts only in a URL, before a port, or in a variable whose name says so.
    pub(super) fn hosts<'t>(
        &self,
        text: &'t str,
        namespace: &str,
        variable: &str,
    ) -> Vec<(&'t str, Option<&Imported<'_>>)> {
        let is_host =
            ["HOST", "ADDR", "SERVER", "ENDPOINT", "SEEDS"].iter().any(|word| variable.to_uppercase().contains(word));
        let is_part = |own: char| own.is_ascii_alphanumeric() || "-._".contains(own);
        let mut pieces = Vec::new();
        let mut start = 0;
        while let Some(first) = text[start..].chars().next() {
            let end =
                text[start..].find(|own| is_part(own) != is_part(first)).map_or(text.len(), |length| start + length);
            let before = &text[..start];
            let word = &text[start..end];
            let after = &text[end..];
            let has_port =
                after.strip_prefix(':').is_some_and(|rest| rest.starts_with(|own: char| own.is_ascii_digit()));
            let is_in_url =
                before.ends_with('@') || before.ends_with("//") && (has_port || !after.starts_with([':', '@']));
            let short = word.trim_end_matches('.').trim_end_matches(".cluster.local").trim_end_matches(".svc");
            let service = match short.split_once('.') {
                Some((name, namespace)) => Some((namespace, name)),
                None => (has_port || is_in_url || is_host && !after.starts_with(':')).then_some((namespace, short)),
            };
            pieces.push((word, service.and_then(|key| self.services.get(&key)).map(|index| &self.workloads[*index])));
            start = end;
        }
        pieces
    }

    /// True if another workload refers to this one by host name.
    pub(super) fn is_called(&self, workload: &Imported<'_>) -> bool {
        self.called.contains(&(workload.manifest.namespace.clone(), workload.name.clone()))
    }

    /// Finds the workloads referenced by environment variables, arguments and ConfigMaps.
    pub(super) fn find_called(&mut self) {
        let maps = self
            .all("ConfigMap")
            .flat_map(|map| map.yaml.at("data").as_map().iter().map(move |(key, value)| (map, key.as_str(), value)));
        let containers = self.workloads.iter().flat_map(|own| {
            let container = main_container(own.template);
            let variables =
                container.at("env").as_list().iter().map(|entry| (entry.at("name").as_text(), entry.at("value")));
            let words =
                ["command", "args"].into_iter().flat_map(|field| container.at(field).as_list()).map(|word| ("", word));
            variables.chain(words).map(|(key, value)| (own.manifest, key, value))
        });
        let named =
            maps.chain(containers).flat_map(|(owner, key, value)| self.hosts(value.as_text(), &owner.namespace, key));
        self.called =
            named.filter_map(|(_, own)| own.map(|own| (own.manifest.namespace.clone(), own.name.clone()))).collect();
    }
}

impl WorkloadReader<'_, '_> {
    /// True if Icefield may set a variable of this name for a port, a volume or a file.
    fn is_builtin_variable(&self, variable: &str) -> bool {
        let is_for =
            |prefix: &str, name: &str| variable == format!("{prefix}_{}", name.replace('-', "_").to_uppercase());
        let mut mounts = self.container.at("volumeMounts").as_list().iter();
        self.workload.exposure.ports.iter().any(|port| is_for("PORT", &port.name))
            || mounts.any(|own| {
                is_for("VOLUME", own.at("name").as_text())
                    || variable == icefield_spec::file_variable(own.at("mountPath").as_text())
            })
    }

    /// Converts a string without references. The names of Services become `${NAME_HOST}`.
    fn rewrite_host_names(&mut self, text: &str, variable: &str) -> String {
        let mut result = String::new();
        for (piece, workload) in self.project.hosts(text, self.namespace(), variable) {
            let Some(workload) = workload else {
                if piece.contains(".svc") {
                    self.note(format!("host name {piece} will not resolve"));
                }
                result += &literal(piece);
                continue;
            };
            let name = self.project.reference(workload, self.namespace());
            let host = format!("{}_HOST", name.replace(['-', '/'], "_").to_uppercase());
            // A user-defined variable shadows the built-in one, except in its own value.
            let is_hidden = host != variable
                && self.container.at("env").as_list().iter().any(|own| own.at("name").as_text() == host);
            result += &if is_hidden { workload.name.clone() } else { format!("${{{host}}}") };
            self.uses.push(name);
        }
        result
    }

    /// Converts a value or an argument, in which `$(NAME)` refers to an earlier variable.
    pub(super) fn value(&mut self, text: &str, variable: &str, known: &KnownVariables, is_argument: bool) -> String {
        let mut result = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$')
            && result.len() < MAX_VALUE_LEN
        {
            result += &self.rewrite_host_names(before, variable);
            let reference = after.strip_prefix('(').and_then(|inner| inner.split_once(')'));
            let (replacement, after) = match reference.and_then(|(name, after)| Some((name, known.get(name)?, after))) {
                Some((name, None, after)) if is_argument => {
                    self.note(format!(
                        "arguments cannot contain the secret in {name}; it is now expanded ONLY BY A SHELL"
                    ));
                    (format!("$${{{name}}}"), after)
                }
                Some((name, _, after)) if is_argument => (format!("${{{name}}}"), after),
                Some((_, Some(value), after)) => (value.clone(), after),
                Some((name, None, after)) => {
                    self.note(format!(
                        "{variable} cannot embed the secret in {name}; store the whole value as a secret"
                    ));
                    (format!("$$({name})"), after)
                }
                None => ("$$".into(), after.strip_prefix('$').unwrap_or(after)),
            };
            result += &replacement;
            rest = after;
        }
        result + &self.rewrite_host_names(rest, variable)
    }

    /// Adds the argument `env`. A ConfigMap that is used as a whole becomes a constant, which services share.
    pub(super) fn environment(&mut self, rest: &mut SourceList) -> KnownVariables {
        let mut known = KnownVariables::new();
        let mut parts = Vec::new();
        let mut own = Vec::new();
        let namespace = self.namespace();
        for source in self.container.at("envFrom").as_list() {
            let prefix = source.at("prefix").as_text();
            let is_secret = source.get("secretRef").is_some();
            let (kind, field) =
                if is_secret { ("Secret", "secretRef.name") } else { ("ConfigMap", "configMapRef.name") };
            let name = source.at(field).as_text();
            let Some(object) = self.project.find(kind, namespace, name) else {
                self.note(format!("skipped variables from {kind} {name}: not found in the input"));
                continue;
            };
            let mut entries = SourceList::default();
            for (key, value) in ["data", "stringData"].into_iter().flat_map(|field| object.at(field).as_map()) {
                let variable = format!("{prefix}{key}");
                if is_variable(&variable) && !self.is_builtin_variable(&variable) {
                    let text = (!is_secret).then(|| self.rewrite_host_names(value.as_text(), &variable));
                    entries.entry(
                        &variable,
                        text.as_deref()
                            .map_or_else(|| self.project.secret(self.shared, Some(namespace), name, key), quote),
                    );
                    known.insert(variable, text);
                }
            }
            let source = enclose("{", &entries.0, "}");
            parts.push(self.shared.constant(format!("{namespace} {name} {source}"), name, || source));
        }
        for entry in self.container.at("env").as_list() {
            let name = entry.at("name").as_text();
            let converted = if is_variable(name) && !self.is_builtin_variable(name) {
                self.variable(name, entry, &known)
            } else {
                None
            };
            let Some((source, text)) = converted else {
                // Icefield sets its own variables anyway.
                if !name.starts_with("ICEFIELD_") {
                    self.note(format!("skipped variable {name}"));
                }
                continue;
            };
            own.retain(|(earlier, _)| *earlier != name);
            // Icefield gives it this variable anyway.
            if text != Some(format!("${{{name}}}")) {
                own.push((name, source));
            }
            known.insert(name.to_owned(), text);
        }
        let entries: Vec<String> = own.iter().map(|(name, source)| format!("{}: {source}", quote(name))).collect();
        parts.extend((!entries.is_empty()).then(|| enclose("{", &entries, "}")));
        if !parts.is_empty() {
            rest.set("env", parts.join(" | "));
        }
        known
    }

    /// Returns a variable's Starlark expression and, unless it is a secret, its value.
    fn variable(&mut self, name: &str, entry: &Yaml, known: &KnownVariables) -> Option<(String, Option<String>)> {
        let from = entry.at("valueFrom");
        let named = |field: &str| from.get(field).map(|own| (own.at("name").as_text(), own.at("key").as_text()));
        if let Some((secret, key)) = named("secretKeyRef") {
            return Some((self.project.secret(self.shared, Some(self.namespace()), secret, key), None));
        }
        let text = match (named("configMapKeyRef"), from.at("fieldRef.fieldPath").as_text()) {
            (Some((map, key)), _) => self.rewrite_host_names(
                self.project.find("ConfigMap", self.namespace(), map)?.at("data").get(key)?.as_text(),
                name,
            ),
            (_, "metadata.name") => "${ICEFIELD_SERVICE}-${ICEFIELD_INDEX}".into(),
            (_, "metadata.namespace") => literal(self.namespace()),
            (_, "spec.nodeName") => "${ICEFIELD_NODE}".into(),
            (_, "status.podIP" | "status.hostIP") => {
                self.note(format!("{name} is the listen address, which is not routable unless network = \"host\""));
                "${ICEFIELD_ADDRESS}".into()
            }
            _ if from.as_map().is_empty() => self.value(entry.at("value").as_text(), name, known, false),
            _ => return None,
        };
        Some((quote(&text), Some(text)))
    }
}
