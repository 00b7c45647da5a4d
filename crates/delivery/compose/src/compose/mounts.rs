//! Volumes, bind mounts, devices, secrets and configs.

use std::collections::BTreeSet;

use icefield_spec::SecretName;

use super::service::{Role, ServiceReader, quoted};
use super::units::boolean;
use super::{ProjectEntry, SecretSource, paths};
use crate::notes::Severity::{Blocking, Changed, Info};
use crate::starlark::{SourceList, enclose, quote};
use crate::yaml::Yaml;

/// The `driver_opts` of a volume that have a counterpart.
pub(super) enum VolumeBacking {
    /// A path that is bound.
    Bind(String),
    /// The source of an `nfs()` call.
    Nfs(String),
    Tmpfs,
}

impl VolumeBacking {
    pub(super) fn of(definition: &Yaml) -> Option<Self> {
        let [kind, options, device] = ["type", "o", "device"].map(|key| definition.at("driver_opts").at(key).as_text());
        match kind {
            _ if options.contains("bind") => Some(Self::Bind(device.to_owned())),
            "tmpfs" => Some(Self::Tmpfs),
            "nfs" | "nfs4" => {
                let (host, path) = device.split_once(':').unwrap_or(("", device));
                let server = options.split(',').find_map(|option| option.strip_prefix("addr=")).unwrap_or(host);
                let others: Vec<_> = options.split(',').filter(|option| !option.starts_with("addr=")).collect();
                let options = quote(&others.join(","));
                Some(Self::Nfs(format!("nfs({}, {}, options = {options}, shared = True)", quote(server), quote(path))))
            }
            _ => None,
        }
    }
}

impl ServiceReader<'_, '_> {
    pub(super) fn mounts(&mut self) {
        let mut mounts = SourceList::default();
        let mut tmpfs = BTreeSet::new();
        let mut backups = self.extension.take("backup");
        if boolean(backups.as_text()) == Some(false) && self.draft.role == Role::Service {
            self.draft.arguments.set("backup", "False");
        }
        self.standby();
        for mut item in self.keys.take("volumes").items() {
            let target = paths::join("/", item.take("target").as_text());
            if item.at("type").as_text() == "tmpfs" {
                tmpfs.insert(target);
            } else {
                let backup = Self::backup_argument(backups.get(&target).unwrap_or(&backups).as_text());
                backups.remove(&target);
                if let Some(source) = self.mount_source(&target, &item, &backup) {
                    mounts.entry(&target, source);
                }
            }
            for key in ["type", "source", "read_only", "volume.nocopy", "volume.subpath", "image"] {
                item.take(key);
            }
            // These only concern the machine that Docker runs on.
            for key in ["consistency", "bind.selinux", "bind.create_host_path"] {
                item.take(key);
            }
            self.report_unread("volumes", &item);
        }
        self.extension.take("overwrite");
        if matches!(backups, Yaml::List(_)) || !backups.as_map().is_empty() {
            let message = "x-icefield.backup is false, a cron pattern, or a map from the targets of `volumes` to these";
            self.note(Blocking, message);
        }
        for section in ["secrets", "configs"] {
            for item in self.keys.take(section).items() {
                self.secret_or_config(section, item, &mut mounts);
            }
        }
        for text in self.texts("tmpfs") {
            let (path, options) = text.split_once(':').unwrap_or((&text, ""));
            if !options.is_empty() {
                self.note(Changed, "the options of tmpfs are dropped: it counts as the replica's memory");
            }
            tmpfs.insert(paths::clean(path));
        }
        self.draft.container.group("mounts", "{", &mounts.0, "}");
        self.draft.container.group("tmpfs", "[", &quoted(&tmpfs), "]");
        self.devices();
    }

    /// Translates `x-icefield.standby`, which is a boolean, or a map with `max_loss`.
    fn standby(&mut self) {
        let mut given = self.extension.take("standby");
        let max_loss = given.take("max_loss");
        let policy = match (boolean(given.as_text()), max_loss.as_text()) {
            (Some(false), _) => return,
            (Some(true), _) => "True".to_owned(),
            _ if !given.as_text().is_empty() || !given.as_map().is_empty() || matches!(given, Yaml::List(_)) => {
                return self.note(Blocking, "x-icefield.standby is true, or a map like {max_loss: 1m}");
            }
            (None, "") => return,
            (None, max_loss) => format!("standby(max_loss = {})", quote(max_loss)),
        };
        if self.draft.role == Role::Service {
            self.draft.arguments.set("standby", &policy);
        }
    }

