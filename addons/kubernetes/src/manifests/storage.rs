//! The volumes of a pod: data, files, packages and endpoints.

use std::collections::BTreeMap;

use icefield_platforms::PackageFile;
use icefield_platforms::workload::{Workload, WorkloadKind, render_for_all};
use icefield_spec::template::TemplateData;
use icefield_spec::{
    BindMount, BindUpload, Bytes, ContainerMount, FileContent, FileMode, Name, Package, Run, ServiceName, Unit,
    VolumeSource,
};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::controller::short_hash;
use super::pod::{DIRECTORIES, PodBuilder};
use super::{Compiler, Object, SecretKind, keys, non_empty, quantity};

/// The size of a claim for a volume that declares none.
const DEFAULT_SIZE: Bytes = Bytes::new(1 << 30);

impl PodBuilder {
    pub(super) fn add_volume(&mut self, name: &str, source: core::Volume) {
        let volumes = self.spec.volumes.get_or_insert_default();
        let volume = core::Volume { name: name.into(), ..source };
        if !volumes.contains(&volume) {
            volumes.push(volume);
        }
    }

    pub(super) fn mount(&mut self, volume: &str, path: &str, sub_path: Option<String>, is_read_only: bool) {
        self.container.volume_mounts.get_or_insert_default().push(core::VolumeMount {
            name: volume.into(),
            mount_path: path.into(),
            sub_path,
            read_only: is_read_only.then_some(true),
            ..Default::default()
        });
    }

    /// Adds a volume for one path, and mounts it there.
    pub(super) fn attach(&mut self, path: &str, source: core::Volume, sub_path: Option<String>, is_read_only: bool) {
        let hash = if self.is_task { short_hash(&(&self.container.name, path)) } else { short_hash(&path) };
        let name = format!("at-{hash}");
        self.add_volume(&name, source);
        self.mount(&name, path, sub_path, is_read_only);
    }

    pub(super) fn add_empty_directory(&mut self, path: &str, is_in_memory: bool) {
        let empty_dir =
            Some(core::EmptyDirVolumeSource { medium: is_in_memory.then(|| "Memory".into()), ..Default::default() });
        self.attach(path, core::Volume { empty_dir, ..Default::default() }, None, false);
    }
}

pub(super) fn host_path(path: &str, kind: &str) -> core::Volume {
    let type_ = (!kind.is_empty()).then(|| kind.to_owned());
    core::Volume { host_path: Some(core::HostPathVolumeSource { path: path.into(), type_ }), ..Default::default() }
}

fn claimed(claim_name: String) -> core::Volume {
    let claim = core::PersistentVolumeClaimVolumeSource { claim_name, read_only: None };
    core::Volume { persistent_volume_claim: Some(claim), ..Default::default() }
}

fn claim(metadata: ObjectMeta, size: Option<Bytes>) -> core::PersistentVolumeClaim {
    let requests = Some([("storage".to_owned(), quantity::bytes(size.unwrap_or(DEFAULT_SIZE)))].into());
    let spec = core::PersistentVolumeClaimSpec {
        access_modes: Some(vec!["ReadWriteOnce".into()]),
        resources: Some(core::VolumeResourceRequirements { requests, limits: None }),
        ..Default::default()
    };
    core::PersistentVolumeClaim { metadata, spec: Some(spec), status: None }
}

