//! The state of the translation of one service. The sibling modules add a method for each group of keys.

use std::collections::{BTreeMap, BTreeSet};

use super::keys;
use super::project::ProjectContext;
use super::units::boolean;
use crate::notes::Severity;
use crate::starlark::{SourceList, enclose, indented, quote};
use crate::yaml::Yaml;

/// The construct that a Compose service becomes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Service,
    /// Another service waits for it to complete.
    Job,
    /// It joins the network of the service with this Compose name.
    Sidecar(String),
}

/// A translated service. Lists of arguments and the values of `volumes` and `files` are Starlark source.
#[derive(Default)]
pub(super) struct ServiceDraft {
    /// The name in the cluster.
    pub(super) name: String,
    pub(super) role: Role,
    /// The arguments of `container()`.
    pub(super) container: SourceList,
    /// The arguments of `service()`, `job()` or `task()` that do not depend on other services.
    pub(super) arguments: SourceList,
    /// The arguments of `process()`, except the capabilities.
    pub(super) process: SourceList,
    /// The capabilities that the node must allow.
    pub(super) capabilities: BTreeSet<String>,
    pub(super) sidecars: Vec<String>,
    /// The volumes by name.
    pub(super) volumes: BTreeMap<String, String>,
    /// The files by path.
    pub(super) files: BTreeMap<String, String>,
    /// The named volumes and bound paths, each with true if it is written to or is a volume.
    pub(super) storage: BTreeMap<String, bool>,
    pub(super) needs_root: bool,
    pub(super) networks: BTreeSet<String>,
    pub(super) host_network: bool,
    pub(super) has_routes: bool,
    /// The values of `env`, by name.
    pub(super) env: BTreeMap<String, String>,
    pub(super) aliases: BTreeSet<String>,
    pub(super) replicas: u64,
    /// The CPU request of each replica.
    pub(super) millicores: u64,
    /// The memory request of each replica, in MiB.
    pub(super) memory: u64,
}

impl ServiceDraft {
    /// Writes the `service()` or `job()` call. `after` is Starlark source.
    pub(super) fn into_call(mut self, after: &[String]) -> String {
        self.container.group("sidecars", "[", &self.sidecars, "]");
        let mut arguments = SourceList::default();
        arguments.set("run", enclose("container(", &self.container.0, ")"));
        arguments.0.append(&mut self.arguments.0);
        self.process.group("capabilities", "[", &quoted(&self.capabilities), "]");
        arguments.group("process", "process(", &self.process.0, ")");
        if self.needs_root {
            arguments.set("user", quote("root"));
        }
        let volumes: Vec<_> = self.volumes.iter().map(|(name, volume)| format!("{}: {volume}", quote(name))).collect();
        arguments.group("volumes", "{", &volumes, "}");
        arguments.group("files", "[", &Vec::from_iter(self.files.into_values()), "]");
        arguments.group("after", "[", after, "]");
        if self.role == Role::Service {
            self.aliases.remove(&self.name);
            arguments.group("aliases", "[", &quoted(&self.aliases), "]");
            arguments.set("route_unready", "True");
        }
        let function = if self.role == Role::Job { "job" } else { "service" };
        format!("{function}({},\n{})\n", quote(&self.name), indented(&arguments.0))
    }

    /// Writes the `task()` call of a sidecar or an init step.
    pub(super) fn task(&self) -> String {
        let head = [quote(&self.name), enclose("container(", &self.container.0, ")")];
        enclose("task(", &[&head[..], &self.arguments.0].concat(), ")")
    }
}

/// Writes a string literal for each item.
pub(super) fn quoted<'a>(items: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    items.into_iter().map(|item| quote(item)).collect()
}

/// Writes a string literal for a place where Icefield would expand `$NAME`.
pub(super) fn verbatim(text: &str) -> String {
    quote(&text.replace('$', "$$"))
}

pub(super) struct ServiceReader<'a, 'p> {
    pub(super) project: &'a mut ProjectContext<'p>,
    pub(super) compose_name: &'a str,
    /// The keys that have not been read yet.
    pub(super) keys: Yaml,
    /// The keys of `x-icefield` that have not been read yet.
    pub(super) extension: Yaml,
    pub(super) draft: ServiceDraft,
}

