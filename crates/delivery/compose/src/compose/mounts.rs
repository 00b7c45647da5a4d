//! Volumes, bind mounts, secrets and configs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::service::{ServiceReader, project_path};
use super::{ComposeError, ProjectEntry};
use crate::starlark::{SourceList, enclose, quote, unique_name, valid_name};
use crate::yaml::Yaml;

/// The mounts of one service, as Starlark source.
#[derive(Default)]
struct MountTable {
    targets: BTreeSet<String>,
    /// The name of each volume, by its source in the Compose file.
    volumes: BTreeMap<String, String>,
    /// The targets of bind mounts that were dropped because the image already contains their files.
    in_image: Vec<String>,
    mounts: SourceList,
    files: Vec<String>,
    tmpfs: Vec<String>,
    needs_root: bool,
}

impl MountTable {
    fn add_volume(&mut self, source: &str, target: &str) {
        let wanted = source.rsplit('/').next().unwrap_or(source);
        let name = match self.volumes.get(source) {
            Some(name) => name.clone(),
            None => unique_name(wanted, |name| self.volumes.values().any(|taken| taken == name)),
        };
        self.mounts.entry(target, quote(&name));
        self.volumes.insert(source.to_owned(), name);
    }

    fn add_file(&mut self, target: &str, content: &str, mode: Option<&str>) {
        let mut file = SourceList(vec![quote(target)]);
        file.set("content", content);
        mode.into_iter().for_each(|mode| file.set("mode", quote(mode)));
        self.files.push(enclose("file(", &file.0, ")"));
    }
}

