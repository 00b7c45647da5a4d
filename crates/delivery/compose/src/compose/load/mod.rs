//! Loads a project as `docker compose config` does: variables, `extends`, `include`, override files and profiles.

mod document;
mod long_syntax;
mod merge;
mod variables;

use std::collections::BTreeMap;

use icefield_spec::SecretName;

use self::document::Document;
pub(super) use self::long_syntax::port_range;
use self::long_syntax::{expand_service, resolve_field, wrap};
use self::merge::{merge, remove_duplicates};
pub use self::variables::parse_env_file;
use self::variables::{Interpolator, Variables};
use super::secrets::{self, Part, SecretScope};
use super::units::boolean;
use super::{ComposeError, ComposeOptions, FILE_NAMES, ProjectEntry, ProjectFiles, SecretSource, paths};
use crate::notes::{Notes, Severity};
use crate::starlark::one_line;
use crate::yaml::Yaml;

/// The names of an override file, the preferred one first.
const OVERRIDE_NAMES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];
/// The nesting limit of `include` and `extends`.
const MAX_DEPTH: usize = 16;
const MAX_SERVICES: usize = 200;

/// A project in the long syntax, with no references to variables or other Compose files.
pub(super) struct LoadedProject {
    pub(super) name: String,
    /// The services of the active profiles.
    pub(super) services: BTreeMap<String, Yaml>,
    /// The other top-level keys.
    pub(super) definitions: Yaml,
    pub(super) notes: Notes,
    pub(super) budget: Budget,
    pub(super) secret_scope: SecretScope,
    /// The values that the project has for the variables in `x-icefield.secrets`.
    pub(super) secrets: BTreeMap<SecretName, SecretSource>,
}

/// Bounds the work of a conversion. Variables, ranges and references can all multiply a small input.
#[derive(Default)]
pub(super) struct Budget {
    spent_bytes: usize,
}

impl Budget {
    const MAX_BYTES: usize = 64 << 20;

    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), ComposeError> {
        self.spent_bytes = self.spent_bytes.saturating_add(bytes);
        if self.spent_bytes > Self::MAX_BYTES { Err(ComposeError::TooLarge) } else { Ok(()) }
    }

    pub(super) fn charge_tree(&mut self, tree: &Yaml) -> Result<(), ComposeError> {
        self.charge(size_of::<Yaml>() + tree.as_text().len())?;
        for (key, value) in tree.as_map() {
            self.charge(key.len())?;
            self.charge_tree(value)?;
        }
        tree.as_list().iter().try_for_each(|item| self.charge_tree(item))
    }
}

pub(super) fn load(options: &ComposeOptions, files: &dyn ProjectFiles) -> Result<LoadedProject, ComposeError> {
    let mut loader = Loader { options, files, interpolator: Interpolator::default(), notes: Notes::default() };
    loader.interpolator.secrets = SecretScope::new(options);
    let env_files = list_option(&options.env_files, &options.environment, "COMPOSE_ENV_FILES", ",");
    let mut variables = loader.variables(&env_files, ".", &options.environment)?;
    let compose_files = loader.compose_files(&variables);
    // COMPOSE_FILE may name a file in another directory, which then is the base of its paths and has a second .env.
    let base = if options.files.is_empty() { paths::parent(&compose_files[0]) } else { ".".to_owned() };
    if base != "." && env_files.is_empty() {
        variables = loader.variables(&[], &base, &variables)?;
    }
    for name in ["COMPOSE_FILE", "COMPOSE_PROFILES"] {
        if loader.interpolator.secrets.is_secret(name) {
            loader.interpolator.secrets.public_value(name, &variables);
        }
    }
    let secrets = loader.declare_secrets(&compose_files, &variables)?;
    if !loader.interpolator.secrets.declared.is_empty() {
        // Now the values that contain such a variable get references to it.
        variables = loader.variables(&env_files, &base, &options.environment)?;
    }
    let name = loader.project_name(&compose_files, &base, &variables)?;
    variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
    let mut definitions = loader.merged(&compose_files, FileScope { base: &base, variables: &variables, depth: 0 })?;

    let profiles = list_option(&options.profiles, &variables, "COMPOSE_PROFILES", ",");
    let keeps_all = profiles.iter().any(|profile| profile == "*") || is_rendered(&definitions);
    let mut services = BTreeMap::new();
    for (name, mut service) in definitions.take("services").entries() {
        let own = service.take("profiles").items();
        if keeps_all || own.is_empty() || own.iter().any(|own| profiles.iter().any(|active| active == own.as_text())) {
            remove_duplicates(&mut service);
            loader.resolve_environment(&mut service, &variables)?;
            services.insert(name, service);
        } else {
            loader.notes.add(Severity::Info, &name, "left out: not in an active profile (--profile)");
        }
    }
    if services.is_empty() {
        return Err(ComposeError::NoServices);
    }
    if services.len() > MAX_SERVICES {
        return Err(ComposeError::TooLarge);
    }
    let Loader { interpolator, mut notes, .. } = loader;
    if options.repository.is_some() {
        check_passwords(&services, &interpolator)?;
    }
    for name in &interpolator.unset {
        let severity = if interpolator.secrets.has_cluster { Severity::Doubtful } else { Severity::Info };
        notes.add(severity, name, "not set, so the empty string is used");
    }
    for name in interpolator.secrets.misplaced.keys() {
        notes.add(
            Severity::Changed,
            name,
            "outside environment, command and healthcheck, the value in .env is used, not the secret",
        );
    }
    for name in interpolator.used.iter().filter(|name| *name != "COMPOSE_PROJECT_NAME") {
        notes.add(Severity::Info, name, COPIED);
    }
    Ok(LoadedProject {
        name,
        services,
        definitions,
        notes,
        budget: interpolator.budget,
        secret_scope: interpolator.secrets,
        secrets,
    })
}

