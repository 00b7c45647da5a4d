//! Builds a pool's machine image with Nix or from a root file system, or reuses a cached one.

use std::fs;
use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use icefield_build::packages::{self, directory_cache};
use icefield_build::{BuildFailure, BuildListener, BuildOptions, Scope};
use icefield_cache::{Hash, StorePath};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::environment::{runtime, user_state_dir};
use icefield_nix::{ImageRequest, Nix, image_target};
use icefield_process::{Run, SHORT};
use icefield_provision::image::{Format, RootImage};
use icefield_spec::{Base, Machine, Name, Pool, ServiceName, Spec};
use serde::Serialize;

/// The settings for building or fetching an image.
#[derive(Debug, Clone)]
pub struct ImageOptions {
    /// The settings of the build.
    pub build: BuildOptions,
    /// The cluster whose cache gets the image, and may have it already.
    pub share: Option<Client>,
}

/// A machine image on the local disk.
#[derive(Debug, Serialize)]
pub struct PoolImage {
    /// The image name, made of the derivation hash, the pool and the format.
    pub name: String,
    /// The directory with the image's files.
    pub directory: PathBuf,
    /// Tells if the image was built, reused or fetched.
    pub origin: ImageOrigin,
}

/// The origin of a local image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ImageOrigin {
    /// Built by this command.
    Built,
    /// Reused from an earlier build.
    Unchanged,
    /// Fetched from the cluster's cache.
    Fetched,
}

/// Returns the cache directory for images built from a root file system. It holds the latest image per pool and format.
pub fn image_directory() -> Result<PathBuf, CommandError> {
    Ok(std::path::absolute(user_state_dir()?.join("pool-images"))?)
}

/// Looks up a pool. The error suggests a valid name.
pub fn find_pool<'a>(spec: &'a Spec, name: &Name) -> Result<&'a Pool, CommandError> {
    spec.pools.get(name).ok_or_else(|| {
        if let Some((pool, declared)) =
            name.as_str().rsplit_once('-').and_then(|(pool, _)| spec.pools.get_key_value(pool))
        {
            return CommandError::new(format!(
                "pool {name} not found, and pool {pool} has only {pool}-1 to {pool}-{}",
                declared.count
            ));
        }
        let error = CommandError::new(format!("pool {name} not found"));
        match icefield_spec::nearest(name.as_str(), spec.pools.keys().map(Name::as_str)) {
            Some(near) => error.hint(format!("did you mean {near}?")),
            None => error
                .hint(format!("declare it: pool(\"{name}\", count = 3, cpu = 2, memory = \"4GiB\", base = \"std\")")),
        }
    })
}

impl ImageOptions {
    /// Builds or fetches the image of a pool. `directory` is the project directory.
    pub fn get(
        &self,
        spec: &Spec,
        directory: &Path,
        pool: &Name,
        format: Format,
        listener: &dyn BuildListener,
    ) -> Result<PoolImage, CommandError> {
        let machine = &find_pool(spec, pool)?.machine;
        let base = machine.base.as_ref().and_then(|name| spec.bases.get_key_value(name)).ok_or_else(|| {
            CommandError::new(format!("pool {pool} has no base to build an image from")).hint(
                "give it base = \"std\", and declare base(\"std\") for NixOS or base(\"std\", root = \"debian.tar\")",
            )
        })?;
        let program =
            self.build.program().ok_or_else(|| CommandError::new("an image needs a Linux binary; pass --program"))?;
        let name = format!("{pool}-{format}");
        match &base.1.root {
            Some(_) if self.build.evaluate_only => {
                Err(CommandError::new("--dry-run is for NixOS images, and this base uses a root file system"))
            }
            Some(_) if machine.system != Machine::DEFAULT_SYSTEM => Err(CommandError::new(format!(
                "pool {pool} is for {}, and images of a root file system are only for {}",
                machine.system,
                Machine::DEFAULT_SYSTEM
            ))),
            Some(root) => {
                let time = base.1.time.iter().flat_map(|time| icefield_emit::time_files(&spec.cluster, time));
                let time: Vec<_> = time.map(|file| (file.path, file.text)).collect();
                self.build_from_rootfs(
                    &name,
                    RootImage { root: &directory.join(root), program: &program, time: &time, format },
                    listener,
                )
            }
            None => self.build_from_nixos(spec, directory, (&name, format), (base, &machine.system), listener),
        }
    }