    /// Returns the argument `backup` for a value of `x-icefield.backup`; none for the default.
    fn backup_argument(value: &str) -> Vec<String> {
        let policy = match boolean(value) {
            None if value.is_empty() => return Vec::new(),
            None => format!("backup(schedule = {})", quote(value)),
            Some(is_on) => (if is_on { "True" } else { "False" }).to_owned(),
        };
        vec![format!("backup = {policy}")]
    }

    fn devices(&mut self) {
        let mut devices = Vec::new();
        for mut item in self.keys.take("devices").items() {
            let [source, target] = ["source", "target"].map(|key| paths::clean(item.take(key).as_text()));
            self.report_unread("devices", &item);
            if source.starts_with('/') && (target == source || target == ".") {
                devices.push(quote(&source));
                self.draft.needs_root = true;
            } else {
                self.note(Blocking, format!("the device {source} must have the same path in the container"));
            }
        }
        self.draft.container.group("devices", "[", &devices, "]");
    }

    /// Returns the value in `mounts` for an item of `volumes`; `None` after a note.
    fn mount_source(&mut self, target: &str, item: &Yaml, backup: &[String]) -> Option<String> {
        let source = item.at("source").as_text();
        let read_only = boolean(item.at("read_only").as_text()) == Some(true);
        let subpath = paths::clean(item.at("volume.subpath").as_text());
        let name = match item.at("type").as_text() {
            "bind" => return self.bind(source, read_only, backup),
            "volume" if source.is_empty() => {
                let name = self.project.volume_name(&format!("{}{target}", self.compose_name));
                self.draft.volumes.insert(name.clone(), enclose("volume(", backup, ")"));
                name
            }
            "volume" => {
                let Some(definition) = self.project.definitions.at("volumes").get(source) else {
                    self.note(Blocking, format!("the volume {source} is not defined"));
                    return None;
                };
                match VolumeBacking::of(definition) {
                    Some(VolumeBacking::Bind(path)) => {
                        return self.bind(&paths::join(&path, &subpath), read_only, backup);
                    }
                    Some(VolumeBacking::Nfs(call)) => {
                        let name = self.project.volume_name(source);
                        self.draft.volumes.insert(name.clone(), call);
                        name
                    }
                    Some(VolumeBacking::Tmpfs) => {
                        self.note(Changed, format!("the volume {source} is on disk, and keeps its files"));
                        self.shared_volume(source, backup)
                    }
                    None => self.shared_volume(source, backup),
                }
            }
            other => {
                self.note(Blocking, format!("mounts of type {other:?} are not supported"));
                return None;
            }
        };
        let mut mount = SourceList(vec![quote(&name)]);
        if read_only {
            mount.set("read_only", "True");
        }
        if subpath != "." {
            mount.set("subpath", quote(&subpath));
        }
        if boolean(item.at("volume.nocopy").as_text()) == Some(true) {
            mount.set("seed", "False");
        }
        Some(if mount.0.len() == 1 { quote(&name) } else { enclose("mount(", &mount.0, ")") })
    }

    /// Declares a volume, and returns its name. It is shared even with one user, so that adding a second one keeps the data.
    fn shared_volume(&mut self, source: &str, backup: &[String]) -> String {
        let name = self.project.volume_name(source);
        let arguments = [&[format!("shared = {}", quote(&name))], backup].concat();
        self.draft.volumes.insert(name.clone(), enclose("volume(", &arguments, ")"));
        self.draft.storage.insert(name.clone(), true);
        name
    }

    fn bind(&mut self, source: &str, read_only: bool, backup: &[String]) -> Option<String> {
        if !paths::is_host_path(source) {
            let path = self.project.output_path(source);
            *self.draft.storage.entry(format!("./{path}")).or_default() |= !read_only;
            if source == "." || self.project.files.kind(&paths::join(source, ".env")) == ProjectEntry::File {
                self.note(Info, format!("`apply` uploads all files in {source}, including any .env"));
            }
            if read_only {
                return Some(format!("bind({}, read_only = True)", quote(&path)));
            }
            self.note(Info, "bind mounts are live in `icefield dev`; a cluster writes to its own persistent copy");
            let overwrite = (boolean(self.extension.at("overwrite").as_text()) == Some(true))
                .then(|| "overwrite = True".to_owned());
            return Some(enclose("bind(", &[&[quote(&path)], backup, overwrite.as_slice()].concat(), ")"));
        }
        if source.ends_with("docker.sock") || source.starts_with("/var/lib/docker") {
            self.note(Blocking, format!("{source} is not mounted: nodes run no Docker daemon"));
            return None;
        }
        if ["/etc/localtime", "/etc/timezone"].contains(&source) {
            self.note(Changed, "the node's time zone is not mounted, which would require root; set TZ");
            return None;
        }
        if source.starts_with('~') {
            if read_only {
                self.note(Blocking, format!("{source} does not exist on nodes; move it into the project"));
                return None;
            }
            self.note(Changed, format!("{source} becomes a volume, which starts empty; see `icefield volume import`"));
            return Some(format!("mount({}, seed = False)", quote(&self.shared_volume(source, backup))));
        }
        self.draft.needs_root = true;
        self.note(Changed, "host paths must exist on the node, and do not pin the service to it; see require");
        let writable = if read_only { "" } else { ", writable = True" };
        Some(format!("node_path({}{writable})", quote(source)))
    }

