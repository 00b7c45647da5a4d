//! Volumes and their mounts.

use std::collections::BTreeMap;

use icefield_compose::notes::Severity::{Blocking, Changed};
use icefield_compose::starlark::{SourceList, enclose, quote, valid_name};
use icefield_compose::yaml::Yaml;
use icefield_spec::Revision;

use super::container::containers;
use super::files::ImportedFile;
use super::workload::{WorkloadReader, is_empty};
use super::{Imported, fields, is_true, scalars, size};

/// The volumes and files that the containers of a pod mount.
#[derive(Default)]
pub(super) struct PodStorage<'a> {
    /// The Starlark expression of each volume, by name.
    volumes: BTreeMap<String, String>,
    /// The files by path.
    pub(super) files: BTreeMap<String, ImportedFile<'a>>,
    shm_size: Option<String>,
    /// True if a volume keeps a second replica from starting beside the first.
    pub(super) is_exclusive: bool,
}

/// Returns the absolute path of a mount, without a trailing slash.
pub(super) fn mount_path(mount: &Yaml) -> String {
    format!("/{}", mount.at("mountPath").as_text().trim_matches('/'))
}

pub(super) fn subpath(mount: &Yaml) -> &str {
    mount.at("subPath").as_text().trim_start_matches("./").trim_end_matches('/')
}

/// Returns a valid name for `text`. Different texts get different names.
fn distinct_name(text: &str) -> String {
    let name = valid_name(text);
    if name == text { name } else { format!("{}-{}", &name[..name.len().min(44)], Revision::of(text).short()) }
}

fn scratch(name: &str) -> String {
    format!("scratch({})", quote(&distinct_name(name)))
}

fn has_host_path(workload: &Imported<'_>) -> bool {
    workload.template.at("spec.volumes").as_list().iter().any(|volume| volume.get("hostPath").is_some())
}

