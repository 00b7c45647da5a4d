//! Resolves the dependencies between Compose services, and generates the Starlark file.

use std::collections::{BTreeMap, BTreeSet};

use super::ports::{nodes_needed, references};
use super::service::{ServiceDraft, ServiceReader, unsupported_note};
use super::settings::DEFAULT_MEMORY;
use super::variables::ComposeVariables;
use super::{ComposeConversion, ComposeError, ComposeNote, MAX_FILE_SIZE, ProjectFiles};
use crate::starlark::{comment, enclose, indented, one_line, quote, unique_name, valid_name};
use crate::yaml::Yaml;

const MAX_SERVICES: usize = 200;

/// Converts the text of a Compose file. The cluster is named `cluster`, or else by the file's `name`, or else `project`.
///
/// Fails if the text is not YAML, has no service to run, has a malformed `${…}`, or is too large.
pub fn convert(
    text: &str,
    project: &str,
    cluster: Option<&str>,
    files: &dyn ProjectFiles,
) -> Result<ComposeConversion, ComposeError> {
    if text.len() > MAX_FILE_SIZE {
        return Err(ComposeError::TooLarge);
    }
    let mut root = Yaml::parse(text).map_err(|error| ComposeError::Syntax(error.0))?;
    let mut variables = ComposeVariables::default();
    variables.load(&files.read(".env").unwrap_or_default())?;
    variables.insert_tree_placeholders(&mut root)?;
    let Yaml::Map(mut services) = root.take("services") else { return Err(ComposeError::NoServices) };
    if services.len() > MAX_SERVICES {
        return Err(ComposeError::TooLarge);
    }
    share_builds(&mut services, &mut variables)?;
    let cluster = match (cluster, root.take("name")) {
        (Some(name), _) => name.to_owned(),
        (None, Yaml::Text(name)) => valid_name(&variables.inline_values(&name)),
        _ => valid_name(project),
    };
    let mut notes = Vec::new();
    let mut drafts = Vec::new();
    // A name that is valid already must not go to a renamed service.
    let mut names: BTreeSet<_> = services.iter().map(|(name, _)| name.clone()).collect();
    for (compose_name, keys) in services {
        let name = unique_name(&compose_name, |name| name != compose_name && names.contains(name));
        names.insert(name.clone());
        let missing = format!("service {name} is skipped: it has no image, and no build in this directory");
        let draft = ServiceDraft { compose_name, name, ..ServiceDraft::default() };
        match (ServiceReader { files, variables: &mut variables, root: &root, keys, draft }).read()? {
            Some(draft) => drafts.push(draft),
            None => notes.push(missing),
        }
    }
    if drafts.is_empty() {
        return Err(ComposeError::NoServices);
    }
    report_top_level(root, &mut notes);
    if files.read("compose.override.yaml").or_else(|| files.read("docker-compose.override.yml")).is_some() {
        notes.push("the override file is not read; import the output of `docker compose config` instead".to_owned());
    }
    let jobs = resolve_dependencies(&mut drafts, &mut notes);
    let variables = variables.declarations(&mut notes);
    let machines = machines(&drafts, &mut notes);
    let mut starlark = "# Imported from a Compose file. Paths are relative to its directory.\n".to_owned();
    starlark.extend(notes.iter().map(|note| comment(note)));
    let separator = if variables.is_empty() { "" } else { "\n" };
    starlark += &format!("\ncluster({})\n{separator}{variables}\n{machines}\n", quote(&cluster));
    let mut notes: Vec<_> = notes.iter().map(|note| ComposeNote { service: None, message: one_line(note) }).collect();
    for mut draft in drafts {
        let call = call(&mut draft, &jobs);
        let mut seen = BTreeSet::new();
        starlark.push('\n');
        for note in draft.notes.iter().filter(|note| seen.insert(*note)) {
            starlark += &comment(note);
            notes.push(ComposeNote { service: Some(draft.name.clone()), message: one_line(note) });
        }
        starlark += &call;
    }
    Ok(ComposeConversion { starlark, notes })
}

/// If a service uses an image that another service builds, gives it the same build. Otherwise the image would be pulled from a registry.
fn share_builds(services: &mut [(String, Yaml)], variables: &mut ComposeVariables) -> Result<(), ComposeError> {
    for at in 0..services.len() {
        let keys = &services[at].1;
        let Some(image) = keys.get("image") else { continue };
        if keys.get("build").is_some() {
            continue;
        }
        let mut others = services.iter().filter(|(_, other)| other.get("image") == Some(image));
        if let Some(build) = others.find_map(|(_, other)| other.get("build")).cloned()
            && let Yaml::Map(keys) = &mut services[at].1
        {
            variables.charge_budget(format!("{build:?}").len())?;
            keys.push(("build".to_owned(), build));
        }
    }
    Ok(())
}

