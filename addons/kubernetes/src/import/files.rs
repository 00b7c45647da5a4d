//! Volumes of ConfigMaps, Secrets and the downward API, as calls of `file()`.

use std::path::Path;

use icefield_compose::notes::Severity::{Blocking, Changed};
use icefield_compose::starlark::{SourceList, block, enclose, quote};
use icefield_compose::yaml::Yaml;

use super::container::containers;
use super::environment::entries;
use super::is_true;
use super::storage::{mount_path, subpath};
use super::workload::WorkloadReader;

/// The mode of a file whose volume declares none.
const DEFAULT_MODE: u32 = 0o644;

/// A file of a pod.
pub(super) struct ImportedFile<'a> {
    /// The Starlark expression of its content.
    content: String,
    mode: Option<u32>,
    /// The names of the containers that mount it.
    containers: Vec<&'a str>,
}

/// A key of a volume's source.
struct FileItem<'a> {
    key: &'a str,
    /// The path within the volume.
    path: &'a str,
    /// The entry of `items`; `Null` if the volume has all keys.
    entry: &'a Yaml,
}

fn parse_mode(value: &Yaml) -> Option<u32> {
    let text = value.as_text();
    let radix = if text.starts_with('0') { 8 } else { 10 };
    u32::from_str_radix(text.trim_start_matches("0o"), radix).ok().map(|mode| mode & 0o777)
}

/// Returns the items that `reference` lists, or else all keys of `object`.
fn items<'a>(reference: &'a Yaml, object: &'a Yaml) -> Vec<FileItem<'a>> {
    let listed = reference.at("items").as_list();
    if !listed.is_empty() {
        return listed
            .iter()
            .map(|entry| FileItem { key: entry.at("key").as_text(), path: entry.at("path").as_text(), entry })
            .collect();
    }
    let binary = object.at("binaryData").as_map().iter().map(|(key, _)| key.as_str());
    entries(object).into_keys().chain(binary).map(|key| FileItem { key, path: key, entry: &Yaml::Null }).collect()
}

impl<'a> WorkloadReader<'_, 'a> {
    /// Adds the files of a mount to those of the pod.
    pub(super) fn files(&mut self, container: &'a Yaml, volume: &'a Yaml, mount: &'a Yaml) {
        let sources = volume.get("projected").map_or(std::slice::from_ref(volume), |own| own.at("sources").as_list());
        let default_mode = volume.as_map().iter().find_map(|(_, source)| parse_mode(source.at("defaultMode")));
        for (field, reference) in sources.iter().flat_map(Yaml::as_map) {
            let kind = match field.as_str() {
                "name" => continue,
                "configMap" => "ConfigMap",
                "secret" => "Secret",
                "downwardAPI" => "",
                _ => {
                    self.note(Changed, format!("{} has no {field}", mount_path(mount)));
                    continue;
                }
            };
            let name = reference.get("secretName").unwrap_or(reference.at("name")).as_text();
            let object = self.project.find(kind, self.namespace(), name).unwrap_or(&Yaml::Null);
            let mut items = items(reference, object);
            if *object == Yaml::Null && !kind.is_empty() {
                if items.is_empty() && !subpath(mount).is_empty() {
                    items.push(FileItem { key: subpath(mount), path: subpath(mount), entry: &Yaml::Null });
                }
                // Of a Secret, only the keys are needed.
                if kind != "Secret" || items.is_empty() || is_true(reference.at("optional")) {
                    self.report_missing(reference, &format!("the files of {kind} {name}"));
                    continue;
                }
            }
            for item in items {
                let Ok(below) = Path::new(item.path).strip_prefix(subpath(mount)) else { continue };
                let path = Path::new(&mount_path(mount)).join(below).to_string_lossy().trim_end_matches('/').to_owned();
                let content = match kind {
                    "Secret" => Some(self.project.secret(self.shared, Some(self.namespace()), name, item.key)),
                    "ConfigMap" => object.at("data").get(item.key).map(|text| self.text(item.key, text.as_text())),
                    _ => self.downward_file(container, item.entry),
                };
                let Some(content) = content else {
                    self.note(Blocking, format!("skipped file {path}: its content is binary, or not in the input"));
                    continue;
                };
                let mode = parse_mode(item.entry.at("mode")).or(default_mode).unwrap_or(DEFAULT_MODE);
                // Icefield's default is stricter for secrets.
                let mode = (mode != DEFAULT_MODE || kind == "Secret").then_some(mode);
                self.add_file(&path, ImportedFile { content, mode, containers: vec![container.at("name").as_text()] });
            }
        }
    }

    fn add_file(&mut self, path: &str, file: ImportedFile<'a>) {
        match self.storage.files.get_mut(path) {
            Some(known) if known.content == file.content => known.containers.extend(file.containers),
            Some(_) => {
                self.note(Blocking, format!("its containers have different files at {path}, but all get the first"))
            }
            None => {
                self.storage.files.insert(path.to_owned(), file);
            }
        }
    }

    fn downward_file(&self, container: &Yaml, entry: &Yaml) -> Option<String> {
        match entry.at("fieldRef.fieldPath").as_text() {
            "metadata.name" => Some("template(\"{{ service }}-{{ index }}\")".into()),
            path @ ("metadata.labels" | "metadata.annotations") => {
                let pairs = self.workload.template.at(path).as_map().iter();
                let mut lines: Vec<_> = pairs.map(|(key, value)| format!("{key}={}", quote(value.as_text()))).collect();
                lines.sort();
                Some(quote(&lines.join("\n")))
            }
            _ => self.constant_field(container, entry).as_deref().map(quote),
        }
    }

    /// Returns the expression for a file's text. A string of several lines is a constant.
    fn text(&mut self, key: &str, text: &str) -> String {
        if text.trim_end().contains('\n') {
            self.shared.constant(format!("{key} {text}"), key, || block(text))
        } else {
            quote(text)
        }
    }

    /// Returns the calls of `file()` for the pod. Every container gets all of them.
    pub(super) fn file_calls(&mut self) -> Vec<String> {
        let mut calls = Vec::new();
        for (path, file) in std::mem::take(&mut self.storage.files) {
            for other in containers(self.workload.template) {
                let name = other.at("name").as_text();
                if file.containers.contains(&name) {
                    continue;
                }
                self.note(Changed, "each container also sees the config files and secret files of the others");
                if other
                    .at("volumeMounts")
                    .as_list()
                    .iter()
                    .any(|mount| Path::new(&path).starts_with(mount_path(mount)))
                {
                    self.note(
                        Blocking,
                        format!("{path} of another container covers a mount of {name}; move one of them"),
                    );
                }
            }
            let mut arguments = SourceList(vec![quote(&path)]);
            arguments.set("content", file.content);
            if let Some(mode) = file.mode {
                arguments.set("mode", format!("\"{mode:04o}\""));
            }
            calls.push(enclose("file(", &arguments.0, ")"));
        }
        calls
    }
}