impl ServiceReader<'_> {
    pub(crate) fn mounts(&mut self) -> Result<(), ComposeError> {
        let mut table = MountTable::default();
        // Anonymous volumes come last, because they depend on the directories that they lie in.
        let mut volumes = self.list("volumes");
        volumes.sort_by_key(|item| matches!(item, Yaml::Text(text) if !text.contains(':')));
        for item in volumes {
            self.volume(item, &mut table)?;
        }
        for section in ["secrets", "configs"] {
            for item in self.list(section) {
                self.secret_or_config(section, item, &mut table)?;
            }
        }
        for text in self.texts("tmpfs") {
            let (path, options) = text.split_once(':').unwrap_or((&text, ""));
            if !options.is_empty() {
                self.note(format!("the options of tmpfs {path} are not converted"));
            }
            let target = self.claim(path, &mut table);
            table.tmpfs.extend(target.as_deref().map(quote));
        }
        let mut devices = Vec::new();
        for text in self.texts("devices") {
            let path = text.split(':').next().unwrap_or_default();
            if text != path && text != format!("{path}:{path}") {
                self.note(format!("device {text} keeps its host path and permissions"));
            }
            devices.extend(self.claim(path, &mut table).as_deref().map(quote));
        }
        if table.needs_root || !devices.is_empty() {
            self.draft.arguments.set("user", quote("root"));
            self.note("mounting host paths or devices requires an agent started with --allow-user root");
        }
        if self.draft.replicas > 1 && !table.volumes.is_empty() {
            self.note("each replica gets its own volumes; use nfs(shared = True) to share one");
        }
        let volumes: Vec<_> = table.volumes.values().map(|name| format!("{}: volume()", quote(name))).collect();
        self.draft.arguments.group("volumes", "{", &volumes, "}");
        self.draft.arguments.group("files", "[", &table.files, "]");
        self.draft.container.group("mounts", "{", &table.mounts.0, "}");
        self.draft.container.group("tmpfs", "[", &table.tmpfs, "]");
        self.draft.container.group("devices", "[", &devices, "]");
        Ok(())
    }

    /// Reserves a mount point in the container, and returns it normalized.
    fn claim(&mut self, path: &str, table: &mut MountTable) -> Option<String> {
        let target = normalize_absolute(path).filter(|target| table.targets.insert(target.clone()));
        if target.is_none() {
            self.note(format!(
                "mount at {path:?} is skipped: the path is not absolute and normalized, or is already in use"
            ));
        }
        target
    }

    fn volume(&mut self, mut item: Yaml, table: &mut MountTable) -> Result<(), ComposeError> {
        let [kind, source, target, options] = if matches!(item, Yaml::Map(_)) {
            let fields = ["type", "source", "target", "read_only"].map(|key| self.text(item.take(key), "volumes"));
            self.report_unread(&item, "volumes.");
            fields.map(Option::unwrap_or_default)
        } else {
            let text = self.text(item, "volumes").unwrap_or_default();
            let (source, rest) = text.split_once(':').unwrap_or(("", &text));
            let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
            ["", source, target, options].map(str::to_owned)
        };
        let read_only = options.split(',').any(|option| ["ro", "true"].contains(&option));
        for option in options.split(',').filter(|option| !["", "ro", "rw", "true", "false"].contains(option)).take(8) {
            self.note(format!("option {option} of the mount at {target} is not converted"));
        }
        let Some(target) = self.claim(&target, table) else { return Ok(()) };
        if kind == "tmpfs" {
            table.tmpfs.push(quote(&target));
        } else if source.is_empty() && table.in_image.iter().any(|outer| Path::new(&target).starts_with(outer)) {
            self.note(format!("volume at {target} is skipped: it would hide the image's files"));
        } else if source.is_empty() {
            table.add_volume(&target, &target);
        } else if source.ends_with("docker.sock") {
            self.note(format!("{source} is skipped: nodes run no Docker daemon"));
        } else if ["/etc/localtime", "/etc/timezone"].contains(&source.as_str()) {
            self.note(format!("{source} is skipped: it would require root; set TZ in env"));
        } else if let Some(path) = normalize_absolute(&source) {
            let writable = if read_only { "" } else { ", writable = True" };
            table.mounts.entry(&target, format!("node_path({}{writable})", quote(&path)));
            table.needs_root = true;
        } else if kind == "bind" || source.starts_with(['.', '~', '/']) {
            self.bind(&source, &target, read_only, table)?;
        } else {
            if read_only {
                self.note(format!("the volume {source} is writable"));
            }
            table.add_volume(&source, &target);
            self.draft.storage.insert(source);
        }
        Ok(())
    }

    fn bind(
        &mut self,
        source: &str,
        target: &str,
        read_only: bool,
        table: &mut MountTable,
    ) -> Result<(), ComposeError> {
        let Some(path) = project_path(source) else {
            self.note(format!("{source} is outside the project's directory, so {target} is an empty volume"));
            table.add_volume(source, target);
            return Ok(());
        };
        let is_data = !read_only && (target.starts_with("/var/lib/") || target.ends_with("data"));
        match self.files.kind(&path) {
            ProjectEntry::Directory if !is_data && self.draft.copied_directory.as_ref() == Some(&path) => {
                self.note(format!(
                    "{source} is not mounted: it is part of the image, which `icefield dev` rebuilds after each change"
                ));
                table.in_image.push(target.to_owned());
            }
            ProjectEntry::Directory if !is_data => {
                table.mounts.entry(target, format!("directory({})", quote(&path)));
                if path == "." || self.files.read(&format!("{path}/.env")).is_some() {
                    self.note(format!(
                        "all files in {source} are uploaded to the cluster; exclude secrets with directory(exclude = […])"
                    ));
                }
                if !read_only {
                    self.note(format!("{target} is a read-only copy of {source}; run `icefield apply` to update it"));
                }
            }
            ProjectEntry::Directory | ProjectEntry::Empty => {
                self.note(format!("{source} becomes a volume, which starts empty"));
                table.add_volume(&path, target);
                self.draft.storage.insert(source.to_owned());
            }
            kind => self.project_file(source, target, (kind == ProjectEntry::Program).then_some("0755"), table)?,
        }
        Ok(())
    }

    fn project_file(
        &mut self,
        source: &str,
        target: &str,
        mode: Option<&str>,
        table: &mut MountTable,
    ) -> Result<(), ComposeError> {
        match project_path(source).and_then(|path| Some((self.files.read(&path)?, path))) {
            Some((text, path)) => {
                self.variables.charge_budget(text.len())?;
                self.draft.texts.push(text);
                table.add_file(target, &format!("text_file({})", quote(&path)), mode);
            }
            None => self.note(format!("{source} is skipped: not a small text file in the project directory")),
        }
        Ok(())
    }

    /// Reads an item of `secrets` or `configs`, which refers to the top-level section of the same name.
    fn secret_or_config(&mut self, section: &str, mut item: Yaml, table: &mut MountTable) -> Result<(), ComposeError> {
        let source = if matches!(item, Yaml::Map(_)) { item.take("source") } else { std::mem::take(&mut item) };
        let source = self.text(source, section).unwrap_or_default();
        let target = self.text(item.take("target"), section).unwrap_or_else(|| source.clone());
        let mode = self.text(item.take("mode"), section).and_then(|mode| match mode.strip_prefix('0') {
            Some(octal) => u16::from_str_radix(octal.trim_start_matches('o'), 8).ok(),
            None => mode.parse().ok(),
        });
        let mode = mode.map(|bits| format!("{:04o}", bits & 0o777));
        self.report_unread(&item, &format!("{section}."));
        let directory = if section == "secrets" { "/run/secrets/" } else { "/" };
        let target = if target.starts_with('/') { target } else { format!("{directory}{target}") };
        let Some(target) = self.claim(&target, table) else { return Ok(()) };
        let definition = self.root.get(section).and_then(|all| all.get(&source));
        let field = |key: &str| match definition?.get(key)? {
            Yaml::Text(text) => Some(text),
            _ => None,
        };
        let file = field("file").map(|file| self.variables.inline_values(file));
        self.variables.charge_budget(file.as_ref().map_or(0, String::len))?;
        if section == "secrets" {
            let name = valid_name(&source);
            // Compose lets every user of the container read a secret.
            table.add_file(&target, &format!("secret({})", quote(&name)), mode.as_deref().or(Some("0444")));
            let file = file.and_then(|file| Some(format!(" --file {}", shlex::try_quote(&file).ok()?)));
            self.note(format!("store its secret: icefield secret set {name}{}", file.unwrap_or_default()));
        } else if let Some(file) = file {
            self.project_file(&file, &target, mode.as_deref(), table)?;
        } else if let Some(content) = field("content") {
            let text = self.variables.current(content);
            self.variables.charge_budget(text.len() + content.len())?;
            self.draft.texts.push(text);
            table.add_file(&target, &self.variables.expression(content, "$"), mode.as_deref());
        } else {
            self.note(format!("config {source} is skipped: it has neither file nor content"));
        }
        Ok(())
    }
}

/// Returns an absolute path in the form that `container()` accepts.
fn normalize_absolute(path: &str) -> Option<String> {
    let is_plain = path.len() <= 1_000 && !path.contains(|c: char| c.is_control() || ":,\"".contains(c));
    if !is_plain {
        return None;
    }
    let below = project_path(path.strip_prefix('/')?.trim_start_matches('/'))?;
    Some(if below == "." { "/".to_owned() } else { format!("/{below}") })
}