fn report_top_level(mut root: Yaml, notes: &mut Vec<String>) {
    root.take("version");
    for (section, read) in [("volumes", &[][..]), ("secrets", &["file"]), ("configs", &["file", "content"])] {
        let Yaml::Map(definitions) = root.take(section) else { continue };
        for (name, definition) in definitions {
            let unread = definition.unread("").into_iter().filter(|key| !read.contains(&key.as_str()));
            notes.extend(unread.map(|key| unsupported_note(&format!("{section}.{}.{key}", one_line(&name)))));
        }
    }
    notes.extend(root.unread("").iter().map(|key| unsupported_note(key)));
}

/// Resolves cross-service settings: ports, startup order and shared volumes. Returns the names of the jobs.
fn resolve_dependencies(drafts: &mut [ServiceDraft], notes: &mut Vec<String>) -> BTreeSet<String> {
    let names: BTreeMap<_, _> = drafts.iter().map(|draft| (draft.compose_name.clone(), draft.name.clone())).collect();
    let awaited = |wanted: &str| -> BTreeSet<String> {
        let all = drafts.iter().flat_map(|draft| &draft.dependencies);
        all.filter(|(_, condition)| condition == wanted).filter_map(|(name, _)| names.get(name).cloned()).collect()
    };
    let jobs = awaited("service_completed_successfully");
    let healthy = awaited("service_healthy");
    let references = references(drafts);
    let mut users = BTreeMap::<String, Vec<String>>::new();
    for draft in drafts {
        if draft.name != draft.compose_name {
            let old = one_line(&draft.compose_name);
            draft.notes.push(format!("renamed from {old}; update that name wherever it is used as a hostname"));
        }
        if !jobs.contains(&draft.name) || !draft.ports.is_empty() {
            draft.declare_ports(references.get(&draft.compose_name));
        }
        if healthy.contains(&draft.name) && draft.service_only.iter().all(|(key, _)| *key != "health") {
            draft.notes.push(
                "other services wait for it to be healthy, but the image's HEALTHCHECK is not used; add health"
                    .to_owned(),
            );
        }
        let mut after = Vec::new();
        for (dependency, _) in &draft.dependencies {
            match names.get(dependency) {
                Some(name) if jobs.contains(name) => after.push(format!("job({})", quote(name))),
                Some(name) => after.push(quote(name)),
                None => draft.notes.push(format!("depends_on {dependency} is skipped: service not found")),
            }
        }
        draft.arguments.group("after", "[", &after, "]");
        draft.storage.iter().for_each(|source| users.entry(one_line(source)).or_default().push(draft.name.clone()));
    }
    for (source, users) in users.iter().filter(|(_, users)| users.len() > 1) {
        let users = users.join(", ");
        notes.push(format!(
            "{source} is no longer shared: {users} each get their own; use nfs(shared = True) to share it"
        ));
    }
    jobs
}

/// Generates the nodes. Each can fit all replicas, so that only ports constrain placement.
fn machines(drafts: &[ServiceDraft], notes: &mut Vec<String>) -> String {
    if drafts.iter().any(|draft| draft.memory.is_none()) {
        notes.push(format!("memory is a hard limit; services without one in the Compose file get {DEFAULT_MEMORY}MiB"));
    }
    let total =
        |amount: fn(&ServiceDraft) -> u64| drafts.iter().map(|one| amount(one) * one.replicas.max(1)).sum::<u64>();
    let cores = total(|draft| draft.millicores).div_ceil(1_000);
    let memory = total(|draft| draft.memory.unwrap_or(DEFAULT_MEMORY)).div_ceil(1_024);
    let size = format!("cpu = {cores}, memory = \"{memory}GiB\"");
    match nodes_needed(drafts) {
        1 => format!("node(\"main\", {size})"),
        count => format!(
            "# Replicas with the same fixed port need different nodes.\npool(\"main\", count = {count}, {size})"
        ),
    }
}

/// Generates the `service()` or `job()` call.
fn call(draft: &mut ServiceDraft, jobs: &BTreeSet<String>) -> String {
    let is_job = jobs.contains(&draft.name);
    let mut arguments = vec![format!("run = {}", enclose("container(", &draft.container.0, ")"))];
    arguments.append(&mut draft.arguments.0);
    for (key, value) in &draft.service_only {
        match *key {
            "restart" if is_job && *value == quote("never") => arguments.push("retries = 0".to_owned()),
            _ if is_job => draft.notes.push(format!("{key} is skipped: it does not apply to jobs")),
            "replicas" | "daemon" => arguments.insert(1, format!("{key} = {value}")),
            _ => arguments.push(format!("{key} = {value}")),
        }
    }
    format!("{}({},\n{})\n", if is_job { "job" } else { "service" }, quote(&draft.name), indented(&arguments))
}