/// Fails if a password would be empty. Under Compose, `.env` has it, which is rarely committed.
fn check_passwords(services: &BTreeMap<String, Yaml>, interpolator: &Interpolator) -> Result<(), ComposeError> {
    let values = services.values().flat_map(|keys| keys.at("environment").as_map());
    let used = values.flat_map(|(_, value)| secrets::parts(value.as_text())).filter_map(|part| match part {
        Part::Secret { name, default: Some("") } => Some(name),
        _ => None,
    });
    let is_password = |name: &&str| ["PASSWORD", "SECRET"].iter().any(|word| name.to_ascii_uppercase().contains(word));
    let mut missing: Vec<&str> = used.filter(|name| interpolator.unset.contains(*name)).filter(is_password).collect();
    missing.sort_unstable();
    missing.dedup();
    if missing.is_empty() { Ok(()) } else { Err(ComposeError::MissingVariables(missing.join(", "))) }
}

const COPIED: &str = "the current values are copied; use secret() for passwords, and var() for what varies";

/// Returns the values of a command-line option, or else the items of its variable.
fn list_option(given: &[String], variables: &Variables, name: &str, separator: &str) -> Vec<String> {
    match variables.get(name) {
        Some(list) if given.is_empty() => {
            list.split(separator).map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
        }
        _ => given.to_vec(),
    }
}

/// True for the output of `docker compose config`, which spells out the default names of networks. It has only the services of the
/// profiles that were active, but does not say which those were.
fn is_rendered(project: &Yaml) -> bool {
    let name = project.at("name").as_text();
    let has_default_name = |(key, network): &(String, Yaml)| network.at("name").as_text() == format!("{name}_{key}");
    let is_explicit =
        |(_, service): &(String, Yaml)| service.get("networks").is_some() || service.get("network_mode").is_some();
    project.at("networks").as_map().iter().any(has_default_name)
        && project.at("services").as_map().iter().all(is_explicit)
}

/// The context in which a file is read.
#[derive(Clone, Copy)]
struct FileScope<'a> {
    /// The directory that its paths are relative to.
    base: &'a str,
    variables: &'a Variables,
    /// The number of `include` and `extends` references that led here.
    depth: usize,
}

struct Loader<'a> {
    options: &'a ComposeOptions,
    files: &'a dyn ProjectFiles,
    interpolator: Interpolator,
    notes: Notes,
}

