//! Environment variables, the downward API, and `$(NAME)` references.

use std::collections::BTreeMap;

use icefield_compose::notes::Severity::{Blocking, Changed};
use icefield_compose::starlark::{SourceList, enclose, quote};
use icefield_compose::yaml::Yaml;
use icefield_spec::{file_variable, is_env_name, is_shell_name};

use super::container::containers;
use super::network::service_ports;
use super::resources::{amount, limit, request};
use super::workload::WorkloadReader;
use super::{fields, is_true, scalars};

/// The maximum length of an expanded value, which is Linux's limit for `execve`.
const MAX_VALUE_LEN: usize = 128 << 10;

/// The values for `$(NAME)` expansion; `None` for a secret.
pub(super) type KnownVariables = BTreeMap<String, Option<String>>;

/// Escapes a string so that Icefield does not expand variables in it.
pub(super) fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

/// Returns the keys and values of a ConfigMap or a Secret.
pub(super) fn entries(object: &Yaml) -> BTreeMap<&str, &str> {
    let all = ["data", "stringData"].into_iter().flat_map(|field| object.at(field).as_map());
    all.map(|(key, value)| (key.as_str(), value.as_text())).collect()
}

fn in_capitals(name: &str) -> String {
    name.replace('-', "_").to_uppercase()
}

impl WorkloadReader<'_, '_> {
    /// True if a container can have this variable. Icefield has its own for ports, volumes and files.
    fn may_set(&mut self, variable: &str) -> bool {
        let is_for = |prefix: &str, name: &str| variable.strip_prefix(prefix) == Some(&in_capitals(name));
        let mut mounts = containers(self.workload.template).flat_map(|own| own.at("volumeMounts").as_list());
        let is_reserved = variable.starts_with("ICEFIELD_")
            || self.workload.exposure.ports.iter().any(|port| is_for("PORT_", &port.name))
            || mounts.any(|own| {
                is_for("VOLUME_", own.at("name").as_text()) || variable == file_variable(own.at("mountPath").as_text())
            });
        if is_reserved {
            self.note(Changed, format!("skipped variable {variable}: Icefield reserves this name"));
        } else if !is_env_name(variable) {
            self.note(Changed, format!("skipped variable {variable:?}: invalid name"));
        }
        !is_reserved && is_env_name(variable)
    }

    /// Converts a list of arguments to string literals.
    pub(super) fn arguments(&mut self, words: &Yaml, known: &KnownVariables) -> Vec<String> {
        words.as_list().iter().map(|word| quote(&self.expand(word.as_text(), None, known))).collect()
    }

    /// Converts the value of `variable`, or else an argument. In both, `$(NAME)` refers to an earlier variable.
    fn expand(&mut self, text: &str, variable: Option<&str>, known: &KnownVariables) -> String {
        let mut result = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$')
            && result.len() < MAX_VALUE_LEN
        {
            result += before;
            let reference = after.strip_prefix('(').and_then(|inner| inner.split_once(')'));
            let Some((name, tail)) = reference.filter(|(name, _)| known.contains_key(*name)) else {
                result += "$$";
                rest = after.strip_prefix('$').unwrap_or(after);
                continue;
            };
            match (&known[name], variable) {
                (Some(_), None) if is_shell_name(name) => result += &format!("${{{name}}}"),
                (Some(value), _) => result += value,
                (None, None) => {
                    self.note(
                        Blocking,
                        format!("arguments cannot contain the secret in {name}; only a shell expands it now"),
                    );
                    result += &literal(&format!("${{{name}}}"));
                }
                (None, Some(variable)) => {
                    self.note(
                        Blocking,
                        format!("{variable} cannot embed the secret in {name}; store the whole value as a secret"),
                    );
                    result += &literal(&format!("$({name})"));
                }
            }
            rest = tail;
        }
        result + &literal(rest)
    }

