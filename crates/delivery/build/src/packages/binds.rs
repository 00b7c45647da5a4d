//! Turns the `bind()` mounts of a spec into packages and shared volumes, or leaves them live for `icefield dev`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use icefield_cache::Packages;
use icefield_command::CommandError;
use icefield_spec::{
    BindMount, BindUpload, Container, ContainerMount, Image, Package, ServiceName, Spec, Unit, volume_key,
};

use super::{directory, open, path_in_cluster, within};

/// A directory or file that is packed as a whole, for all binds of paths in it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct BindRoot {
    path: String,
    exclude: Vec<String>,
    /// True if a container writes to it.
    is_writable: bool,
    overwrite: bool,
}

/// The paths that the containers of `icefield dev` mount.
#[derive(Default)]
pub(crate) struct LiveBinds {
    writable: Vec<PathBuf>,
    read_only: Vec<PathBuf>,
    /// The Dockerfiles and image archives, which are watched wherever they are.
    image_sources: Vec<PathBuf>,
}

/// Replaces the read-only binds of VMs, which cannot mount a path of their node, by packages.
fn package_for_vms(spec: &mut Spec, project: &Path) -> Result<(), CommandError> {
    for (name, unit) in units_mut(spec).filter(|(_, unit)| unit.run.vm().is_some()) {
        if let Some(bind) = unit.binds().find(|bind| !project.join(&bind.path).is_dir()) {
            return Err(CommandError::new(format!(
                "{name} runs in a VM, so its bind({:?}) must be a directory",
                bind.path
            ))
            .hint("mount the file's directory, copy it into the image, or use file()"));
        }
        unit.run.for_each_container_mut(|container| {
            for mount in container.mounts.values_mut() {
                if let ContainerMount::Bind(BindMount { path, exclude, read_only: true, .. }) = mount {
                    *mount = ContainerMount::Package {
                        package: Package::Directory { path: path.clone(), exclude: exclude.clone() },
                    };
                }
            }
        });
    }
    Ok(())
}

/// Packs the binds that have no upload yet. Each that is in a path which the namespace writes to gets the shared volume of that path.
pub fn upload(spec: &mut Spec, project: &Path) -> Result<(), CommandError> {
    package_for_vms(spec, project)?;
    let mut writable: BTreeMap<String, Vec<BindMount>> = BTreeMap::new();
    for (name, unit) in spec.units() {
        let namespace = name.namespace().unwrap_or_default().to_owned();
        writable.entry(namespace).or_default().extend(unit.binds().filter(|bind| !bind.read_only).cloned());
    }
    let mut packed: BTreeMap<BindRoot, BindUpload> = BTreeMap::new();
    for (name, unit) in units_mut(spec) {
        let pending: Vec<BindMount> = unit.binds().filter(|bind| bind.upload.is_none()).cloned().collect();
        for bind in pending {
            let root = BindRoot::of(&bind, &writable[name.namespace().unwrap_or_default()]);
            let mut upload = match packed.get(&root) {
                Some(upload) => upload.clone(),
                None => root.pack(&open()?, project).map_err(|error| error.cause(format!("required by {name}")))?,
            };
            packed.insert(root.clone(), upload.clone());
            if bind.path != root.path {
                upload.subpath = relative_to(&root.path, &bind.path).map(|path| path.display().to_string());
            }
            if root.is_writable {
                // The key follows the bind's own path. So the cluster notices if a new outer bind would hide its data.
                let key = bind.volume_key();
                unit.volumes.entry(key.clone()).or_default().shared =
                    Some(volume_key(BindUpload::VOLUME_PREFIX, &root.path));
                upload.volume = Some(key);
            }
            let uploaded =
                ContainerMount::Bind(BindMount { upload: Some(upload), overwrite: root.overwrite, ..bind.clone() });
            let declared = ContainerMount::Bind(bind);
            unit.run.for_each_container_mut(|container| {
                container
                    .mounts
                    .values_mut()
                    .filter(|mount| **mount == declared)
                    .for_each(|mount| *mount = uploaded.clone());
            });
        }
    }
    spec.spread_standbys();
    check_same_files(spec)
}

/// Rejects users of one volume with different packages, as after `apply --only`. Each start would undo the other's changes.
fn check_same_files(spec: &Spec) -> Result<(), CommandError> {
    let mut first_users = BTreeMap::new();
    for (name, unit) in spec.units() {
        for bind in unit.binds() {
            let Some(BindUpload { package, volume: Some(key), .. }) = &bind.upload else { continue };
            let shared = unit.volumes.get(key).and_then(|volume| volume.shared.as_ref());
            let (first, files) = *first_users.entry((name.namespace(), shared)).or_insert((name, package));
            if files != package {
                return Err(CommandError::new(format!(
                    "{first} and {name} share the files in {:?}, which have changed",
                    bind.path
                ))
                .hint("apply both together"));
            }
        }
    }
    Ok(())
}