impl Loader<'_> {
    fn is_file(&self, path: &str) -> bool {
        matches!(self.files.kind(path), ProjectEntry::File | ProjectEntry::Program)
    }

    fn resolve(&self, base: &str, path: &str) -> String {
        paths::resolve(&self.options.directory, base, path)
    }

    fn read(&mut self, path: &str) -> Result<String, ComposeError> {
        let text = self.files.read(path).ok_or_else(|| ComposeError::Unreadable(one_line(path)))?;
        // Opening even an empty file has a cost.
        self.interpolator.budget.charge(text.len().max(4_096))?;
        Ok(text)
    }

    fn parse(&mut self, path: &str) -> Result<Vec<Document>, ComposeError> {
        let malformed = |reason| ComposeError::Syntax { file: path.to_owned(), reason };
        let documents = Document::parse_all(&self.read(path)?).map_err(|error| malformed(error.0))?;
        for document in &documents {
            if matches!(document.tree, Yaml::Text(_) | Yaml::List(_)) {
                return Err(malformed("the top level must be a mapping".to_owned()));
            }
            if document.tree.get("apiVersion").is_some() && document.tree.get("kind").is_some() {
                return Err(ComposeError::Kubernetes(path.to_owned()));
            }
            self.interpolator.budget.charge_tree(&document.tree)?;
        }
        Ok(documents)
    }

    /// Returns `outer`, completed by `env_files` or else by the `.env` in `base`.
    fn variables(&mut self, env_files: &[String], base: &str, outer: &Variables) -> Result<Variables, ComposeError> {
        let default = [paths::join(base, ".env")];
        let env_files = if env_files.is_empty() && self.is_file(&default[0]) { &default[..] } else { env_files };
        let mut variables = Variables::new();
        for path in env_files {
            let text = self.read(path)?;
            self.interpolator.env_file(path, &text, &[outer], &mut variables)?;
        }
        variables.extend(outer.clone());
        Ok(variables)
    }

    /// Returns the files to merge: at least one.
    fn compose_files(&mut self, variables: &Variables) -> Vec<String> {
        let separator = variables.get("COMPOSE_PATH_SEPARATOR").map_or(":", String::as_str);
        let given = list_option(&self.options.files, variables, "COMPOSE_FILE", separator);
        let mut files: Vec<String> = given.iter().map(|file| self.resolve(".", file)).collect();
        if files.is_empty() {
            files.push(FILE_NAMES.into_iter().find(|name| self.is_file(name)).unwrap_or(FILE_NAMES[0]).to_owned());
        }
        let is_default = matches!(&files[..], [file] if FILE_NAMES.contains(&file.as_str()));
        if is_default && (given.is_empty() || self.options.find_override) {
            files.extend(OVERRIDE_NAMES.into_iter().find(|name| self.is_file(name)).map(str::to_owned));
        }
        if files.len() > 1 {
            self.notes.add(Severity::Info, "", format!("merged {}", files.join(", ")));
        }
        files
    }

    /// Reads `x-icefield.secrets` of all services. Returns the values that the project has for them.
    fn declare_secrets(
        &mut self,
        files: &[String],
        variables: &Variables,
    ) -> Result<BTreeMap<SecretName, SecretSource>, ComposeError> {
        for file in files {
            for mut document in self.parse(file)? {
                for (_, mut service) in document.tree.take("services").entries() {
                    let names = service.take("x-icefield.secrets").items();
                    self.interpolator
                        .secrets
                        .declared
                        .extend(names.iter().filter_map(|name| name.as_text().parse().ok()));
                }
            }
        }
        let scope = &self.interpolator.secrets;
        let value =
            |name: &SecretName| Some((name.clone(), SecretSource::Value(scope.plain(variables.get(name.as_str())?)?)));
        Ok(scope.declared.iter().filter(|_| self.options.repository.is_none()).filter_map(value).collect())
    }

    fn project_name(&mut self, files: &[String], base: &str, variables: &Variables) -> Result<String, ComposeError> {
        let given = self.options.name.as_ref().or_else(|| variables.get("COMPOSE_PROJECT_NAME"));
        if let Some(name) = given.filter(|name| !name.is_empty()) {
            return Ok(name.clone());
        }
        let mut name = paths::absolute(&self.options.directory, base).rsplit('/').next().unwrap_or_default().to_owned();
        for file in files {
            for mut document in self.parse(file)? {
                let mut declared = document.tree.take("name");
                self.interpolator.tree(&mut declared, vec!["name"], variables)?;
                if !declared.as_text().is_empty() {
                    declared.as_text().clone_into(&mut name);
                }
            }
        }
        name.retain(|character| character.is_ascii_alphanumeric() || "_-".contains(character));
        Ok(name.trim_start_matches(['_', '-']).to_ascii_lowercase())
    }

    /// Reads a file into the long syntax, without following its references.
    fn documents(&mut self, path: &str, scope: FileScope<'_>) -> Result<Vec<Document>, ComposeError> {
        let options = self.options;
        let resolve = |path: &str| paths::resolve(&options.directory, scope.base, path);
        let mut documents = self.parse(path)?;
        for document in &mut documents {
            self.interpolator.tree(&mut document.tree, Vec::new(), scope.variables)?;
            if document.tree.at("services").as_map().len() > MAX_SERVICES {
                return Err(ComposeError::TooLarge);
            }
            for (section, definitions) in document.tree.entries_mut() {
                for (_, definition) in definitions.entries_mut() {
                    match section.as_str() {
                        "services" => expand_service(definition, &resolve, &mut self.interpolator.budget)?,
                        "secrets" | "configs" => {
                            resolve_field(definition, "file", &resolve);
                            let (name, secrets) = (definition.at("environment").as_text(), &self.interpolator.secrets);
                            let value = scope.variables.get(name).filter(|_| !secrets.is_secret(name));
                            if let Some(value) = value.and_then(|value| secrets.plain(value)) {
                                self.interpolator.budget.charge(value.len())?;
                                definition.insert("content", value.as_str().into());
                            }
                        }
                        "volumes" if definition.at("driver_opts.o").as_text().contains("bind") => {
                            if let Some(driver_options) = definition.get_mut("driver_opts") {
                                resolve_field(driver_options, "device", &resolve);
                            }
                        }
                        _ => {}
                    }
                }
            }
        }
        Ok(documents)
    }

    /// Loads and merges the files of the project, or of one `include`.
    fn merged(&mut self, files: &[String], scope: FileScope<'_>) -> Result<Yaml, ComposeError> {
        let mut project = Yaml::Map(Vec::new());
        for file in files {
            for mut document in self.documents(file, scope)? {
                for include in document.tree.take("include").items() {
                    merge(&mut project, self.include(include, scope)?, &[]);
                }
                let mut services = Vec::new();
                for (name, service) in document.tree.at("services").as_map() {
                    services.push((name.clone(), self.extended(name, service, &document, scope)?));
                }
                document.tree.insert("services", Yaml::Map(services));
                document.discard_from(&mut project, &[]);
                merge(&mut project, document.tree, &[]);
            }
        }
        for (_, service) in project.get_mut("services").into_iter().flat_map(Yaml::entries_mut) {
            if let Some(build @ Yaml::Map(_)) = service.get_mut("build")
                && build.get("context").is_none()
            {
                build.insert("context", scope.base.into());
            }
        }
        Ok(project)
    }

    /// Loads an included project, which has its own directory and variables.
    fn include(&mut self, mut include: Yaml, scope: FileScope<'_>) -> Result<Yaml, ComposeError> {
        if scope.depth == MAX_DEPTH {
            return Err(ComposeError::Cycle("include"));
        }
        wrap(&mut include, "path");
        let mut paths_at = |key| -> Vec<String> {
            include.take(key).items().iter().map(|path| self.resolve(scope.base, path.as_text())).collect()
        };
        let files = paths_at("path");
        let env_files = paths_at("env_file");
        let directory = paths_at("project_directory").pop();
        if files.is_empty() || !include.as_map().is_empty() {
            let value = "it takes path, and optionally env_file and project_directory".to_owned();
            return Err(ComposeError::Invalid { key: "include", value });
        }
        let base = directory.unwrap_or_else(|| paths::parent(&files[0]));
        let variables = self.variables(&env_files, &base, scope.variables)?;
        let mut project =
            self.merged(&files, FileScope { base: &base, variables: &variables, depth: scope.depth + 1 })?;
        project.take("name");
        for (_, service) in project.get_mut("services").into_iter().flat_map(Yaml::entries_mut) {
            self.inherit_values(service.get_mut("environment"), &variables)?;
        }
        Ok(project)
    }

    /// Returns a service of `document`, merged over the one that it extends.
    fn extended(
        &mut self,
        name: &str,
        service: &Yaml,
        document: &Document,
        scope: FileScope<'_>,
    ) -> Result<Yaml, ComposeError> {
        self.interpolator.budget.charge_tree(service)?;
        let mut service = service.clone();
        let extends = service.take("extends");
        if extends == Yaml::Null {
            return Ok(service);
        }
        if scope.depth == MAX_DEPTH {
            return Err(ComposeError::Cycle("extends"));
        }
        let file = extends.get("file").map(|file| self.resolve(scope.base, file.as_text()));
        let base = file.as_deref().map(paths::parent);
        let scope = FileScope { base: base.as_deref().unwrap_or(scope.base), depth: scope.depth + 1, ..scope };
        let other = file.map(|file| self.documents(&file, scope)).transpose()?;
        let parent_name = extends.at("service").as_text();
        for origin in other.as_deref().unwrap_or(std::slice::from_ref(document)) {
            if let Some(parent) = origin.tree.at("services").get(parent_name) {
                let mut parent = self.extended(parent_name, parent, origin, scope)?;
                document.discard_from(&mut parent, &["services".to_owned(), name.to_owned()]);
                merge(&mut parent, service, &["services", name]);
                return Ok(parent);
            }
        }
        Err(ComposeError::UnknownService { from: one_line(name), service: one_line(parent_name) })
    }

    /// Gives each entry without a value that of the variable with its name, if there is one.
    fn inherit_values(&mut self, map: Option<&mut Yaml>, variables: &Variables) -> Result<(), ComposeError> {
        for (name, value) in map.into_iter().flat_map(Yaml::entries_mut) {
            if *value != Yaml::Null {
                continue;
            }
            let inherited = self.interpolator.lookup(name, &[variables])?;
            if inherited.is_some() || self.interpolator.secrets.is_secret(name) {
                *value = Yaml::Text(self.interpolator.secrets.overlay(name, inherited.unwrap_or_default()));
            }
        }
        Ok(())
    }

    /// Folds `env_file` and `x-icefield.secrets` into `environment`. `env_file` stays true if the cluster's secrets stand for one.
    fn resolve_environment(&mut self, service: &mut Yaml, variables: &Variables) -> Result<(), ComposeError> {
        self.inherit_values(service.get_mut("build").and_then(|build| build.get_mut("args")), variables)?;
        if let Some(build) = service.get_mut("build") {
            self.interpolator.secrets.settle(build, &mut Vec::new(), variables);
        }
        self.inherit_values(service.get_mut("environment"), variables)?;
        let environment = service.take("environment");
        let assigned = environment.as_map().iter().filter(|(_, value)| *value != Yaml::Null);
        let own: Variables = assigned.map(|(name, value)| (name.clone(), value.as_text().to_owned())).collect();
        let mut found = Variables::new();
        for item in service.take("env_file").items() {
            let path = item.at("path").as_text();
            let scope = &self.interpolator.secrets;
            if scope.has_cluster && (path == ".env" || !self.is_file(path)) {
                service.insert("env_file", "true".into());
            }
            if !self.is_file(path) {
                let is_replaced = scope.is_provisional || scope.variables().next().is_some();
                if boolean(item.at("required").as_text()) != Some(false) && !is_replaced {
                    return Err(ComposeError::MissingEnvFile(one_line(path)));
                }
                continue;
            }
            let earlier = std::mem::take(&mut found);
            let text = self.read(path)?;
            match item.at("format").as_text() {
                "" => self.interpolator.env_file(path, &text, &[variables, &own, &earlier], &mut found)?,
                "raw" => {
                    let lines = text.lines().map(str::trim_start).filter(|line| !line.starts_with('#'));
                    let pairs = lines.filter_map(|line| line.split_once('='));
                    found.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
                }
                other => return Err(ComposeError::Invalid { key: "env_file format", value: one_line(other) }),
            }
            let scope = &self.interpolator.secrets;
            let overlay = |(name, value): (String, String)| {
                let is_overlaid = path == ".env" || scope.declared.contains(name.as_str());
                (name.clone(), if is_overlaid { scope.overlay(&name, value) } else { value })
            };
            found = earlier.into_iter().chain(found.into_iter().map(overlay)).collect();
            self.notes.add(Severity::Info, path, COPIED);
            if paths::is_host_path(path) || path.starts_with("../") {
                self.notes.add(Severity::Info, "", format!("{path} was read from outside the project"));
            }
        }
        for name in service.take("x-icefield.secrets").items() {
            let name = name.as_text();
            SecretName::new(name)
                .map_err(|_| ComposeError::Invalid { key: "x-icefield.secrets", value: one_line(name) })?;
            found.insert(name.to_owned(), secrets::reference(name, None));
        }
        let mut merged = Yaml::Map(found.into_iter().map(|(name, value)| (name, Yaml::Text(value))).collect());
        merge(&mut merged, environment, &["services", "", "environment"]);
        service.insert("environment", merged);
        self.interpolator.check()
    }
}
