//! Volumes and files.

use icefield_compose::starlark::{SourceList, block, enclose, quote, valid_name};
use icefield_compose::yaml::Yaml;

use super::size;
use super::workload::WorkloadReader;

impl<'a> WorkloadReader<'_, 'a> {
    pub(super) fn storage(&mut self, run: &mut SourceList, rest: &mut SourceList) {
        let mut mounts = SourceList::default();
        let mut volumes = SourceList::default();
        let mut files = Vec::new();
        let mut in_memory = Vec::new();
        let claims = self.workload.manifest.yaml.at("spec.volumeClaimTemplates").as_list();
        let is_read_only = self.container.at("securityContext.readOnlyRootFilesystem").as_text() == "true";
        for mount in self.container.at("volumeMounts").as_list() {
            let name = mount.at("name").as_text();
            let path = mount.at("mountPath").as_text().trim_end_matches('/');
            let volume = self
                .pod
                .at("volumes")
                .as_list()
                .iter()
                .find(|own| own.at("name").as_text() == name)
                .unwrap_or(&Yaml::Null);
            let template = claims.iter().find(|claim| claim.at("metadata.name").as_text() == name);
            if let Some(source) = self.persistent_volume(volume, template) {
                // Each `subPath` becomes a separate volume, so that mounts do not see each other's files.
                let name = valid_name(&format!("{name}-{}", mount.at("subPath").as_text()));
                if !volumes.0.iter().any(|entry| entry.starts_with(&quote(&name))) {
                    volumes.entry(&name, source);
                }
                mounts.entry(path, quote(&name));
            } else if let Some(directory) = volume.get("hostPath") {
                let writable = if mount.at("readOnly").as_text() == "true" { "" } else { ", writable = True" };
                mounts.entry(path, format!("node_path({}{writable})", quote(directory.at("path").as_text())));
                self.needs_root = true;
            } else if let Some(directory) = volume.get("emptyDir") {
                // Otherwise the container's own file system does the same.
                in_memory.extend((is_read_only || directory.at("medium").as_text() == "Memory").then(|| quote(path)));
            } else {
                let sources =
                    volume.get("projected").map_or(std::slice::from_ref(volume), |own| own.at("sources").as_list());
                for source in sources {
                    match self.files(source, path, mount.at("subPath").as_text()) {
                        Some(own) => files.extend(own),
                        None => self.note(format!("skipped volume {name} at {path}")),
                    }
                }
            }
        }
        run.group("mounts", "{", &mounts.0, "}");
        run.group("tmpfs", "[", &in_memory, "]");
        rest.group("volumes", "{", &volumes.0, "}");
        rest.group("files", "[", &files, "]");
    }

    /// Returns the Starlark expression for a persistent volume.
    fn persistent_volume(&mut self, volume: &Yaml, template: Option<&Yaml>) -> Option<String> {
        if let Some(nfs) = volume.get("nfs") {
            let [server, path] = ["server", "path"].map(|field| quote(nfs.at(field).as_text()));
            // Virtual machines get a volume as a disk, which they cannot share.
            let shared = if self.pod.get("runtimeClassName").is_some() { "" } else { ", shared = True" };
            return Some(format!("nfs({server}, {path}{shared})"));
        }
        let name = volume.at("persistentVolumeClaim.claimName").as_text();
        let claim = match template {
            None if name.is_empty() => return None,
            None => self.project.find("PersistentVolumeClaim", self.namespace(), name),
            template => template,
        };
        let uses_it = |other: &&super::Imported<'_>| {
            let mut volumes = other.template.at("spec.volumes").as_list().iter();
            other.manifest.namespace == self.namespace()
                && volumes.any(|own| own.at("persistentVolumeClaim.claimName").as_text() == name)
        };
        let has_replicas =
            super::number(self.workload.manifest.yaml.at("spec.replicas")).is_some_and(|count| count > 1);
        if template.is_none() && (has_replicas || self.project.workloads.iter().filter(uses_it).count() > 1) {
            self.note(format!(
                "PVC {name} was shared, but each replica now has its own volume; use nfs(shared = True) to share data"
            ));
        }
        self.note("its volumes start empty; copy data in with `icefield volume import`");
        Some(
            claim
                .and_then(|claim| size(claim.at("spec.resources.requests.storage").as_text()))
                .unwrap_or_else(|| "volume()".into()),
        )
    }

    /// Returns the calls of `file()` for a ConfigMap or a Secret; `None` for other sources, or if its keys are not known.
    fn files(&mut self, source: &'a Yaml, directory: &str, only: &str) -> Option<Vec<String>> {
        let (kind, reference) = source
            .get("configMap")
            .map(|own| ("ConfigMap", own))
            .or(source.get("secret").map(|own| ("Secret", own)))?;
        let name = reference.get("name").or(reference.get("secretName"))?.as_text();
        let object = self.project.find(kind, self.namespace(), name);
        let mut items: Vec<(&str, &str)> = reference
            .at("items")
            .as_list()
            .iter()
            .map(|own| (own.at("key").as_text(), own.at("path").as_text()))
            .collect();
        if items.is_empty() {
            let keys = ["data", "stringData", "binaryData"]
                .into_iter()
                .flat_map(|field| object.map_or(&[][..], |own| own.at(field).as_map()));
            items = if only.is_empty() {
                keys.map(|(key, _)| (key.as_str(), key.as_str())).collect()
            } else {
                vec![(only, only)]
            };
        }
        items.retain(|(_, path)| only.is_empty() || *path == only);
        let mode = reference.at("defaultMode").as_text();
        let mode = if mode.starts_with('0') { u32::from_str_radix(mode, 8) } else { mode.parse() };
        let mut files = Vec::new();
        for (key, path) in items {
            let mut arguments = SourceList(vec![quote(&if only.is_empty() {
                format!("{directory}/{path}")
            } else {
                directory.into()
            })]);
            let content = match kind {
                "Secret" => self.project.secret(self.shared, Some(self.namespace()), name, key),
                _ => self.content(key, object?.at("data").get(key)?.as_text()),
            };
            arguments.set("content", content);
            if mode.as_ref().is_ok_and(|mode| mode & 0o111 != 0) {
                arguments.set("mode", "\"0755\"");
            }
            files.push(enclose("file(", &arguments.0, ")"));
        }
        (!files.is_empty()).then_some(files)
    }

    /// Returns the source of a file's text, in which Services have their short names. A string of several lines is a constant.
    fn content(&mut self, key: &str, text: &str) -> String {
        let mut converted = String::new();
        for (piece, workload) in self.project.hosts(text, self.namespace(), "") {
            match workload {
                Some(workload) if workload.manifest.namespace == self.namespace() => converted += &workload.name,
                _ => {
                    if workload.is_some() || piece.contains(".svc") {
                        self.note(format!("host name {piece} in {key} will not resolve"));
                    }
                    converted += piece;
                }
            }
        }
        if converted.trim_end().contains('\n') {
            self.shared.constant(format!("{key} {converted}"), key, || block(&converted))
        } else {
            quote(&converted)
        }
    }
}
