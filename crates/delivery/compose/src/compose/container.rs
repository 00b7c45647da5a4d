//! The image, the command and the process settings of a container.

use std::collections::BTreeSet;

use icefield_spec::{ContainerOptions, SecretName, SecretVariable};

use super::paths;
use super::secrets::{Part, has_reference, parts, reference};
use super::service::{Role, ServiceDraft, ServiceReader, quoted, verbatim};
use super::units::{mebibytes, size};
use crate::notes::Severity::{Blocking, Changed};
use crate::starlark::{SourceList, enclose, quote};
use crate::yaml::Yaml;

const LIMITS: [&str; 10] =
    ["core", "cpu", "fsize", "memlock", "msgqueue", "nofile", "nproc", "rtprio", "sigpending", "stack"];

impl ServiceReader<'_, '_> {
    /// Reads the keys that each container of a replica has for itself.
    pub(super) fn container(&mut self) {
        let image = self.image();
        self.draft.container.0.push(image);
        if let Some(words) = self.words("entrypoint") {
            self.draft.container.set("entrypoint", enclose("[", &words, "]"));
        }
        let command = self.words("command").unwrap_or_default();
        self.draft.container.group("command", "[", &command, "]");
        if let Some(user) = self.text("user") {
            // "${UID}:${GID}" with unset variables is root for Docker.
            let user = if user.starts_with(':') { format!("0{user}") } else { user };
            self.draft.container.set("user", quote(user.trim_end_matches(':')));
        }
        for key in ["init", "tty", "stdin_open"] {
            if self.flag(key) {
                self.draft.container.set(key, "True");
            }
        }
        self.capabilities();
        self.environment();
        if let Some(directory) = self.text("working_dir") {
            let list = if self.is_sidecar() { &mut self.draft.arguments } else { &mut self.draft.process };
            list.set("workdir", verbatim(&paths::clean(&directory)));
        }
    }

    fn environment(&mut self) {
        for (name, value) in self.map("environment") {
            let is_passed_through = value == Yaml::Null && self.project.secret_scope.may_become_secret(&name);
            let value = match self.scalar("environment", value) {
                Some(text) => env_value(&text),
                None if is_passed_through => format!("secret({}, optional = True)", quote(&name)),
                None => continue,
            };
            self.draft.env.insert(name, value);
        }
        if !self.flag("env_file") {
            return;
        }
        if !self.is_sidecar() {
            return self.draft.arguments.set("env_secrets", "True");
        }
        for name in self.project.secret_scope.variables().map(SecretName::as_str) {
            self.draft
                .env
                .entry(name.to_owned())
                .or_insert_with(|| format!("secret({}, optional = True)", quote(name)));
        }
    }

    /// Returns the literal for a word of a command. Each secret in it gets a variable, by which the node fills it in.
    pub(super) fn command_word(&mut self, word: &str) -> String {
        let mut text = String::new();
        for part in parts(word) {
            match part {
                Part::Text(plain) => text += &plain.replace('$', "$$"),
                Part::Secret { name, default } => {
                    let variable = format!("COMPOSE_{name}");
                    text += &format!("${{{}{variable}}}", SecretVariable::REFERENCE_PREFIX);
                    self.draft.env.insert(variable, env_value(&reference(name, default)));
                }
            }
        }
        quote(&text)
    }

