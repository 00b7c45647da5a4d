//! Translates all services of a loaded project, and writes their declarations.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use icefield_spec::{BindUpload, Revision, SecretName};

use super::load::LoadedProject;
use super::mounts::VolumeBacking;
use super::networks::allow_rules;
use super::relations::Relations;
use super::secrets::SecretScope;
use super::service::{Role, ServiceDraft, ServiceReader};
use super::{ComposeConversion, ComposeError, ComposeOptions, ProjectFiles, SecretSource, keys, paths, website};
use crate::notes::Notes;
use crate::notes::Severity::{Blocking, Changed, Info};
use crate::starlark::{quote, valid_name};
use crate::yaml::Yaml;

/// Assigns distinct DNS labels to Compose's names.
pub(super) struct NameTable {
    /// The Compose name that each label stands for.
    owners: BTreeMap<String, String>,
    /// The names whose label was taken.
    collisions: BTreeSet<String>,
}

impl NameTable {
    /// Reserves those of `names` that are valid already.
    fn new<'a>(names: impl Iterator<Item = &'a String>) -> Self {
        Self { owners: names.map(|name| (name.clone(), name.clone())).collect(), collisions: BTreeSet::new() }
    }

    pub(super) fn get(&mut self, original: &str) -> String {
        let mut name = valid_name(original);
        if self.owners.entry(name.clone()).or_insert_with(|| original.to_owned()) != original {
            self.collisions.insert(original.to_owned());
            name = format!("{name}-{:.6}", Revision::of(original).short());
        }
        name
    }

    /// Reports the collisions among names that own data. A name that is added later could otherwise take over the data of another.
    fn report_collisions(&self, notes: &mut Notes) {
        for original in &self.collisions {
            let label = valid_name(original);
            notes.add(
                Blocking,
                original,
                format!("it and {} would both be called {label}; rename the newer one", self.owners[&label]),
            );
        }
    }
}

/// The state that the translations of all services share.
pub(super) struct ProjectContext<'a> {
    pub(super) name: &'a str,
    pub(super) files: &'a dyn ProjectFiles,
    /// The top-level keys, except `services`.
    pub(super) definitions: &'a Yaml,
    directory: &'a Path,
    root: PathBuf,
    volume_names: NameTable,
    pub(super) secret_scope: SecretScope,
    pub(super) secrets: BTreeMap<SecretName, SecretSource>,
    /// True if the project is a pushed commit.
    pub(super) is_pushed: bool,
    pub(super) notes: Notes,
    /// See [`ComposeOptions::has_gateway`].
    pub(super) has_gateway: bool,
    /// See [`ComposeOptions::is_branch`].
    pub(super) is_branch: bool,
    /// See [`ComposeOptions::reserve_memory_limits`].
    pub(super) reserve_memory_limits: bool,
}

impl ProjectContext<'_> {
    /// Returns what identifies a volume or network: its `name`, or its key if it has the default name.
    pub(super) fn identity(&self, section: &str, key: &str) -> String {
        match self.definitions.at(section).get(key).and_then(|definition| definition.get("name")).map(Yaml::as_text) {
            Some(name) if !name.is_empty() && name != format!("{}_{key}", self.name) => name.to_owned(),
            _ => key.to_owned(),
        }
    }

    /// Returns the name of a volume in the cluster, which avoids the prefix that `bind()` reserves.
    pub(super) fn volume_name(&mut self, source: &str) -> String {
        let source = &self.identity("volumes", source);
        if valid_name(source).starts_with(BindUpload::VOLUME_PREFIX) {
            return self.volume_names.get(&format!("volume/{source}"));
        }
        self.volume_names.get(source)
    }

    /// Converts a path of the project to one for the generated file.
    pub(super) fn output_path(&self, path: &str) -> String {
        paths::below(&self.root, &paths::absolute(self.directory, path)).unwrap_or_else(|| paths::clean(path))
    }
}