impl BindRoot {
    /// Returns the outermost of the `writable` paths that contains `bind`, or else its own.
    fn of(bind: &BindMount, writable: &[BindMount]) -> Self {
        let outer = writable
            .iter()
            .filter_map(|outer| Some((relative_to(&outer.path, &bind.path)?.iter().count(), &outer.path)));
        let Some((_, path)) = outer.max() else {
            return Self {
                path: bind.path.clone(),
                exclude: bind.exclude.clone(),
                is_writable: false,
                overwrite: false,
            };
        };
        let mut root = Self { path: path.clone(), exclude: Vec::new(), is_writable: true, overwrite: true };
        for inner in writable {
            let Some(within) = relative_to(path, &inner.path) else { continue };
            root.overwrite &= inner.overwrite;
            root.exclude.extend(inner.exclude.iter().map(|pattern| nested_pattern(within, pattern)));
        }
        root
    }

    fn pack(&self, packages: &Packages, project: &Path) -> Result<BindUpload, CommandError> {
        let source = project.join(&self.path);
        let mut subpath = None;
        let packed = if !source.try_exists()? {
            packages.pack(&project.join("."), &mut |_| false)?
        } else if source.is_dir() {
            directory::pack(packages, project, &self.path, &self.exclude, &mut Vec::new())?
        } else {
            subpath = within(project, &self.path)?.file_name().map(|name| name.display().to_string());
            directory::pack_file(packages, project, &self.path, &mut Vec::new())?
        };
        Ok(BindUpload { package: Package::Stored { path: path_in_cluster(&packed)? }, subpath, volume: None })
    }
}

impl LiveBinds {
    /// Creates the bound paths that are missing as directories, as Docker does.
    pub(crate) fn create(spec: &mut Spec, project: &Path) -> Result<Self, CommandError> {
        package_for_vms(spec, project)?;
        let mut live = Self::default();
        for bind in spec.units().flat_map(|(_, unit)| unit.binds()) {
            let mut ancestors = Path::new(&bind.path).ancestors();
            let existing = ancestors.find(|path| project.join(path).exists()).unwrap_or(".".as_ref());
            within(project, &existing.display().to_string())?;
            if existing != Path::new(&bind.path) {
                let created = fs::create_dir_all(project.join(&bind.path));
                created.map_err(|error| CommandError::caused_by(format!("cannot create {}", bind.path), &error))?;
            }
            let paths = if bind.read_only { &mut live.read_only } else { &mut live.writable };
            paths.extend([project.join(&bind.path), within(project, &bind.path)?]);
        }
        for source in spec.units().flat_map(|(_, unit)| unit.run.containers()).flat_map(image_sources) {
            live.image_sources.extend(within(project, &source).into_iter().chain([project.join(&source)]));
        }
        Ok(live)
    }

    /// True if a change to `path` must cause a new build: it is not one that a container can make.
    pub(crate) fn is_watched(&self, path: &Path) -> bool {
        self.is_outside(&self.writable, path)
    }

    /// Like [`Self::is_watched`], for a file of a build context. Containers see bound files without a new image.
    pub(crate) fn is_watched_for_image(&self, path: &Path) -> bool {
        self.is_watched(path) && self.is_outside(&self.read_only, path)
    }

    fn is_outside(&self, binds: &[PathBuf], path: &Path) -> bool {
        self.image_sources.iter().any(|source| source == path) || !binds.iter().any(|bind| path.starts_with(bind))
    }
}

fn image_sources(container: &Container) -> Vec<String> {
    match &container.image {
        Image::Archive { archive } => vec![archive.clone()],
        Image::Dockerfile(build) => {
            let in_context = |context| ["Containerfile", "Dockerfile"].map(|name| format!("{context}/{name}"));
            let defaults = build.context.iter().flat_map(in_context);
            build.file.iter().cloned().chain(defaults).collect()
        }
        Image::Registry(_) | Image::Nix { .. } => Vec::new(),
    }
}

/// Rewrites an exclude pattern of the subdirectory `within` for the directory around it.
fn nested_pattern(within: &Path, pattern: &str) -> String {
    if within.as_os_str().is_empty() {
        return pattern.to_owned();
    }
    let any_depth = if pattern.trim_end_matches('/').contains('/') { "" } else { "**/" };
    format!("{}/{any_depth}{}", glob::Pattern::escape(&within.display().to_string()), pattern.trim_start_matches('/'))
}

/// Returns the project path `inner` relative to `outer`, if it is in there.
fn relative_to<'a>(outer: &str, inner: &'a str) -> Option<&'a Path> {
    if outer == "." && inner != "." { Some(inner.as_ref()) } else { Path::new(inner).strip_prefix(outer).ok() }
}

fn units_mut(spec: &mut Spec) -> impl Iterator<Item = (&ServiceName, &mut Unit)> {
    let services = spec.services.iter_mut().map(|(name, service)| (name, &mut service.unit));
    services.chain(spec.jobs.iter_mut().map(|(name, job)| (name, &mut job.unit)))
}