    fn image(&mut self) -> String {
        let name = self.text("image");
        let Some(context) = self.text("build.context") else {
            if name.is_none() {
                self.note(Blocking, "it has neither an image nor a build");
            }
            return quote(&name.unwrap_or_default());
        };
        if paths::is_remote(&context) || context.starts_with('~') {
            self.note(Blocking, format!("the build context {context} must be copied into the project"));
        }
        let mut build = SourceList(vec![quote(&self.project.output_path(&context))]);
        // Always explicit, because dockerfile() would prefer a Containerfile.
        let file = self.text("build.dockerfile").unwrap_or_else(|| "Dockerfile".to_owned());
        match self.text("build.dockerfile_inline") {
            Some(text) => build.set("text", quote(&text)),
            None => build.set("file", quote(&self.project.output_path(&paths::join(&context, &file)))),
        }
        let mut secrets = SourceList::default();
        for item in self.keys.take("build.secrets").items() {
            let source = item.get("source").unwrap_or(&item).as_text();
            if let Some(secret) = self.secret(source) {
                secrets.entry(item.get("target").map_or(source, Yaml::as_text), secret);
            }
        }
        build.group("secrets", "{", &secrets.0, "}");
        if let Some(target) = self.text("build.target") {
            build.set("target", quote(&target));
        }
        build.group("args", "{", &self.dictionary("build.args"), "}");
        enclose("dockerfile(", &build.0, ")")
    }

    /// Takes a command, and returns a literal for each word.
    fn words(&mut self, key: &str) -> Option<Vec<String>> {
        let words = match self.keys.at(key) {
            Yaml::Null => return None,
            Yaml::Text(_) => {
                let line = self.setting(key, CommandLine::split).unwrap_or_default();
                if line.is_truncated {
                    self.note(
                        Changed,
                        format!("{key} ends at its first unquoted shell operator, as in Compose; use sh -c"),
                    );
                }
                line.words
            }
            _ => self.texts(key),
        };
        Some(words.iter().map(|word| self.command_word(word)).collect())
    }

    fn capability_names(&mut self, key: &str) -> BTreeSet<String> {
        self.texts(key).iter().map(|name| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned()).collect()
    }

    fn capabilities(&mut self) {
        let mut added = Vec::new();
        for name in self.capability_names("cap_add") {
            match name.parse().map(ContainerOptions::may_add) {
                Ok(true) => added.push(quote(&name)),
                Ok(false) => {
                    self.note(Changed, format!("starts only on an agent with --allow-capability {name}"));
                    self.draft.capabilities.insert(name);
                }
                Err(_) => self.note(Blocking, format!("cap_add {name} is dropped: list individual capabilities")),
            }
        }
        if !added.is_empty() && self.keys.at("network_mode").as_text() == "host" {
            self.note(Changed, "cap_add gives no power over the node's network; see process(capabilities = …)");
        }
        self.draft.container.group("cap_add", "[", &added, "]");
        let dropped = self.capability_names("cap_drop");
        self.draft.container.group("cap_drop", "[", &quoted(&dropped), "]");
    }

    /// Reads the keys that all containers of a replica share.
    pub(super) fn replica_options(&mut self) {
        if let Some(shared_memory @ 1..) = self.setting("shm_size", mebibytes) {
            self.draft.container.set("shm_size", size(shared_memory));
        }
        let sysctls = self.dictionary("sysctls");
        self.draft.container.group("sysctls", "{", &sysctls, "}");
        if self.flag("read_only") {
            self.draft.process.set("read_only_root", "True");
        }
        let mut limits = SourceList::default();
        for (name, value) in self.map("ulimits") {
            if value.get("soft") != value.get("hard") {
                self.note(Changed, format!("ulimits.{name} uses its hard limit as the soft limit too"));
            }
            // `docker compose config` prints a limit of 0 as an empty map.
            let text = if value == Yaml::Map(Vec::new()) { "0" } else { value.get("hard").unwrap_or(&value).as_text() };
            match text.parse::<i64>() {
                // Databases ask for this as an optimization, but an agent with systemd's defaults would refuse to start them.
                Ok(..0) if name == "memlock" => {
                    self.note(Changed, "locked memory is limited by LimitMEMLOCK= of the agent's unit")
                }
                Ok(..0) if LIMITS.contains(&name.as_str()) => limits.entry(&name, quote("unlimited")),
                Ok(number) if LIMITS.contains(&name.as_str()) => limits.entry(&name, number),
                _ => self.note(Changed, format!("ulimits.{name} is dropped: the node's default applies")),
            }
        }
        if !limits.0.is_empty() {
            self.note(
                Changed,
                "starts only if its ulimits are within the agent's own, such as LimitNOFILE= in its unit",
            );
        }
        self.draft.process.group("limits", "{", &limits.0, "}");
    }

