//! Pulls, builds or imports container images, and packages them for the cluster.
//!
//! Each layer becomes a package, so it is sent once, whichever images have it, and nodes get it from each other. Nodes never talk to
//! a registry, and need no login for one.

mod layout;
mod login;
mod manifest;
mod podman;
mod registry;
mod store;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use icefield_api::{RegistryLogin, RegistryLoginRequest};
use icefield_command::CommandError;
use icefield_command::client::Connector;
use icefield_spec::{Container, Image, ImageReference, Name, Run, Spec, StoredImage};

use self::store::ImageStore;
pub(crate) use self::store::recently_used;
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
    /// The timeout for one build.
    pub(crate) timeout: Duration,
    pub(crate) listener: &'a dyn BuildListener,
}

/// Resolves the images of `spec`, and pins their digests and packages in it. Returns their source files.
pub(crate) fn pin(spec: &mut Spec, sources: &ImageSources<'_>) -> Result<Vec<PathBuf>, BuildFailure> {
    let machines = spec.nodes.values().map(|node| &node.machine).chain(spec.pools.values().map(|pool| &pool.machine));
    let systems: BTreeSet<String> = machines.map(|machine| machine.system.clone()).collect();
    let services = spec.services.iter_mut().map(|(name, service)| (name, &service.namespace, &mut service.unit));
    let jobs = spec.jobs.iter_mut().map(|(name, job)| (name, &job.namespace, &mut job.unit));
    let mut watched = Vec::new();
    // Services often share an image, and must get the same one even if its tag moves meanwhile.
    let mut known: Vec<(Image, StoredImage)> = Vec::new();
    for (name, namespace, unit) in services.chain(jobs) {
        let Run::Container(container) = &mut unit.run else { continue };
        if !container.lacks_image() {
            continue;
        }
        let stored = match known.iter().find(|(image, _)| *image == container.image) {
            Some((_, stored)) => Ok(stored.clone()),
            None => get(container, namespace.as_ref(), &systems, sources, &mut watched),
        };
        let stored = stored.map_err(|error| BuildFailure {
            error: error.cause(format!("the image is used by {name}")),
            watched: watched.clone(),
        })?;
        known.push((container.image.clone(), stored.clone()));
        container.stored = Some(stored);
    }
    Ok(watched)
}

fn get(
    container: &Container,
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
            registry::pull(&store, &reference, secret, sources)
        }
        Image::Archive { archive } => {
            watched.push(sources.directory.join(archive));
            layout::read_archive(&store, &crate::packages::within(sources.directory, archive)?)
        }
        Image::Dockerfile(dockerfile) => podman::build(&store, dockerfile, sources, watched),
        Image::Nix { .. } => Err(CommandError::new("a closure has no image")),
    }
}