    /// Adds the argument `env` for a container.
    pub(super) fn environment(&mut self, container: &Yaml, arguments: &mut SourceList) -> KnownVariables {
        let mut known = KnownVariables::new();
        let mut parts = Vec::new();
        for source in container.at("envFrom").as_list() {
            parts.extend(self.whole_object(source, &mut known));
        }
        let mut own = Vec::new();
        for (name, value) in self.service_links(container) {
            known.entry(name).or_insert_with_key(|name| {
                own.push((name.clone(), quote(&value)));
                Some(value)
            });
        }
        for entry in container.at("env").as_list() {
            self.report(&fields::VARIABLE, entry);
            let name = entry.at("name").as_text();
            if self.may_set(name)
                && let Some(source) = self.variable(container, entry, &mut known)
            {
                own.retain(|(earlier, _)| earlier != name);
                own.push((name.to_owned(), source));
            }
        }
        if !own.is_empty() {
            let entries: Vec<String> = own.iter().map(|(name, source)| format!("{}: {source}", quote(name))).collect();
            parts.push(enclose("{", &entries, "}"));
        }
        if !parts.is_empty() {
            arguments.set("env", parts.join(" | "));
        }
        known
    }

    /// Returns those of Kubernetes' variables for the Services of a namespace that a container mentions.
    fn service_links(&mut self, container: &Yaml) -> Vec<(String, String)> {
        let mut links = Vec::new();
        if self.pod.at("enableServiceLinks").as_text() == "false" || self.project.services.is_empty() {
            return links;
        }
        self.shared.notes.add(
            Changed,
            "",
            "variables like NAME_SERVICE_HOST are only set if a container's manifest mentions them",
        );
        for service in self.project.all("Service").filter(|service| service.namespace == self.namespace()) {
            let prefix = in_capitals(&service.name);
            let port = service_ports(service).first().map(|port| literal(port.at("port").as_text()));
            links.push((format!("{prefix}_SERVICE_HOST"), literal(&service.name)));
            links.extend(port.map(|port| (format!("{prefix}_SERVICE_PORT"), port)));
        }
        let mut texts = scalars(container);
        texts.retain(|text| text.contains("_SERVICE_"));
        links.retain(|(name, _)| texts.iter().any(|text| text.contains(name.as_str())));
        links
    }

    /// Reports a missing object or key. The pod would not start without it, unless `reference` is optional.
    pub(super) fn report_missing(&mut self, reference: &Yaml, what: &str) {
        let severity = if is_true(reference.at("optional")) { Changed } else { Blocking };
        self.note(severity, format!("skipped {what}: not found in the input"));
    }

    /// Returns the name of a constant with the variables of an entry of `envFrom`. Services share it.
    fn whole_object(&mut self, source: &Yaml, known: &mut KnownVariables) -> Option<String> {
        let namespace = self.namespace();
        let is_secret = source.get("secretRef").is_some();
        let kind = if is_secret { "Secret" } else { "ConfigMap" };
        let reference = source.get("secretRef").unwrap_or(source.at("configMapRef"));
        let name = reference.at("name").as_text();
        let Some(object) = self.project.find(kind, namespace, name) else {
            self.report_missing(reference, &format!("the variables of {kind} {name}"));
            return None;
        };
        let mut variables = SourceList::default();
        for (key, value) in entries(object) {
            let variable = format!("{}{key}", source.at("prefix").as_text());
            if !self.may_set(&variable) {
                continue;
            }
            if is_secret {
                variables.entry(&variable, self.project.secret(self.shared, Some(namespace), name, key));
                known.insert(variable, None);
            } else {
                variables.entry(&variable, quote(&literal(value)));
                known.insert(variable, Some(literal(value)));
            }
        }
        let source = enclose("{", &variables.0, "}");
        Some(self.shared.constant(format!("{namespace} {name} {source}"), name, || source))
    }