    /// Converts the `pre_start` hooks, which inherit from the keys of `service`.
    pub(super) fn init_steps(&mut self, service: &Yaml) {
        let mut steps = Vec::new();
        for (index, mut hook) in self.keys.take("pre_start").items().into_iter().enumerate() {
            let mut keys = Yaml::Map(Vec::new());
            for key in ["image", "build", "user", "working_dir", "volumes", "env_file"] {
                keys.insert(key, service.at(key).clone());
            }
            if hook.get("image").is_some() {
                keys.remove("build");
            }
            for key in ["image", "command", "user", "working_dir"] {
                if hook.get(key).is_some() {
                    keys.insert(key, hook.take(key));
                }
            }
            let environment = [service.at("environment").as_map(), hook.take("environment").as_map()].concat();
            keys.insert("environment", Yaml::Map(environment));
            self.report_unread("pre_start", &hook);
            let role = Role::Sidecar(self.compose_name.to_owned());
            let draft = ServiceDraft { name: format!("pre-start-{}", index + 1), role, ..ServiceDraft::default() };
            let step = ServiceReader::new(self.project, self.compose_name, keys, draft);
            steps.push(step.read().task());
            self.note(Changed, "pre_start runs before each start of each replica");
        }
        self.draft.container.group("init_steps", "[", &steps, "]");
    }
}

/// Returns the value in `env` for an interpolated string.
fn env_value(text: &str) -> String {
    let items = parts(text).map(|part| match part {
        Part::Text(text) => verbatim(text),
        Part::Secret { name, default: None } => format!("secret({})", quote(name)),
        Part::Secret { name, default: Some(default) } => {
            format!("secret({}, default = {})", quote(name), quote(default))
        }
    });
    match &items.collect::<Vec<_>>()[..] {
        _ if !has_reference(text) => verbatim(text),
        [only] => only.clone(),
        items => enclose("[", items, "]"),
    }
}

/// A command that was given as one string.
#[derive(Default)]
struct CommandLine {
    words: Vec<String>,
    /// True if the string continues with a shell operator.
    is_truncated: bool,
}

impl CommandLine {
    /// Splits a string as Compose does; `None` if a quote is not closed. Unlike in a shell, `#` starts no comment, and a backslash in
    /// double quotes escapes every character.
    fn split(text: &str) -> Option<Self> {
        let mut line = Self::default();
        let mut word: Option<String> = None;
        let mut closing_quote = None;
        let mut characters = text.chars();
        while let Some(character) = characters.next() {
            match (closing_quote, character) {
                (None | Some('"'), '\\') => word.get_or_insert_default().push(characters.next()?),
                // A command substitution is not run, but stays one word.
                (None, '`' | '(') => {
                    closing_quote = Some(if character == '(' { ')' } else { '`' });
                    word.get_or_insert_default().push(character);
                }
                (Some(end), _) if end == character => {
                    closing_quote = None;
                    if matches!(end, '`' | ')') {
                        word.get_or_insert_default().push(end);
                    }
                }
                (None, '"' | '\'') => {
                    closing_quote = Some(character);
                    word.get_or_insert_default();
                }
                (None, ' ' | '\t' | '\r' | '\n') => line.words.extend(word.take()),
                (None, ';' | '&' | '|' | '<' | '>') => {
                    // The 2 of `2>&1` belongs to the operator.
                    word.take_if(|word| character == '>' && word.parse::<u8>().is_ok());
                    line.is_truncated = true;
                    break;
                }
                _ => word.get_or_insert_default().push(character),
            }
        }
        line.words.extend(word);
        if closing_quote.is_some() { None } else { Some(line) }
    }
}