impl Compiler<'_> {
    /// Adds the unit's persistent volumes to the pod.
    pub(super) fn volumes(&mut self, workload: &Workload<'_>, pod: &mut PodBuilder) {
        for (volume, declared) in &workload.unit.volumes {
            if let Some(source) = self.volume_source(workload, volume, declared) {
                pod.add_volume(volume.as_str(), source);
            }
        }
    }

    fn declared_mount(&mut self, name: &ServiceName, path: &str, mount: &ContainerMount, pod: &mut PodBuilder) {
        match mount {
            ContainerMount::Volume(mount) if mount.is_restricted() => {
                pod.mount(mount.volume.as_str(), path, mount.subpath.clone(), mount.read_only);
            }
            ContainerMount::Volume(_) => {}
            ContainerMount::Scratch { name } => {
                let volume = format!("scratch-{}", short_hash(name));
                pod.add_volume(&volume, core::Volume { empty_dir: Some(Default::default()), ..Default::default() });
                pod.mount(&volume, path, None, false);
            }
            ContainerMount::Bind(BindMount { upload: Some(BindUpload { package, subpath, volume: None }), .. }) => {
                self.mount_package(name, package, path, subpath.clone(), pod);
            }
            ContainerMount::Bind(_) => {
                self.findings.reject("bind()", "a writable one needs Icefield's agents; use a volume")
            }
            ContainerMount::Package { package } => self.mount_package(name, package, path, None, pod),
            ContainerMount::Node { path: from, writable } => pod.attach(path, host_path(from, ""), None, !writable),
        }
    }

    /// Adds the mounts of the container.
    pub(super) fn storage(&mut self, workload: &Workload<'_>, data: [&TemplateData; 2], pod: &mut PodBuilder) {
        let Workload { name, unit, .. } = *workload;
        for volume in unit.volumes.keys() {
            for path in workload.mount_points(volume, &DIRECTORIES) {
                pod.mount(volume.as_str(), &path, None, false);
            }
        }
        match &unit.run {
            Run::Package { package, .. } => self.mount_package(name, package, DIRECTORIES.package, None, pod),
            Run::Container(container) => {
                for (path, mount) in &container.mounts {
                    self.declared_mount(name, path, mount, pod);
                }
                container.tmpfs.iter().for_each(|path| pod.add_empty_directory(path, true));
            }
            _ => {}
        }
        let has_tmp = pod.container.volume_mounts.iter().flatten().any(|mount| mount.mount_path == "/tmp");
        if (unit.process.private_tmp || unit.run.closures().is_some_and(|built| !built.is_empty())) && !has_tmp {
            pod.add_empty_directory("/tmp", false);
        }
        if !pod.is_task {
            self.files(workload, data, pod);
        }
        let endpoints = unit.uses.iter().map(|used| PackageFile {
            path: format!("{}.json", used.file_name()),
            bytes: serde_json::to_vec(data[0].endpoints.get(used).map_or(&[][..], Vec::as_slice)).unwrap_or_default(),
            is_executable: false,
        });
        if let Some(endpoints) = non_empty(endpoints.collect()) {
            let source = self.config_map(name, &endpoints, 0o444);
            pod.attach(DIRECTORIES.endpoints, source, None, true);
        }
    }

    /// Returns a volume's source; `None` if it comes from a StatefulSet's `volumeClaimTemplates`.
    fn volume_source(
        &mut self,
        workload: &Workload<'_>,
        volume: &Name,
        declared: &icefield_spec::Volume,
    ) -> Option<core::Volume> {
        let name = workload.name;
        if let Some(shared) = &declared.shared {
            return Some(self.shared_claim(name, shared));
        }
        match (&declared.source, workload.kind) {
            (VolumeSource::Host, WorkloadKind::Service(service)) if service.daemon => {
                let path = format!("/var/lib/icefield/pods/{}/{}/{volume}", self.namespace_of(name), name.name());
                self.findings.differs("volumes", "daemons use a hostPath under /var/lib/icefield/pods on each node");
                Some(host_path(&path, "DirectoryOrCreate"))
            }
            (VolumeSource::Host, kind) => {
                let size = if declared.size.is_none() { ", of 1GiB" } else { "" };
                self.findings
                    .differs("volumes", format!("each volume becomes a PVC in the default StorageClass{size}"));
                let WorkloadKind::Job(_) = kind else { return None };
                let metadata = self.meta_of(name, &format!("-{volume}"));
                self.emit(Object::new(&claim(metadata, declared.size)));
                Some(claimed(format!("{}-{volume}", name.name())))
            }
            (VolumeSource::Nfs { server, path, options, shared: _ }, _) => {
                let read_only = options.split(',').any(|option| option == "ro").then_some(true);
                let effect = "only \"ro\" is honored; the node's defaults apply otherwise";
                self.findings.differ([(!options.is_empty() && options != "ro", "nfs(options)", effect)]);
                let nfs = core::NFSVolumeSource { server: server.clone(), path: path.clone(), read_only };
                Some(core::Volume { nfs: Some(nfs), ..Default::default() })
            }
            (VolumeSource::Rbd { pool, image, .. }, _) => {
                let claim = format!("{}-{volume}", name.name());
                self.findings
                    .differs("rbd()", format!("create a PVC {claim} that the Ceph CSI driver binds to {pool}/{image}"));
                Some(claimed(claim))
            }
        }
    }

    /// Emits the claim of a shared volume, with the largest size that its users declare.
    fn shared_claim(&mut self, user: &ServiceName, shared: &Name) -> core::Volume {
        self.findings.differs("volume(shared)", "the default StorageClass must support ReadWriteMany");
        let units = self.spec.units().filter(|(name, _)| name.namespace() == user.namespace());
        let volumes =
            units.flat_map(|(_, unit)| unit.volumes.values()).filter(|volume| volume.shared.as_ref() == Some(shared));
        // No other claim has a dot in its name.
        let name = format!("{shared}.shared");
        let mut object =
            claim(self.meta(Some(self.namespace_of(user)), &name), volumes.filter_map(|volume| volume.size).max());
        object.spec.get_or_insert_default().access_modes = Some(vec!["ReadWriteMany".into()]);
        self.emit_shared(Object::new(&object));
        claimed(name)
    }

    /// Returns the claims that each replica of a StatefulSet gets.
    pub(super) fn claims(&self, unit: &Unit) -> Vec<core::PersistentVolumeClaim> {
        let own = unit.volumes.iter().filter(|(_, volume)| volume.source.is_host() && volume.shared.is_none());
        own.map(|(name, volume)| claim(ObjectMeta { name: Some(name.to_string()), ..Default::default() }, volume.size))
            .collect()
    }

    fn mount_package(
        &mut self,
        name: &ServiceName,
        package: &Package,
        path: &str,
        subpath: Option<String>,
        pod: &mut PodBuilder,
    ) {
        let files = Workload::files(package, &self.options.packages, &mut self.findings);
        let source = self.config_map(name, files, 0o444);
        pod.attach(path, source, subpath, true);
    }

    /// Mounts each file by itself, so that the rest of its directory stays visible.
    fn files(&mut self, workload: &Workload<'_>, data: [&TemplateData; 2], pod: &mut PodBuilder) {
        for (path, file) in &workload.unit.files {
            // The owner is root, so a file for its owner alone must be readable by the container's user.
            let mode = if file.mode == FileMode::SECRET { 0o444 } else { (file.mode.bits() & 0o777) as i32 | 0o004 };
            let whole = if path.starts_with('/') { path.clone() } else { format!("{}/{path}", DIRECTORIES.files) };
            let text = match &file.content {
                FileContent::Text { text } => text.clone(),
                FileContent::Template { template, .. } => render_for_all(path, template, data, &mut self.findings),
                FileContent::Secret { secret } => {
                    self.need_secret(workload.name, secret, SecretKind::Value);
                    let secret_name = Some(secret.to_string());
                    let secret =
                        Some(core::SecretVolumeSource { secret_name, default_mode: Some(mode), ..Default::default() });
                    pod.attach(
                        &whole,
                        core::Volume { secret, ..Default::default() },
                        Some(keys::SECRET_VALUE.into()),
                        true,
                    );
                    continue;
                }
            };
            let is_private = file.mode != FileMode::SECRET && file.mode.bits() & 0o004 == 0;
            self.findings.differ([(is_private, "file(mode)", "all users of the container can read the file")]);
            let file = PackageFile {
                path: config_key(path.rsplit('/').next().unwrap_or(path)),
                bytes: text.into(),
                is_executable: false,
            };
            let source = self.config_map(workload.name, std::slice::from_ref(&file), mode);
            pod.attach(&whole, source, Some(file.path), true);
        }
    }

    /// Emits a ConfigMap that is named by its content, so that a change replaces the pods and a rollback finds the old one.
    fn config_map(&mut self, name: &ServiceName, files: &[PackageFile], mode: i32) -> core::Volume {
        let mut texts = BTreeMap::new();
        let mut binaries = BTreeMap::new();
        let mut items = Vec::new();
        for file in files {
            let key = config_key(&file.path);
            match String::from_utf8(file.bytes.clone()) {
                Ok(text) => texts.extend([(key.clone(), text)]),
                Err(_) => binaries.extend([(key.clone(), ByteString(file.bytes.clone()))]),
            }
            items.push(core::KeyToPath { key, path: file.path.clone(), mode: file.is_executable.then_some(0o555) });
        }
        let metadata = self.meta_of(name, &format!("-{}", short_hash(&(&texts, &binaries))));
        let is_plain = items.iter().all(|item| item.key == item.path && item.mode.is_none());
        let source = core::ConfigMapVolumeSource {
            name: metadata.name.clone().unwrap_or_default(),
            items: (!is_plain).then_some(items),
            default_mode: Some(mode),
            ..Default::default()
        };
        let data = (!texts.is_empty()).then_some(texts);
        let binary_data = (!binaries.is_empty()).then_some(binaries);
        let object = Object::new(&core::ConfigMap { metadata, data, binary_data, immutable: Some(true) });
        if !self.emitted.contains(&object.id()) {
            self.emit(object);
        }
        core::Volume { config_map: Some(source), ..Default::default() }
    }
}

/// Derives a unique, valid ConfigMap key from a path.
fn config_key(path: &str) -> String {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
    if path.len() <= 200 && path.chars().all(is_allowed) && !path.starts_with("..") {
        return path.to_owned();
    }
    let similar: String = path.chars().take(100).map(|own| if is_allowed(own) { own } else { '_' }).collect();
    format!("{}-{similar}", short_hash(&path))
}