impl<'a, 'p> ServiceReader<'a, 'p> {
    pub(super) fn new(
        project: &'a mut ProjectContext<'p>,
        compose_name: &'a str,
        mut keys: Yaml,
        draft: ServiceDraft,
    ) -> Self {
        Self { project, compose_name, extension: keys.take("x-icefield"), keys, draft }
    }

    pub(super) fn read(mut self) -> ServiceDraft {
        let original = self.keys.clone();
        self.container();
        self.mounts();
        // All ports are reachable within the project, declared or not.
        self.keys.take("expose");
        if !self.is_sidecar() {
            self.scale();
            self.networks();
            self.ports(original.at("environment"));
            self.replica_options();
            self.init_steps(&original);
            self.resources();
            self.lifecycle();
        }
        let mut env = SourceList::default();
        self.draft.env.iter().for_each(|(name, value)| env.entry(name, value));
        if !env.0.is_empty() {
            self.draft.arguments.0.insert(0, format!("env = {}", enclose("{", &env.0, "}")));
        }
        let rest = std::mem::take(&mut self.keys);
        self.report_unread("", &rest);
        if !matches!(&self.extension, Yaml::Null) && self.extension != Yaml::Map(Vec::new()) {
            let unread = self.extension.as_map().first().map_or("this value", |(key, _)| key);
            let message = format!(
                "x-icefield cannot have {unread} here; a service takes routes, publish, secrets, backup, standby and overwrite"
            );
            self.note(Severity::Blocking, message);
        }
        self.draft
    }

    pub(super) fn is_sidecar(&self) -> bool {
        matches!(self.draft.role, Role::Sidecar(_))
    }

    pub(super) fn note(&mut self, severity: Severity, message: impl AsRef<str>) {
        self.project.notes.add(severity, self.compose_name, message);
    }

    pub(super) fn report_unread(&mut self, path: &str, rest: &Yaml) {
        let own: &keys::KeyTable = match self.draft.role {
            Role::Service => &[],
            Role::Job => keys::JOB,
            Role::Sidecar(_) => keys::SIDECAR,
        };
        keys::report(&[own, keys::SERVICE], path, rest, self.compose_name, &mut self.project.notes);
    }

    /// Returns the text of a scalar. A list or a map gets a note.
    pub(super) fn scalar(&mut self, key: &str, value: Yaml) -> Option<String> {
        match value {
            Yaml::Text(text) => return Some(text),
            Yaml::Null => {}
            _ => self.note(Severity::Blocking, format!("{key}: expected a string, found a list or a map")),
        }
        None
    }

    /// Takes a scalar key. As in Compose, an empty string counts as absent.
    pub(super) fn text(&mut self, key: &str) -> Option<String> {
        let value = self.keys.take(key);
        self.scalar(key, value).filter(|text| !text.is_empty())
    }

    /// Takes a scalar key and parses it. A value that `parse` rejects gets a note.
    pub(super) fn setting<T>(&mut self, key: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let text = self.text(key)?;
        let parsed = parse(&text);
        if parsed.is_none() {
            self.note(Severity::Blocking, format!("{key} has an invalid or unsupported value: {text}"));
        }
        parsed
    }

    pub(super) fn flag(&mut self, key: &str) -> bool {
        self.setting(key, boolean).unwrap_or(false)
    }

    pub(super) fn texts(&mut self, key: &str) -> Vec<String> {
        self.keys.take(key).items().into_iter().filter_map(|item| self.scalar(key, item)).collect()
    }

    /// Takes a map, sorted so that the order in the file does not matter.
    pub(super) fn map(&mut self, key: &str) -> BTreeMap<String, Yaml> {
        let value = self.keys.take(key);
        if !matches!(value, Yaml::Map(_)) {
            self.report_unread(key, &value);
        }
        value.entries().into_iter().collect()
    }

    /// Takes a map of scalars, and returns those that have a value as entries of a dictionary.
    pub(super) fn dictionary(&mut self, key: &str) -> Vec<String> {
        let mut entries = SourceList::default();
        for (name, value) in self.map(key) {
            if let Some(text) = self.scalar(key, value) {
                entries.entry(&name, quote(&text));
            }
        }
        entries.0
    }
}