pub(super) fn translate(
    mut project: LoadedProject,
    options: &ComposeOptions,
    files: &dyn ProjectFiles,
) -> Result<ComposeConversion, ComposeError> {
    let directory = options.directory.as_path();
    let relations = Relations::resolve(&mut project)?;
    charge_copies(&mut project)?;
    report_definitions(&mut project);
    if options.has_gateway {
        website::add_route(&mut project.services, &mut project.notes);
    }
    let mut root = common_root(&project, directory);
    if options.repository.as_ref().is_some_and(|repository| root.starts_with(repository)) {
        directory.clone_into(&mut root);
    }
    let LoadedProject { name, services, definitions, notes, secret_scope, secrets, .. } = project;
    let mut context = ProjectContext {
        name: &name,
        files,
        definitions: &definitions,
        directory,
        root,
        volume_names: NameTable::new(std::iter::empty()),
        secret_scope,
        secrets,
        is_pushed: options.repository.is_some(),
        notes,
        has_gateway: options.has_gateway,
        is_branch: options.is_branch,
        reserve_memory_limits: options.reserve_memory_limits,
    };
    let mut service_names = NameTable::new(services.keys());
    let mut drafts = BTreeMap::new();
    for (compose_name, keys) in services {
        let draft = ServiceDraft {
            name: service_names.get(&compose_name),
            role: relations.role(&compose_name, &mut context.notes),
            aliases: relations.aliases.get(&compose_name).cloned().unwrap_or_default(),
            ..ServiceDraft::default()
        };
        if draft.name != compose_name {
            context.notes.add(Info, &compose_name, "renamed to a-z, 0-9 and '-'; the old name still resolves");
        }
        let draft = ServiceReader::new(&mut context, &compose_name, keys, draft).read();
        drafts.insert(compose_name, draft);
    }
    let ProjectContext { root, secrets, mut notes, volume_names, .. } = context;
    service_names.report_collisions(&mut notes);
    volume_names.report_collisions(&mut notes);
    if root != directory {
        notes.add(Changed, "", format!("files outside the project are used, so paths start at {}", root.display()));
    }
    let mut drafts = attach_sidecars(drafts, &mut notes);
    propagate_root_user(&mut drafts, &mut notes);
    let node = node(&drafts);
    let has_routes = drafts.values().any(|draft| draft.has_routes);
    let workloads = workloads(drafts, &relations, &mut notes);
    Ok(ComposeConversion { name: valid_name(&name), root, notes, secrets, workloads, has_routes, node })
}

/// Charges the budget for what the translation repeats: a definition for each use, and a service for each of its hooks.
fn charge_copies(project: &mut LoadedProject) -> Result<(), ComposeError> {
    for keys in project.services.values() {
        for section in ["volumes", "secrets", "configs"] {
            let definitions = project.definitions.at(section);
            for item in keys.at(section).as_list() {
                project.budget.charge(definitions.as_map().len())?;
                project.budget.charge_tree(definitions.get(item.at("source").as_text()).unwrap_or(item))?;
            }
        }
        for _ in keys.at("pre_start").as_list() {
            project.budget.charge_tree(keys)?;
        }
    }
    Ok(())
}

/// Reports the top-level keys that have no counterpart. Like Compose, it ignores definitions that no active service uses.
fn report_definitions(project: &mut LoadedProject) {
    let mut rest = project.definitions.clone();
    rest.take("version");
    rest.take("name");
    if rest.take("x-icefield") != Yaml::Null {
        project.notes.add(Blocking, "", "x-icefield belongs into a service");
    }
    for (section, table, translated) in [
        ("networks", keys::NETWORK, &["name"][..]),
        ("volumes", keys::STORAGE, &["name"]),
        ("secrets", keys::STORAGE, &["name", "file", "environment", "content", "external"]),
        ("configs", keys::STORAGE, &["name", "file", "environment", "content", "external"]),
    ] {
        let mut used = BTreeSet::from(["default"]);
        for references in project.services.values().map(|keys| keys.at(section)) {
            used.extend(references.as_list().iter().map(|item| item.at("source").as_text()));
            used.extend(references.as_map().iter().map(|(name, _)| name.as_str()));
        }
        for (name, mut definition) in rest.take(section).entries() {
            if !used.contains(name.as_str()) {
                continue;
            }
            if section == "volumes" && VolumeBacking::of(&definition).is_some() {
                definition.take("driver_opts");
            }
            if definition.get("x-icefield").is_some() {
                project.notes.add(Blocking, &format!("{section}.{name}"), "x-icefield belongs into a service");
            }
            for key in translated {
                definition.take(key);
            }
            keys::report(&[table], "", &definition, &format!("{section}.{name}"), &mut project.notes);
        }
    }
    keys::report(&[keys::TOP_LEVEL], "", &rest, "", &mut project.notes);
}

