//! Variables whose values are secrets of the cluster.
//!
//! The conversion never sees such a value. Interpolation leaves a *reference* in its place: `\0NAME\0`, or `\0NAME=DEFAULT\0` if the
//! secret need not exist. No input has a NUL character. References stay where a node can fill them in, and are resolved elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::SecretName;

use super::ComposeOptions;
use crate::yaml::Yaml;

const MARK: char = '\0';

/// A part of an interpolated string.
pub(super) enum Part<'a> {
    Text(&'a str),
    Secret { name: &'a str, default: Option<&'a str> },
}

/// Returns a reference to the secret `name`.
pub(super) fn reference(name: &str, default: Option<&str>) -> String {
    match default {
        Some(default) => format!("{MARK}{name}={default}{MARK}"),
        None => format!("{MARK}{name}{MARK}"),
    }
}

pub(super) fn has_reference(text: &str) -> bool {
    text.contains(MARK)
}

pub(super) fn parts(text: &str) -> impl Iterator<Item = Part<'_>> {
    let pieces = text.split(MARK).enumerate().filter(|(_, piece)| !piece.is_empty());
    pieces.map(|(index, piece)| match (index % 2, piece.split_once('=')) {
        (0, _) => Part::Text(piece),
        (_, Some((name, default))) => Part::Secret { name, default: Some(default) },
        (_, None) => Part::Secret { name: piece, default: None },
    })
}

/// The variables that are secrets, or may become such.
#[derive(Default)]
pub(super) struct SecretScope {
    /// True if there is a cluster, in which secrets can be set later.
    pub(super) has_cluster: bool,
    /// True if the cluster's secrets are not known yet, so that any variable may be among them.
    pub(super) is_provisional: bool,
    /// The variables of the shell or the push, which take precedence over the cluster's secrets.
    given: BTreeSet<String>,
    stored: BTreeSet<SecretName>,
    /// The variables that `x-icefield.secrets` names. Their values never reach the spec, wherever they come from.
    pub(super) declared: BTreeSet<SecretName>,
    /// The secrets in places that need their values, each with true if an environment file has supplied one.
    pub(super) misplaced: BTreeMap<String, bool>,
}

impl SecretScope {
    pub(super) fn new(options: &ComposeOptions) -> Self {
        Self {
            has_cluster: options.secrets.is_some(),
            is_provisional: options.is_provisional,
            given: options.environment.keys().cloned().chain(["COMPOSE_PROJECT_NAME".to_owned()]).collect(),
            stored: options.secrets.clone().unwrap_or_default(),
            ..Self::default()
        }
    }

    pub(super) fn is_secret(&self, name: &str) -> bool {
        self.declared.contains(name) || self.stored.contains(name) && !self.given.contains(name)
    }

    /// True if setting a secret of this name would change the variable.
    pub(super) fn may_become_secret(&self, name: &str) -> bool {
        self.has_cluster && !self.given.contains(name) && SecretName::new(name).is_ok()
    }

    /// Iterates over the cluster's secrets that take the place of an environment file.
    pub(super) fn variables(&self) -> impl Iterator<Item = &SecretName> {
        self.stored.iter().filter(|name| name.is_variable())
    }

    /// Returns what the variable `name` expands to if it would otherwise have `value`.
    pub(super) fn overlay(&self, name: &str, value: String) -> String {
        if self.is_secret(name) {
            return reference(name, None);
        }
        if self.may_become_secret(name) && !has_reference(&value) { reference(name, Some(&value)) } else { value }
    }

    /// Resolves the references in `tree` that a node cannot fill in. `path` has the keys that lead to it.
    pub(super) fn settle<'t>(&mut self, tree: &'t mut Yaml, path: &mut Vec<&'t str>, files: &BTreeMap<String, String>) {
        match tree {
            Yaml::Null => {}
            Yaml::Text(text) if has_reference(text) => *text = self.settle_text(text, path, files),
            Yaml::Text(_) => {}
            Yaml::List(items) => items.iter_mut().for_each(|item| self.settle(item, path, files)),
            Yaml::Map(entries) => {
                for (key, value) in entries {
                    path.push(key);
                    self.settle(value, path, files);
                    path.pop();
                }
            }
        }
    }

    fn settle_text(&mut self, text: &str, path: &[&str], files: &BTreeMap<String, String>) -> String {
        let key = match path {
            ["services", _, "pre_start", key @ ..] | ["services", _, key @ ..] => key,
            _ => &[],
        };
        let is_dropped = path.iter().any(|key| {
            ["labels", "annotations", "logging"].contains(key) || key.starts_with("x-") && *key != "x-icefield"
        }) || path == ["name"];
        // In the list syntax, the first `=` ends the variable's name.
        let is_assignment = text.split(MARK).next().is_some_and(|start| start.contains('='));
        if matches!(key, ["environment", _]) || key == ["environment"] && is_assignment {
            return text.to_owned();
        }
        let is_command = matches!(key, ["command" | "entrypoint"] | ["healthcheck", "test"]);
        // A command is split into words before the node sees it.
        let is_word =
            |text: &str| !text.is_empty() && text.chars().all(|one| one.is_alphanumeric() || "_-.".contains(one));
        let settled = parts(text).map(|part| match part {
            Part::Text(text) => text.to_owned(),
            Part::Secret { name, default } if is_command && (self.is_secret(name) || default.is_some_and(is_word)) => {
                reference(name, default.filter(|default| is_word(default)))
            }
            Part::Secret { name, .. } if self.is_secret(name) && !is_dropped => self.public_value(name, files),
            Part::Secret { default, .. } => default.unwrap_or_default().to_owned(),
        });
        settled.collect()
    }

    /// Returns the value that an environment file has for the secret `name`, and records that it was needed.
    pub(super) fn public_value(&mut self, name: &str, files: &BTreeMap<String, String>) -> String {
        let value = files.get(name).filter(|value| !self.declared.contains(name) && !has_reference(value));
        self.misplaced.insert(name.to_owned(), value.is_some());
        value.cloned().unwrap_or_default()
    }

    /// Replaces the references in `text` by their defaults. Returns `None` if one is to a secret that exists.
    pub(super) fn plain(&self, text: &str) -> Option<String> {
        let plain = parts(text).map(|part| match part {
            Part::Text(text) => Some(text),
            Part::Secret { name, default } => default.filter(|_| !self.is_secret(name)),
        });
        plain.collect()
    }
}