    /// Reads an item of `secrets` or `configs`, which refers to the top-level section of the same name.
    fn secret_or_config(&mut self, section: &str, mut item: Yaml, mounts: &mut SourceList) {
        let [source, target, mode, uid, gid] =
            ["source", "target", "mode", "uid", "gid"].map(|key| item.take(key).as_text().to_owned());
        self.report_unread(section, &item);
        let Some(definition) = self.project.definitions.at(section).get(&source) else {
            return self.note(Blocking, format!("{section}.{source} is not defined"));
        };
        let file = definition.get("file").map(Yaml::as_text);
        let has_file = file
            .is_some_and(|file| matches!(self.project.files.kind(file), ProjectEntry::File | ProjectEntry::Program));
        // All who can read the repository know such a value, so it is mounted like a config. That way a rollback restores it, too.
        let mut is_committed =
            section == "secrets" && self.project.is_pushed && (has_file || definition.get("content").is_some());
        if is_committed && self.project.secret_scope.is_secret(&source) {
            self.project.notes.add(Changed, &source, "the cluster's secret is used instead of the one in the commit");
            is_committed = false;
        }
        let content = match (section, file, definition.get("content")) {
            ("secrets", ..) if !is_committed => {
                let Some(secret) = self.secret(&source) else { return };
                secret
            }
            (_, Some(file), _) => {
                if let Some(bound) = self.bind(file, true, &[]) {
                    mounts.entry(&target, bound);
                }
                return;
            }
            (_, None, Some(content)) => quote(content.as_text()),
            (_, None, None) => return self.note(Blocking, format!("the config {source} has no file and no value")),
        };
        // Compose ignores the mode and the owner of a secret from a file, which it bind-mounts.
        let mut bits = if file.is_some() { 0o444 } else { file_mode(&mode).unwrap_or(0o444) };
        if file.is_none() && !(uid.is_empty() && gid.is_empty()) {
            self.note(Changed, format!("the owner of {target} is dropped: all users of the container can read it"));
            bits |= 0o444;
        }
        let call = format!("file({}, content = {content}, mode = \"{:04o}\")", quote(&target), bits & 0o777);
        self.draft.files.insert(target, call);
    }

    /// Records where the value of the secret `source` comes from, and returns the reference to it; `None` after a note.
    pub(super) fn secret(&mut self, source: &str) -> Option<String> {
        let Some(definition) = self.project.definitions.at("secrets").get(source) else {
            self.note(Blocking, format!("secrets.{source} is not defined"));
            return None;
        };
        let content = definition.get("content");
        let is_external = boolean(definition.at("external").as_text()) == Some(true);
        let other_name = definition
            .get("environment")
            .filter(|_| content.is_none())
            .or(definition.get("name").filter(|_| is_external));
        let name = SecretName::new(other_name.map_or(source, Yaml::as_text));
        let name = name.map_err(|error| self.note(Blocking, error.to_string())).ok()?;
        let project = &mut *self.project;
        let file = definition.at("file").as_text();
        if let Some(value) = content {
            project.secrets.insert(name.clone(), SecretSource::Value(value.as_text().to_owned()));
        } else if matches!(project.files.kind(file), ProjectEntry::File | ProjectEntry::Program) {
            project.secrets.insert(name.clone(), SecretSource::File(file.to_owned()));
            if paths::is_host_path(file) || file.starts_with("../") {
                project.notes.add(Changed, source, format!("this secret is read from outside the project: {file}"));
            }
        } else if !project.secret_scope.is_secret(name.as_str()) {
            project.notes.add(
                Changed,
                name.as_str(),
                "the project has no value for this secret; use `icefield secret set`",
            );
        }
        Some(format!("secret({})", quote(name.as_str())))
    }
}

/// Parses permission bits. The YAML parser has converted `0o440` to decimal, but not `0440`.
fn file_mode(text: &str) -> Option<u16> {
    match text.strip_prefix('0') {
        Some(octal) => u16::from_str_radix(octal.trim_start_matches('o'), 8).ok(),
        None => text.parse().ok(),
    }
}
