//! Reads one service of a Compose file.

use std::collections::BTreeSet;

use super::ports::PortMapping;
use super::variables::{ComposeVariables, assignments, name_length};
use super::{ComposeError, ProjectFiles};
use crate::starlark::{SourceList, enclose, one_line, quote};
use crate::yaml::Yaml;

/// The maximum number of items of one list or map of a service.
const MAX_ITEMS: usize = 500;

/// A service being converted. Lists hold Starlark source.
#[derive(Default)]
pub(crate) struct ServiceDraft {
    pub(crate) compose_name: String,
    pub(crate) name: String,
    pub(crate) image: String,
    /// The directory of the project that its build copies into the image as a whole.
    pub(crate) copied_directory: Option<String>,
    /// The arguments of `container()`.
    pub(crate) container: SourceList,
    /// The arguments of `service()` or `job()`.
    pub(crate) arguments: SourceList,
    /// The arguments that only `service()` has, by name.
    pub(crate) service_only: Vec<(&'static str, String)>,
    pub(crate) ports: Vec<PortMapping>,
    /// The number of leading `ports` that the Compose file publishes.
    pub(crate) published_ports: usize,
    /// The services that it waits for, each with its condition.
    pub(crate) dependencies: Vec<(String, String)>,
    /// Strings that may mention other services: variables, commands and file contents.
    pub(crate) texts: Vec<String>,
    /// The volumes and writable directories that other services might share.
    pub(crate) storage: BTreeSet<String>,
    pub(crate) replicas: u64,
    pub(crate) millicores: u64,
    /// The memory in MiB, if the file gives it.
    pub(crate) memory: Option<u64>,
    pub(crate) host_network: bool,
    pub(crate) notes: Vec<String>,
}

/// The parser state for one service.
pub(crate) struct ServiceReader<'a> {
    pub(crate) files: &'a dyn ProjectFiles,
    pub(crate) variables: &'a mut ComposeVariables,
    /// The top level of the Compose file.
    pub(crate) root: &'a Yaml,
    /// The keys of the service that have not been read yet.
    pub(crate) keys: Yaml,
    pub(crate) draft: ServiceDraft,
}

