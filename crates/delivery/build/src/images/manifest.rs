//! Resolves OCI and Docker image indexes and manifests to their layers.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use icefield_cache::{Hash, MAX_PACKAGE_SIZE};
use icefield_spec::{Health, ImageFiles, ImageReference, StoredImage};
use serde::Deserialize;

use super::healthcheck;
use super::layout::read_document;
use super::store::ImageStore;

/// The maximum size of a manifest or image config, in bytes.
pub(super) const MAX_DOCUMENT_SIZE: u64 = 4 << 20;
/// The maximum nesting depth of image indexes.
const MAX_INDEX_DEPTH: u32 = 3;

/// An untrusted source of image blobs: a registry or a directory.
pub(super) trait Blobs {
    /// Returns the manifest or the index with this digest.
    fn manifest(&mut self, digest: &str) -> io::Result<Vec<u8>>;
    /// Writes a blob to a new file, reading no more than its declared size.
    fn copy(&mut self, blob: &Descriptor, to: &Path) -> io::Result<()>;
}

/// An OCI content descriptor.
#[derive(Debug, Deserialize)]
pub(super) struct Descriptor {
    pub(super) digest: String,
    pub(super) size: u64,
    platform: Option<ImagePlatform>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ImagePlatform {
    architecture: String,
    os: String,
    variant: Option<String>,
}

/// An index with the manifests for several platforms, or the manifest for one.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Document {
    Index { manifests: Vec<Descriptor> },
    Manifest { config: Descriptor, layers: Vec<Descriptor> },
}

impl ImagePlatform {
    /// True if the platform matches this Nix system type.
    pub(super) fn matches_system(&self, system: &str) -> bool {
        self.os == "linux" && self.architecture == architecture(system)
    }
}

/// Returns the OCI architecture of a Nix system such as `x86_64-linux`.
pub(super) fn architecture(system: &str) -> &str {
    match system.trim_end_matches("-linux") {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "armv7l" | "armv6l" => "arm",
        "i686" => "386",
        "powerpc64le" => "ppc64le",
        other => other,
    }
}

pub(super) fn digest_of(hash: Hash) -> String {
    format!("sha256:{}", hash.hex())
}

/// Stores the image whose index or manifest is `top`, for every cluster platform that it supports.
pub(super) fn store_image(store: &ImageStore<'_>, blobs: &mut dyn Blobs, top: &[u8]) -> io::Result<StoredImage> {
    let mut systems = BTreeMap::new();
    let mut health = None;
    for system in store.systems {
        if let Some((files, check)) = store_for(store, blobs, top, system, 0)? {
            systems.insert(system.clone(), files);
            health = health.or(check);
        }
    }
    store.assemble(digest_of(Hash::of(top)), systems, health)
}

/// Returns the entry of an index for `system`. On amd64, that is the lowest variant, because the higher ones crash on older CPUs.
fn choose<'a>(manifests: &'a [Descriptor], system: &str) -> Option<&'a Descriptor> {
    let matches = |one: &&Descriptor| one.platform.as_ref().is_none_or(|platform| platform.matches_system(system));
    let level = |one: &&'a Descriptor| {
        one.platform.as_ref().filter(|platform| platform.architecture == "amd64")?.variant.as_deref()
    };
    manifests.iter().filter(matches).min_by_key(level)
}

fn store_for(
    store: &ImageStore<'_>,
    blobs: &mut dyn Blobs,
    document: &[u8],
    system: &str,
    depth: u32,
) -> io::Result<Option<(ImageFiles, Option<Health>)>> {
    let document = serde_json::from_slice(document);
    match document.map_err(|_| io::Error::other("unsupported manifest format: expected OCI or Docker schema 2"))? {
        Document::Index { .. } if depth >= MAX_INDEX_DEPTH => {
            Err(io::Error::other("image indexes are nested too deeply"))
        }
        Document::Index { manifests } => {
            let Some(chosen) = choose(&manifests, system) else { return Ok(None) };
            check(chosen, MAX_DOCUMENT_SIZE)?;
            let inner = blobs.manifest(&chosen.digest)?;
            verify(&chosen.digest, Hash::of(&inner))?;
            store_for(store, blobs, &inner, system, depth + 1)
        }
        Document::Manifest { layers, .. } if layers.len() > ImageFiles::MAX_LAYERS => {
            Err(io::Error::other(format!("the image has more than {} layers", ImageFiles::MAX_LAYERS)))
        }
        Document::Manifest { config, layers } => {
            check(&config, MAX_DOCUMENT_SIZE)?;
            layers.iter().try_for_each(|layer| check(layer, MAX_PACKAGE_SIZE - 4_096))?;
            let file = store.scratch()?;
            let text = file.path().join("config");
            blobs.copy(&config, &text)?;
            if !matches_system(&text, system)? {
                return Ok(None);
            }
            let health = healthcheck::parse(&read_document(&text)?)?;
            let config = store.blob(Some(&config.digest), |to| std::fs::rename(&text, to))?;
            let layers = layers.iter().map(|layer| store.blob(Some(&layer.digest), |to| blobs.copy(layer, to)));
            Ok(Some((ImageFiles { config, layers: layers.collect::<io::Result<_>>()? }, health)))
        }
    }
}

/// True if the image config file targets `system`.
pub(super) fn matches_system(config: &Path, system: &str) -> io::Result<bool> {
    let text = read_document(config)?;
    let platform = serde_json::from_slice::<ImagePlatform>(&text);
    Ok(platform.map_err(|_| io::Error::other("not a container image"))?.matches_system(system))
}

/// Checks that the digest is safe to use in a path, and that the size is at most `max_bytes`.
fn check(descriptor: &Descriptor, max_bytes: u64) -> io::Result<()> {
    if !ImageReference::is_digest(&descriptor.digest) {
        return Err(io::Error::other("the manifest has a digest that is not SHA-256"));
    }
    match descriptor.size <= max_bytes {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "blob {} is {} MiB, which exceeds the limit of {} MiB",
            descriptor.digest,
            descriptor.size >> 20,
            max_bytes >> 20
        ))),
    }
}

/// Checks that the hash `found` matches `digest`.
pub(super) fn verify(digest: &str, found: Hash) -> io::Result<()> {
    match digest_of(found) {
        found if found == digest => Ok(()),
        found => Err(io::Error::other(format!("digest mismatch: expected {digest}, got {found}"))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_variant_that_runs_on_every_cpu_is_chosen() {
        let entries = [("arm64", Some("v8")), ("amd64", Some("v4")), ("amd64", None)].map(|(architecture, variant)| {
            let platform = json!({"os": "linux", "architecture": architecture, "variant": variant});
            let entry = json!({"digest": variant.unwrap_or("plain"), "size": 1, "platform": platform});
            Descriptor::deserialize(entry).unwrap()
        });
        assert_eq!(choose(&entries, "x86_64-linux").unwrap().digest, "plain");
        assert_eq!(choose(&entries, "aarch64-linux").unwrap().digest, "v8");
    }
}