/// Returns the innermost directory that contains the project, its builds and its relative mounts. Starlark paths cannot leave it.
fn common_root(project: &LoadedProject, directory: &Path) -> PathBuf {
    let mut used = Vec::new();
    for keys in project.services.values() {
        let context = keys.at("build.context").as_text();
        used.extend([context.to_owned(), paths::join(&paths::clean(context), keys.at("build.dockerfile").as_text())]);
        for (section, field) in [("volumes", "driver_opts.device"), ("configs", "file")] {
            for source in keys.at(section).as_list().iter().map(|item| item.at("source").as_text()) {
                let path =
                    project.definitions.at(section).get(source).map_or(source, |found| found.at(field).as_text());
                if !paths::is_host_path(path) {
                    used.push(path.to_owned());
                }
            }
        }
    }
    let used: Vec<PathBuf> = used.iter().map(|path| paths::absolute(directory, path).into()).collect();
    directory.ancestors().find(|root| used.iter().all(|path| path.starts_with(root))).unwrap_or(directory).to_owned()
}

/// Moves each sidecar into the service that it joins.
fn attach_sidecars(mut drafts: BTreeMap<String, ServiceDraft>, notes: &mut Notes) -> BTreeMap<String, ServiceDraft> {
    let names: Vec<String> = drafts.keys().cloned().collect();
    for name in names {
        let Role::Sidecar(host) = drafts[&name].role.clone() else { continue };
        let Some((sidecar, host)) = drafts.remove(&name).zip(drafts.get_mut(&host)) else { continue };
        host.sidecars.push(sidecar.task());
        host.volumes.extend(sidecar.volumes);
        host.capabilities.extend(sidecar.capabilities);
        host.needs_root |= sidecar.needs_root;
        for (source, is_written) in sidecar.storage {
            *host.storage.entry(source).or_default() |= is_written;
        }
        for (path, file) in sidecar.files {
            if *host.files.entry(path.clone()).or_insert_with(|| file.clone()) != file {
                notes.add(Blocking, &name, format!("{path} must be the same file as in {}", host.name));
            }
        }
    }
    drafts
}

/// Extends `user = "root"` to the services that share writable storage with one that needs it: a volume has one host user.
fn propagate_root_user(drafts: &mut BTreeMap<String, ServiceDraft>, notes: &mut Notes) {
    let storage = drafts.values().flat_map(|draft| &draft.storage);
    let written: BTreeSet<String> =
        storage.filter(|(_, is_written)| **is_written).map(|(key, _)| key.clone()).collect();
    let mut pending: Vec<String> = drafts.keys().filter(|name| drafts[*name].needs_root).cloned().collect();
    while let Some(name) = pending.pop() {
        notes.add(
            Changed,
            &name,
            "starts only on an agent with --allow-user root: it mounts host paths or devices, or shares a volume with such a service",
        );
        let shared: Vec<&String> = drafts[&name].storage.keys().filter_map(|key| written.get(key)).collect();
        for (other, draft) in drafts.iter_mut() {
            if !draft.needs_root && shared.iter().any(|key| draft.storage.contains_key(*key)) {
                draft.needs_root = true;
                pending.push(other.clone());
            }
        }
    }
}

fn node(drafts: &BTreeMap<String, ServiceDraft>) -> String {
    let total = |amount: fn(&ServiceDraft) -> u64| drafts.values().map(|one| amount(one) * one.replicas).sum::<u64>();
    let cores = total(|draft| draft.millicores) / 1_000 + 1;
    let memory = total(|draft| draft.memory) / 1_024 + 1;
    format!("node(\"main\", cpu = {cores}, memory = \"{memory}GiB\")\n")
}

fn workloads(drafts: BTreeMap<String, ServiceDraft>, relations: &Relations, notes: &mut Notes) -> String {
    let mut text = String::new();
    let rules = allow_rules(&drafts, notes);
    let mut references = BTreeMap::new();
    for (name, draft) in &drafts {
        let literal = quote(&draft.name);
        references.insert(name.clone(), if draft.role == Role::Job { format!("job({literal})") } else { literal });
    }
    for (name, draft) in drafts {
        let after: Vec<_> = relations.after(&name, notes).into_iter().map(|other| references[other].clone()).collect();
        text.push('\n');
        text += &draft.into_call(&after);
    }
    text + &rules
}