impl ServiceReader<'_> {
    /// Reads all keys. Returns `None` if the service has nothing to run.
    pub(crate) fn read(mut self) -> Result<Option<ServiceDraft>, ComposeError> {
        let Some(image) = self.image() else { return Ok(None) };
        self.draft.container.0.push(image);
        self.commands();
        self.scale();
        self.environment()?;
        self.ports();
        self.mounts()?;
        self.process();
        self.health();
        self.lifecycle();
        for (name, mut options) in self.pairs("depends_on") {
            let condition = self.text(options.take("condition"), "depends_on").unwrap_or_default();
            self.report_unread(&options, "depends_on.");
            self.draft.dependencies.push((name, condition));
        }
        let rest = std::mem::take(&mut self.keys);
        self.report_unread(&rest, "");
        Ok(Some(self.draft))
    }

    pub(crate) fn note(&mut self, message: impl AsRef<str>) {
        self.draft.notes.push(one_line(message.as_ref()));
    }

    pub(crate) fn report_unread(&mut self, rest: &Yaml, prefix: &str) {
        for key in rest.unread("") {
            self.note(unsupported_note(format!("{prefix}{key}").trim_end_matches('.')));
        }
    }

    /// Returns a scalar with placeholders for its variables. Adds a note for a non-scalar.
    pub(crate) fn marked(&mut self, value: Yaml, key: &str) -> Option<String> {
        match value {
            Yaml::Text(text) => return Some(text),
            Yaml::Null => {}
            _ => self.note(format!("{key} is skipped: expected a string, found a list or a map")),
        }
        None
    }

    /// Returns a scalar with its variables interpolated.
    pub(crate) fn text(&mut self, value: Yaml, key: &str) -> Option<String> {
        self.marked(value, key).map(|marked| self.variables.inline_values(&marked))
    }

    /// Takes a scalar key of the service and parses it. A value that `parse` rejects gets a note.
    pub(crate) fn setting<T>(&mut self, key: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let value = self.keys.take(key);
        let text = self.text(value, key)?;
        let parsed = parse(&text);
        if parsed.is_none() {
            self.note(unsupported_note(&format!("{key}: {text}")));
        }
        parsed
    }

    pub(crate) fn flag(&mut self, key: &str) -> bool {
        self.setting(key, |text| text.parse().ok()).unwrap_or(false)
    }

    fn limited<T>(&mut self, mut items: Vec<T>, key: &str) -> Vec<T> {
        if items.len() > MAX_ITEMS {
            self.note(format!("{key} is truncated to its first {MAX_ITEMS} items"));
            items.truncate(MAX_ITEMS);
        }
        items
    }

    pub(crate) fn list(&mut self, key: &str) -> Vec<Yaml> {
        let items = self.keys.take(key).items();
        self.limited(items, key)
    }

    pub(crate) fn texts(&mut self, key: &str) -> Vec<String> {
        self.list(key).into_iter().filter_map(|item| self.text(item, key)).collect()
    }

    /// Takes a key that is a map, or a list of `NAME=value` and `NAME`.
    pub(crate) fn pairs(&mut self, key: &str) -> Vec<(String, Yaml)> {
        let mut pairs = Vec::new();
        for item in self.list(key) {
            if let Yaml::Map(entries) = item {
                pairs.extend(entries);
            } else if let Some(text) = self.marked(item, key) {
                pairs.push(match text.split_once('=') {
                    Some((name, value)) => (self.variables.inline_values(name), Yaml::Text(value.to_owned())),
                    None => (self.variables.inline_values(&text), Yaml::Null),
                });
            }
        }
        self.limited(pairs, key)
    }

    /// Takes variables with their marked values. A name without a value takes that of the Compose variable.
    fn assigned(&mut self, key: &str) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for (name, value) in self.pairs(key) {
            let inherited = match value {
                Yaml::Null => self.variables.insert_placeholders(&format!("${{{name}}}"), 0).ok(),
                value => {
                    found.extend(self.marked(value, key).map(|value| (name, value)));
                    continue;
                }
            };
            match inherited.filter(|marked| !self.variables.current(marked).is_empty()) {
                Some(marked) => found.push((name, marked)),
                None => self.note(format!("{name} of {key} is skipped: it has no value here or in .env")),
            }
        }
        found
    }

    /// Formats variables as dictionary entries. For duplicate names, the last value wins.
    fn dictionary(&mut self, pairs: &[(String, String)], dollar: &str) -> Vec<String> {
        let mut entries = SourceList::default();
        let mut seen = BTreeSet::new();
        for (name, value) in pairs.iter().rev().filter(|(name, _)| seen.insert(name)) {
            if name.is_empty() || name_length(name) != name.len() {
                self.note(format!("variable {name} is skipped: names may contain only letters, digits and _"));
            } else {
                entries.entry(name, self.variables.expression(value, dollar));
            }
        }
        entries.0.reverse();
        entries.0
    }

    fn image(&mut self) -> Option<String> {
        let image = self.keys.take("image");
        let image = self.marked(image, "image");
        self.draft.image = self.variables.current(image.as_deref().unwrap_or_default());
        let context = match self.keys.get("build") {
            None => return image.map(|image| self.variables.expression(&image, "$")),
            Some(Yaml::Map(_)) => self.keys.take("build.context"),
            Some(_) => self.keys.take("build"),
        };
        let context = self.text(context, "build").unwrap_or_else(|| ".".to_owned());
        let Some(context) = project_path(&context).filter(|path| !path.contains(':')) else {
            self.note(format!("build is skipped: {context} is outside the Compose file's directory"));
            return image.map(|image| self.variables.expression(&image, "$"));
        };
        if image.is_some() {
            self.note(format!("the built image is not tagged {}", self.draft.image));
        }
        let mut build = SourceList(vec![quote(&context)]);
        let file = self.setting("build.dockerfile", |file| project_path(&format!("{context}/{file}")));
        file.iter().for_each(|file| build.set("file", quote(file)));
        let instructions = self.files.read(&file.unwrap_or_else(|| format!("{context}/Dockerfile")));
        self.draft.copied_directory = instructions.is_some_and(|text| copies_context(&text)).then_some(context);
        if let Some(target) = self.setting("build.target", |target| Some(quote(target))) {
            build.set("target", target);
        }
        let arguments = self.assigned("build.args");
        build.group("args", "{", &self.dictionary(&arguments, "$"), "}");
        let rest = self.keys.take("build");
        self.report_unread(&rest, "build.");
        Some(enclose("dockerfile(", &build.0, ")"))
    }

    /// Converts command arguments with placeholders to Starlark expressions.
    pub(crate) fn words(&mut self, words: &[String]) -> Vec<String> {
        self.draft.texts.push(self.variables.current(&words.join(" ")));
        words.iter().map(|word| self.variables.expression(word, "$$")).collect()
    }

    fn commands(&mut self) {
        for key in ["entrypoint", "command"] {
            let words = match self.keys.take(key) {
                Yaml::Null => continue,
                Yaml::Text(line) if self.variables.expands_to_single_words(&line) => shlex::split(&line),
                Yaml::Text(line) => shlex::split(&self.variables.inline_values(&line)),
                list => list.items().into_iter().map(|word| self.marked(word, key)).collect(),
            };
            let Some(words) = words else {
                self.note(format!("{key} is skipped: cannot split it into shell words"));
                continue;
            };
            let words = self.words(&words);
            self.draft.container.set(key, enclose("[", &words, "]"));
        }
    }

    fn environment(&mut self) -> Result<(), ComposeError> {
        let mut pairs = Vec::new();
        for mut item in self.list("env_file") {
            let path = if matches!(item, Yaml::Map(_)) { item.take("path") } else { std::mem::take(&mut item) };
            item.take("required");
            self.report_unread(&item, "env_file.");
            let Some(path) = self.text(path, "env_file") else { continue };
            let Some(text) = project_path(&path).and_then(|path| self.files.read(&path)) else {
                self.note(format!("env_file {path} is skipped: cannot read it in the Compose file's directory"));
                continue;
            };
            self.variables.charge_budget(text.len())?;
            self.note(format!("the values of {path} are copied into env; use secret() for those that are secret"));
            for (name, value) in self.limited(assignments(&text), &path) {
                pairs.push((name, self.variables.insert_placeholders(&value, 0)?));
            }
        }
        pairs = self.limited(pairs, "env_file");
        pairs.extend(self.assigned("environment"));
        for (name, value) in &pairs {
            // DB_HOST=db and DB_PORT=5433 together name a port of another service.
            let port_name = name.strip_suffix("HOST").map(|prefix| format!("{prefix}PORT"));
            let port = pairs.iter().rfind(|(other, _)| Some(other) == port_name.as_ref());
            let text = port.map_or_else(|| value.clone(), |(_, port)| format!("{value}:{port}"));
            let text = self.variables.current(&text);
            self.variables.charge_budget(text.len())?;
            self.draft.texts.push(text);
        }
        let entries = self.dictionary(&pairs, "$$");
        self.draft.arguments.group("env", "{", &entries, "}");
        Ok(())
    }
}

