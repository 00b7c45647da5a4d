//! Pulls, builds or imports container images, and packages them for the cluster.
//!
//! Each layer becomes a package, so it is sent once, whichever images have it, and nodes get it from each other. Nodes never talk to
//! a registry, and need no login for one.

mod base_images;
mod build_cache;
mod healthcheck;
mod layout;
mod login;
mod manifest;
mod pins;
mod podman;
mod registry;
mod secrets;
mod store;
mod volumes;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_api::{RegistryLogin, RegistryLoginRequest};
use icefield_command::CommandError;
use icefield_command::client::Connector;
use icefield_spec::{Container, Image, ImageReference, Millis, Name, ServiceName, Spec, StoredImage, Unit};

pub use self::pins::ImagePins;
pub use self::secrets::{BuildSecrets, mounted_secrets, redact};
use self::store::ImageStore;
pub(crate) use self::store::recently_used;
pub use self::volumes::remove_image_settings;
use crate::{BuildFailure, BuildListener};

/// The options for pulling and building images.
pub(crate) struct ImageSources<'a> {
    /// The directory of the source file.
    pub(crate) directory: &'a Path,
    /// The URL of a mirror for all registries.
    pub(crate) mirror: Option<&'a str>,
    /// The cluster to fetch registry credentials from, if any.
    pub(crate) cluster: Option<&'a dyn Connector>,
    /// Prefetched registry credentials.
    pub(crate) logins: &'a [(RegistryLoginRequest, RegistryLogin)],
    pub(crate) pins: &'a ImagePins,
    pub(crate) secrets: &'a BuildSecrets,
    /// See [`crate::BuildOptions::cache_owner`].
    pub(crate) cache_owner: Option<&'a str>,
    /// The images of all steps that were built or found in the cache so far.
    pub(crate) steps: RefCell<BTreeSet<String>>,
    /// The timeout for one build.
    pub(crate) timeout: Duration,
    pub(crate) listener: &'a dyn BuildListener,
}

/// Resolves the images of `spec`, and pins their digests and packages in it. Returns their source files.
pub(crate) fn pin(spec: &mut Spec, sources: &ImageSources<'_>) -> Result<Vec<PathBuf>, BuildFailure> {
    let fleet = spec.systems();
    let services = spec.services.values().map(|service| (&service.unit, &service.rules));
    let workloads = services.chain(spec.jobs.values().map(|job| (&job.unit, &job.rules)));
    let mut systems = Vec::<(Image, BTreeSet<String>)>::new();
    for (unit, rules) in workloads {
        for container in unit.run.containers().filter(|container| container.lacks_image()) {
            match systems.iter_mut().find(|(image, _)| *image == container.image) {
                Some((_, wanted)) => wanted.extend(fleet.of(rules)),
                None => systems.push((container.image.clone(), fleet.of(rules))),
            }
        }
    }
    let mut images = PinnedImages { sources, systems, known: Vec::new(), watched: Vec::new() };
    for (name, service) in &mut spec.services {
        let has_default_deadline = service.update.deadline == service.update.deadline_for(&service.unit);
        let lacked_image = service.unit.run.containers().any(Container::lacks_image);
        images.pin(name, service.namespace.as_ref(), &mut service.unit)?;
        if lacked_image {
            volumes::take_port(&mut service.unit).map_err(CommandError::from)?;
            volumes::declare(name, service)?;
        }
        if has_default_deadline && lacked_image {
            // Only now are the image's HEALTHCHECK and size known.
            service.update.deadline = service.update.deadline_for(&service.unit) + transfer_time(&service.unit);
        }
    }
    for (name, job) in &mut spec.jobs {
        images.pin(name, job.namespace.as_ref(), &mut job.unit)?;
    }
    if let Some(stack) = sources.cache_owner.filter(|_| !sources.steps.borrow().is_empty())
        && let Err(error) = build_cache::retain(stack, &sources.steps.borrow())
    {
        sources.listener.note(&format!("cannot remove old images from the build cache: {error}"));
    }
    Ok(images.watched)
}