    fn build_from_nixos(
        &self,
        spec: &Spec,
        directory: &Path,
        (name, format): (&str, Format),
        (base, system): ((&Name, &Base), &str),
        listener: &dyn BuildListener,
    ) -> Result<PoolImage, CommandError> {
        if let Some(declared) = base.1.image.as_deref().filter(|declared| *declared != format.name) {
            return Err(CommandError::new(format!(
                "base {} has image = {declared:?}, so its systems do not fit a {format} image",
                base.0
            ))
            .hint("declare a base for each format"));
        }
        let name: ServiceName =
            name.parse().map_err(|error| CommandError::caused_by("the pool's name is too long", &error))?;
        let order = ImageRequest { name: &name, base, system, format: format.name, disk: format.disk };
        let builds = self.build.with_nix(&Scope { directory, bases: true }, listener, |scope, nix| {
            image_target(spec, &order, scope, nix)
        })?;
        let path = &builds.built.first().expect("a build without failures has a result").path;
        if let Some(client) = &self.share {
            let nix = Nix::find(self.build.nix.clone()).map_err(BuildFailure::from)?;
            let report = |line: &str| listener.note(line);
            runtime()?.block_on(packages::publish_closure(client, (&nix, &packages::open()?), path, false, &report))?;
        }
        let origin = if builds.cache_hits == 0 { ImageOrigin::Built } else { ImageOrigin::Unchanged };
        Ok(PoolImage { name: path.base_name().to_owned(), directory: path.as_str().into(), origin })
    }

    fn build_from_rootfs(
        &self,
        name: &str,
        image: RootImage<'_>,
        listener: &dyn BuildListener,
    ) -> Result<PoolImage, CommandError> {
        let failed =
            |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot build image {name}"), error);
        let derivation = image
            .derivation()
            .map_err(|error| failed(&error).hint("docs/machines.md shows how to make a root file system"))?;
        let ending = format!("-image-{name}");
        let path: StorePath =
            format!("{}{ending}", &Hash::of(&derivation).base32()[..32]).parse().map_err(|error| failed(&error))?;
        let all = image_directory()?;
        fs::create_dir_all(&all)?;
        // An image has files that only root may read, and an unpacked one has programs that are setuid root.
        fs::set_permissions(&all, Permissions::from_mode(0o700))?;
        // Concurrent commands would build the same image twice, and delete each other's temporary files.
        let lock = File::create(all.join(".lock"))?;
        if lock.try_lock().is_err() {
            listener.note("waiting for another image build to finish …");
            lock.lock()?;
        }
        let directory = all.join(path.as_str());
        let work = all.join(".work");
        let runtime = runtime()?;
        let mut origin = ImageOrigin::Unchanged;
        if !image
            .format
            .disk
            .into_iter()
            .chain(["kernel", "initrd", "cmdline"])
            .all(|file| directory.join(file).exists())
        {
            // Child processes of a killed command may still be running, so these directories have unique names.
            let [scratch, draft] = ["scratch", "image"].map(|name| work.join(format!("{name}-{}", std::process::id())));
            delete(&work);
            fs::create_dir_all(&scratch)?;
            let fetch = |client| runtime.block_on(directory_cache::fetch(client, &path, &scratch, &draft));
            let fetched = self.share.as_ref().map(fetch).transpose();
            origin = match fetched.map_err(|error| error.hint("omit --share to build the image locally"))? {
                Some(true) => ImageOrigin::Fetched,
                Some(false) | None => {
                    listener.note(&format!("building image {name} …"));
                    let built = image.build(&scratch, &draft, self.build.build_timeout.duration());
                    built.inspect_err(|_| delete(&work)).map_err(|error| failed(&error))?;
                    ImageOrigin::Built
                }
            };
            fs::set_permissions(&draft, Permissions::from_mode(0o755))?;
            for file in fs::read_dir(&draft)? {
                File::open(file?.path())?.sync_all()?;
            }
            // Only the newest image of a pool and format is kept. Machines here have their own links to its files.
            let earlier = fs::read_dir(&all)?
                .flatten()
                .filter(|entry| entry.file_name().to_str().and_then(|name| name.get(32..)) == Some(&ending));
            earlier.for_each(|entry| delete(&entry.path()));
            fs::rename(&draft, &directory)?;
            delete(&work);
        }
        if let Some(client) = &self.share {
            let stored = runtime.block_on(directory_cache::store(client, &path, &directory, &work, listener));
            delete(&work);
            stored?;
        }
        Ok(PoolImage { name: path.to_string(), directory, origin })
    }
}

/// Deletes a directory tree, including read-only directories. The next build cleans up any leftovers.
fn delete(directory: &Path) {
    if fs::remove_dir_all(directory).is_err() && directory.exists() {
        let _ = Run::new(std::process::Command::new("chmod").args(["-R", "u+rwX"]).arg(directory), SHORT).output();
        let _ = fs::remove_dir_all(directory);
    }
}