/// True if a Dockerfile has an instruction like `COPY . /app`.
fn copies_context(instructions: &str) -> bool {
    instructions.lines().any(|line| {
        let mut words = line.split_whitespace().filter(|word| !word.starts_with("--") || word.starts_with("--from"));
        words.next().is_some_and(|word| word.eq_ignore_ascii_case("COPY") || word.eq_ignore_ascii_case("ADD"))
            && matches!(words.next(), Some("." | "./"))
    })
}

/// Returns the note for a key that has no counterpart, with the consequence if there is a common one.
pub(crate) fn unsupported_note(key: &str) -> String {
    let consequence = match key {
        "networks" => "; all services can reach each other's declared ports",
        "container_name" | "hostname" | "links" => "; others reach a service only by its own name",
        "logging" => "; see `icefield logs` and log_sink()",
        "extends" | "include" => "; import the output of `docker compose config` instead",
        "cpus" | "deploy.resources.limits.cpus" => "; cpu is a reservation, not a limit",
        _ => "",
    };
    format!("{key} is not converted{consequence}")
}

/// Normalizes a relative path; `None` if it escapes the project directory. The directory itself is `.`.
pub(crate) fn project_path(path: &str) -> Option<String> {
    if path.starts_with(['/', '~']) {
        return None;
    }
    let mut parts = Vec::new();
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            parts.pop()?;
        } else {
            parts.push(part);
        }
    }
    Some(if parts.is_empty() { ".".to_owned() } else { parts.join("/") })
}