/// Pins the images of `spec` that are archives in `directory`, so that a plan without a cluster knows their architectures. It needs
/// neither the network nor a build, and reads nothing if all machines have one architecture.
///
/// # Errors
/// An archive is invalid, or fits no machine.
pub fn pin_archives(spec: &mut Spec, directory: &Path) -> Result<(), CommandError> {
    let systems: BTreeSet<String> = spec.machines().map(|machine| machine.system.clone()).collect();
    if systems.len() < 2 {
        return Ok(());
    }
    let store = ImageStore::open(&systems)?;
    let mut result = Ok(());
    let services = spec.services.values_mut().map(|service| &mut service.unit);
    for unit in services.chain(spec.jobs.values_mut().map(|job| &mut job.unit)) {
        unit.run.for_each_container_mut(|container| {
            if let (Image::Archive { archive }, None, Ok(())) = (&container.image, &container.stored, &result) {
                let read =
                    crate::packages::within(directory, archive).and_then(|path| layout::read_archive(&store, &path));
                result = read.map(|stored| container.stored = Some(stored));
            }
        });
    }
    result
}

/// Returns the extra time that a node gets to download and unpack large images: a minute for each full 256 MiB.
fn transfer_time(unit: &Unit) -> Millis {
    let Ok(packages) = crate::packages::open() else { return Millis::default() };
    let stored = unit.run.containers().filter_map(|container| container.stored.as_ref()?.systems.values().next());
    let layers = stored.flat_map(|files| &files.layers);
    let sizes = layers.filter_map(|layer| Some(packages.open_nar(&layer.base_name().parse().ok()?).ok()??.1));
    Millis::new(sizes.sum::<u64>() / (256 << 20) * 60_000)
}

/// The images of a spec that have been resolved so far.
struct PinnedImages<'a> {
    sources: &'a ImageSources<'a>,
    /// The system types of the nodes that may run each image.
    systems: Vec<(Image, BTreeSet<String>)>,
    /// Services often share an image, and must get the same one even if its tag moves meanwhile.
    known: Vec<(Image, Option<&'a str>, StoredImage)>,
    watched: Vec<PathBuf>,
}

impl PinnedImages<'_> {
    fn pin(&mut self, name: &ServiceName, namespace: Option<&Name>, unit: &mut Unit) -> Result<(), BuildFailure> {
        for container in unit.run.containers().filter(|container| container.lacks_image()) {
            if self.find(name, &container.image).is_some() {
                continue;
            }
            let Some((_, systems)) = self.systems.iter().find(|(image, _)| *image == container.image) else { continue };
            let pin = self.sources.pins.digest(name, &container.image);
            let stored = get(container, pin, namespace, systems, self.sources, &mut self.watched);
            let stored = stored.map_err(|error| BuildFailure {
                error: error.cause(format!("the image is used by {name}")),
                watched: self.watched.clone(),
            })?;
            self.known.push((container.image.clone(), pin, stored));
        }
        unit.run.for_each_container_mut(|container| {
            if container.lacks_image() {
                container.stored = self.find(name, &container.image).cloned();
            }
        });
        Ok(())
    }

    fn find(&self, user: &ServiceName, image: &Image) -> Option<&StoredImage> {
        let pin = self.sources.pins.digest(user, image);
        self.known.iter().find(|(known, digest, _)| known == image && *digest == pin).map(|(.., stored)| stored)
    }
}

fn get(
    container: &Container,
    pin: Option<&str>,
    namespace: Option<&Name>,
    systems: &BTreeSet<String>,
    sources: &ImageSources<'_>,
    watched: &mut Vec<PathBuf>,
) -> Result<StoredImage, CommandError> {
    let store = ImageStore::open(systems)?;
    match &container.image {
        Image::Registry(name) => {
            let reference: ImageReference = name.parse().map_err(|error| CommandError::new(format!("{error}")))?;
            if reference.registry == "localhost" {
                return podman::import_local(&store, name, sources);
            }
            let secret = container.credentials.as_ref().map(|secret| (secret, namespace));
            registry::pull(&store, &reference, pin, secret, sources)
        }
        Image::Archive { archive } => {
            watched.push(sources.directory.join(archive));
            layout::read_archive(&store, &crate::packages::within(sources.directory, archive)?)
        }
        Image::Dockerfile(dockerfile) => podman::build(&store, dockerfile, sources, watched),
        Image::Nix { .. } => Err(CommandError::new("a closure has no image")),
    }
}
