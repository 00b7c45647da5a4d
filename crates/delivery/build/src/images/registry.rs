//! Pulls images from registries into the store.

use std::io;
use std::path::Path;

use icefield_cache::Hash;
use icefield_command::CommandError;
use icefield_command::environment::{ca_bundle_path, own_binary};
use icefield_registry::{Endpoint, RegistryError, Repository};
use icefield_spec::{ImageReference, StoredImage};

use super::login::LoginSecret;
use super::manifest::{Blobs, Descriptor, MAX_DOCUMENT_SIZE, store_image, verify};
use super::store::ImageStore;
use super::{ImageSources, login};

const UPDATE: &str = "to update it, use `git push -o pull` or `icefield apply --pull`";

/// Pulls an image, unless the store has the digest that its name resolves to. A tag with a `pin` resolves to that digest.
pub(super) fn pull(
    store: &ImageStore<'_>,
    reference: &ImageReference,
    pin: Option<&str>,
    secret: Option<LoginSecret<'_>>,
    sources: &ImageSources<'_>,
) -> Result<StoredImage, CommandError> {
    let failed = |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot pull {reference}"), error);
    // A mirror does not have private images, and must not get their logins.
    let mirror = if secret.is_none() { sources.mirror } else { None };
    let mirror = mirror.map(str::parse::<Endpoint>).transpose().map_err(|error| failed(&error))?;
    let host = mirror.as_ref().map_or(reference.registry.as_str(), Endpoint::authority).to_owned();
    let mut repository = Repository {
        endpoint: mirror.unwrap_or_else(|| Endpoint::of_registry(&host)),
        name: reference.repository.clone(),
        login: login::find(&host, secret, sources)?,
        ca_bundle: ca_bundle_path(),
        worker: own_binary(),
    };
    let digest = match (&reference.digest, pin) {
        (Some(digest), _) => Ok(digest.clone()),
        (None, Some(pin)) => {
            // Without the registry, the pinned image may still be in the store.
            if repository.resolve(&reference.tag).is_ok_and(|newest| newest != pin) {
                sources.listener.note(&format!("{reference} has a newer image; {UPDATE}"));
            }
            Ok(pin.to_owned())
        }
        (None, None) => repository.resolve(&reference.tag).map_err(io::Error::other),
    };
    let pulled = digest.and_then(|digest| {
        store.image(&digest, || {
            sources.listener.note(&format!("pulling {reference} …"));
            let top = Blobs::manifest(&mut repository, &digest)?;
            verify(&digest, Hash::of(&top))?;
            store_image(store, &mut repository, &top)
        })
    });
    pulled.map_err(|error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(RegistryError::Denied) => failed(&error).hint(format!(
            "check its name; for a private image, use `podman login {host}`, or credentials = secret(…)"
        )),
        Some(RegistryError::NotFound) if pin.is_some() => {
            failed(&error).cause(format!("the registry no longer has the image that runs; {UPDATE}"))
        }
        Some(RegistryError::NotFound) => failed(&error)
            .hint("check the image's name and tag")
            .hint("for a file, write archive(\"FILE\"); for an image of your own Podman, \"localhost/NAME\""),
        _ => failed(&error),
    })
}

impl Blobs for Repository {
    fn manifest(&mut self, digest: &str) -> io::Result<Vec<u8>> {
        Repository::manifest(self, digest, MAX_DOCUMENT_SIZE).map_err(io::Error::other)
    }

    fn copy(&mut self, blob: &Descriptor, to: &Path) -> io::Result<()> {
        self.download(&blob.digest, blob.size, to).map_err(io::Error::other)
    }
}