    /// Returns a variable's Starlark expression, and adds its value to `known`.
    fn variable(&mut self, container: &Yaml, entry: &Yaml, known: &mut KnownVariables) -> Option<String> {
        let name = entry.at("name").as_text();
        let from = entry.at("valueFrom");
        let text = if let Some(reference) = from.get("secretKeyRef").or(from.get("configMapKeyRef")) {
            let kind = if from.get("secretKeyRef").is_some() { "Secret" } else { "ConfigMap" };
            let [object, key] = ["name", "key"].map(|field| reference.at(field).as_text());
            let value =
                self.project.find(kind, self.namespace(), object).and_then(|object| entries(object).remove(key));
            if kind == "Secret" && (value.is_some() || !is_true(reference.at("optional"))) {
                known.insert(name.to_owned(), None);
                return Some(self.project.secret(self.shared, Some(self.namespace()), object, key));
            }
            if value.is_none() {
                self.report_missing(reference, &format!("variable {name}, from {key} of {kind} {object}"));
            }
            literal(value?)
        } else if from.as_map().is_empty() {
            self.expand(entry.at("value").as_text(), Some(name), known)
        } else {
            self.downward_variable(name, container, from)?
        };
        let source = quote(&text);
        known.insert(name.to_owned(), Some(text));
        Some(source)
    }

    fn downward_variable(&mut self, name: &str, container: &Yaml, from: &Yaml) -> Option<String> {
        let text = match from.at("fieldRef.fieldPath").as_text() {
            "metadata.name" | "metadata.labels['statefulset.kubernetes.io/pod-name']" => {
                "${ICEFIELD_SERVICE}-${ICEFIELD_INDEX}"
            }
            "metadata.labels['apps.kubernetes.io/pod-index']" => "${ICEFIELD_INDEX}",
            "spec.nodeName" => "${ICEFIELD_NODE}",
            "status.podIP" | "status.podIPs" => "${ICEFIELD_IP}",
            "status.hostIP" | "status.hostIPs" if is_true(self.pod.at("hostNetwork")) => "${ICEFIELD_IP}",
            "status.hostIP" | "status.hostIPs" => {
                self.note(
                    Changed,
                    format!("{name} is a name for the node that only this replica can use, not an address"),
                );
                "host.containers.internal"
            }
            "metadata.uid" => {
                self.note(Changed, format!("{name} identifies the replica and its revision, but is not a UUID"));
                "${ICEFIELD_SERVICE}-${ICEFIELD_INDEX}-${ICEFIELD_REVISION}"
            }
            _ => {
                let value = self.constant_field(container, from);
                if value.is_none() {
                    self.note(Changed, format!("skipped variable {name}: only Kubernetes knows its value"));
                }
                return value.as_deref().map(literal);
            }
        };
        Some(text.to_owned())
    }

    /// Returns the value of a `fieldRef` or `resourceFieldRef`, if the manifest determines it.
    pub(super) fn constant_field(&self, container: &Yaml, from: &Yaml) -> Option<String> {
        if let Some(reference) = from.get("resourceFieldRef") {
            let named =
                containers(self.workload.template).find(|own| reference.get("containerName") == Some(own.at("name")));
            let container = named.unwrap_or(container);
            let (bound, resource) = reference.at("resource").as_text().split_once('.')?;
            let value =
                if bound == "limits" { limit(container, resource)? } else { request(container, resource).unwrap_or(0) };
            let divisor = amount(resource, reference.at("divisor").as_text()).or(amount(resource, "1"))?;
            return Some(value.div_ceil(divisor).to_string());
        }
        let value = match from.at("fieldRef.fieldPath").as_text() {
            "metadata.namespace" => self.namespace(),
            "spec.serviceAccountName" => self.service_account(),
            path => {
                let (map, key) = path.strip_suffix("']")?.split_once("['")?;
                self.workload.template.at(map).get(key)?.as_text()
            }
        };
        Some(value.to_owned())
    }
}