impl<'a> WorkloadReader<'_, 'a> {
    /// Adds the arguments for all that the containers have mounted.
    pub(super) fn volumes(&mut self, run: &mut SourceList, rest: &mut SourceList) {
        if let Some(size) = &self.storage.shm_size {
            run.set("shm_size", size);
        }
        let mut volumes = SourceList::default();
        self.storage.volumes.iter().for_each(|(name, source)| volumes.entry(name, source));
        rest.group("volumes", "{", &volumes.0, "}");
        rest.group("files", "[", &self.file_calls(), "]");
        if has_host_path(self.workload) {
            self.reject_in_vm("node_path()");
            rest.set("user", "\"root\"");
            self.note(Changed, "uses hostPath volumes: the paths must exist, and agents must allow it to run as root");
        }
    }

    pub(super) fn mounts(&mut self, container: &'a Yaml, run: &mut SourceList) {
        let mut mounts = SourceList::default();
        let mut in_memory = Vec::new();
        let templates = self.workload.manifest.yaml.at("spec.volumeClaimTemplates").as_list();
        for mount in container.at("volumeMounts").as_list() {
            self.report(&fields::VOLUME_MOUNT, mount);
            let name = mount.at("name").as_text();
            let path = mount_path(mount);
            if let Some(claim) = templates.iter().find(|claim| claim.at("metadata.name").as_text() == name) {
                let source = self.local_volume(claim, None);
                mounts.entry(&path, self.mount_volume(mount, source, false));
                continue;
            }
            let Some(volume) = self.pod.at("volumes").as_list().iter().find(|own| own.at("name").as_text() == name)
            else {
                self.report_missing(mount, &format!("volume {name}"));
                continue;
            };
            let mut sources = volume.as_map().iter().filter(|(key, value)| key != "name" && *value != Yaml::Null);
            let kind = sources.next().map_or("emptyDir", |(key, _)| key.as_str());
            let source = volume.at(kind);
            let is_memory = source.at("medium").as_text() == "Memory";
            match kind {
                "persistentVolumeClaim" | "nfs" => {
                    let expression =
                        if kind == "nfs" { self.nfs(source) } else { self.claim(source.at("claimName").as_text()) };
                    mounts.entry(&path, self.mount_volume(mount, expression, is_true(source.at("readOnly"))));
                }
                "hostPath" => mounts.entry(&path, self.host_path(source, mount)),
                "emptyDir" if path == "/dev/shm" && !self.is_vm() => {
                    let limit = size(source.at("sizeLimit").as_text())
                        .or(size(container.at("resources.limits.memory").as_text()));
                    self.storage.shm_size = Some(limit.unwrap_or_else(|| quote("1GiB")));
                }
                "emptyDir" | "ephemeral" if self.is_vm() || is_memory && self.subpaths(name).len() == 1 => {
                    in_memory.push(quote(&path))
                }
                "emptyDir" | "ephemeral" => mounts.entry(&path, self.empty_directory(source, mount)),
                "configMap" | "secret" | "downwardAPI" | "projected" => {
                    self.files(container, volume, mount);
                    // The volume hides the image's files in this directory, such as a default configuration.
                    if subpath(mount).is_empty() && !self.is_vm() {
                        mounts.entry(&path, scratch(name));
                    }
                }
                _ => self.note(Blocking, format!("nothing is mounted at {path}: {kind} volumes are not supported")),
            }
        }
        run.group("mounts", "{", &mounts.0, "}");
        run.group("tmpfs", "[", &in_memory, "]");
    }

    /// Declares a volume, and returns its mount. Kubernetes never copies an image's files into a volume.
    fn mount_volume(&mut self, mount: &Yaml, source: String, is_read_only: bool) -> String {
        let name = distinct_name(mount.at("name").as_text());
        let mut arguments = SourceList(vec![quote(&name)]);
        self.storage.volumes.insert(name, source);
        if is_read_only || is_true(mount.at("readOnly")) {
            self.reject_in_vm("read_only");
            arguments.set("read_only", "True");
        }
        if !subpath(mount).is_empty() {
            self.reject_in_vm("subpath");
            arguments.set("subpath", quote(subpath(mount)));
        }
        arguments.set("seed", "False");
        enclose("mount(", &arguments.0, ")")
    }

    fn host_path(&mut self, source: &Yaml, mount: &Yaml) -> String {
        let joined = format!("{}/{}", source.at("path").as_text().trim_end_matches('/'), subpath(mount));
        let path = format!("/{}", joined.trim_matches('/'));
        if ["docker", "containerd", "kubelet", "/var/log/pods", "/var/log/containers"]
            .iter()
            .any(|part| path.contains(part))
        {
            self.note(
                Blocking,
                format!("{path} belongs to Kubernetes or its container runtime, which nodes do not have"),
            );
        }
        let writable = if is_true(mount.at("readOnly")) { "" } else { ", writable = True" };
        format!("node_path({}{writable})", quote(&path))
    }

    /// Returns the `subPath` of each mount of a volume, in all containers.
    fn subpaths(&self, volume: &str) -> Vec<&'a str> {
        let mounts = containers(self.workload.template).flat_map(|own| own.at("volumeMounts").as_list());
        mounts.filter(|mount| mount.at("name").as_text() == volume).map(subpath).collect()
    }

    fn empty_directory(&mut self, source: &Yaml, mount: &Yaml) -> String {
        let name = mount.at("name").as_text();
        let parts = self.subpaths(name);
        let contains = |outer: &str, inner: &str| outer != inner && std::path::Path::new(inner).starts_with(outer);
        if parts.iter().any(|outer| parts.iter().any(|inner| contains(outer, inner))) {
            self.note(
                Changed,
                format!("the emptyDir {name} has nested mounts, so it is a volume: it persists, and pins the replica"),
            );
            self.storage.is_exclusive = true;
            return self.mount_volume(mount, "volume()".into(), false);
        }
        self.note(Changed, "an emptyDir is also emptied when the replica restarts after a crash");
        if !is_empty(source) || is_true(mount.at("readOnly")) {
            self.note(Changed, format!("the volume {name} is writable, on the node's disk, and has no size limit"));
        }
        match subpath(mount) {
            "" => scratch(name),
            part => scratch(&format!("{name}--{part}")),
        }
    }

    fn nfs(&mut self, source: &Yaml) -> String {
        let [server, path] = ["server", "path"].map(|field| quote(source.at(field).as_text()));
        // Virtual machines get a volume as a disk, which they cannot share.
        let shared = if self.is_vm() { "" } else { ", shared = True" };
        self.storage.is_exclusive = true;
        format!("nfs({server}, {path}{shared})")
    }

    /// Returns the volume for a PersistentVolumeClaim. All pods that name it have the same data.
    fn claim(&mut self, name: &str) -> String {
        let claim = self.project.find("PersistentVolumeClaim", self.namespace(), name).unwrap_or(&Yaml::Null);
        let bound =
            self.project.all("PersistentVolume").find(|volume| volume.name == claim.at("spec.volumeName").as_text());
        if let Some(nfs) = bound.and_then(|volume| volume.yaml.at("spec").get("nfs")) {
            return self.nfs(nfs);
        }
        let uses_it = |other: &&Imported<'_>| {
            let mut volumes = other.template.at("spec.volumes").as_list().iter();
            other.manifest.namespace == self.namespace()
                && volumes.any(|own| own.at("persistentVolumeClaim.claimName").as_text() == name)
        };
        let users: Vec<_> = self.project.workloads.iter().filter(uses_it).collect();
        let is_daemon = self.workload.manifest.kind == "DaemonSet";
        let is_shared =
            users.len() > 1 || is_daemon || super::number(self.workload.manifest.yaml.at("spec.replicas")) > Some(1);
        // The users of a shared volume must be the same host user.
        if is_daemon || self.is_vm() || users.iter().any(|user| has_host_path(user) != has_host_path(self.workload)) {
            if is_shared {
                self.note(
                    Blocking,
                    format!("cannot share the PVC {name}, so each replica has its own volume; use nfs()"),
                );
            }
            return self.local_volume(claim, None);
        }
        if is_shared {
            self.note(Changed, format!("all users of the PVC {name} run on one node"));
        }
        self.local_volume(claim, Some(name))
    }

    fn local_volume(&mut self, claim: &Yaml, shared: Option<&str>) -> String {
        self.note(
            Changed,
            "volumes are on the node's disk and start empty; copy data in with `icefield volume import`",
        );
        // Two revisions of a database must not open the same files.
        self.storage.is_exclusive |=
            shared.is_none() || !scalars(claim.at("spec.accessModes")).contains(&"ReadWriteMany");
        let mut arguments = SourceList::default();
        if let Some(size) = size(claim.at("spec.resources.requests.storage").as_text()) {
            arguments.set("size", size);
        }
        if let Some(name) = shared {
            arguments.set("shared", quote(&distinct_name(name)));
        }
        enclose("volume(", &arguments.0, ")")
    }
}
