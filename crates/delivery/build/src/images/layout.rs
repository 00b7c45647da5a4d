//! Images in files: the OCI image layout, and the older archives of `docker save`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path};
use std::{fs, io};

use icefield_cache::Hash;
use icefield_command::CommandError;
use icefield_spec::{ImageFiles, StoredImage};
use serde::Deserialize;

use super::healthcheck;
use super::manifest::{Blobs, Descriptor, MAX_DOCUMENT_SIZE, digest_of, matches_system, store_image};
use super::store::ImageStore;

/// The maximum decompressed size of an archive, in bytes.
const MAX_ARCHIVE_SIZE: u64 = 32 << 30;

/// An image in the `manifest.json` of `docker save`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    layers: Vec<String>,
}

/// Imports the first image of an archive.
pub(super) fn read_archive(store: &ImageStore<'_>, archive: &Path) -> Result<StoredImage, CommandError> {
    let read = || {
        let found = fs::metadata(archive)?;
        if !found.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        store.image(&(archive, found.ino(), found.len(), found.ctime(), found.ctime_nsec()), || {
            let directory = store.scratch()?;
            icefield_archive::extract_files(File::open(archive)?, directory.path(), MAX_ARCHIVE_SIZE)?;
            match (directory.path().join("index.json").exists(), directory.path().join("manifest.json").exists()) {
                (true, _) => read_layout(store, directory.path()),
                (false, true) => read_docker(store, directory.path()),
                (false, false) => Err(io::Error::other(
                    "the archive contains no image; create one with `podman save` or `docker save`",
                )),
            }
        })
    };
    read().map_err(|error| CommandError::caused_by(format!("cannot use the image in {}", archive.display()), &error))
}

/// Imports the image from an OCI layout directory, which must not contain symlinks.
pub(super) fn read_layout(store: &ImageStore<'_>, directory: &Path) -> io::Result<StoredImage> {
    let image = store_image(
        store,
        &mut BlobDirectory(&directory.join("blobs/sha256")),
        &read_document(&directory.join("index.json"))?,
    )?;
    Ok(with_content_digest(image))
}

/// Gives an image a digest derived only from its files. The index digest would also cover names and timestamps.
fn with_content_digest(image: StoredImage) -> StoredImage {
    let files = serde_json::to_vec(&image.systems).unwrap_or_default();
    StoredImage { digest: digest_of(Hash::of(&files)), ..image }
}

fn read_docker(store: &ImageStore<'_>, directory: &Path) -> io::Result<StoredImage> {
    let images: Vec<DockerImage> = serde_json::from_slice(&read_document(&directory.join("manifest.json"))?)?;
    let image = images.first().filter(|image| image.layers.len() <= ImageFiles::MAX_LAYERS);
    let image = image.ok_or_else(|| io::Error::other("the archive contains no image, or one with too many layers"))?;
    let file = |name: &str| match Path::new(name)
        .components()
        .all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
    {
        true => Ok(directory.join(name)),
        false => Err(io::Error::other(format!("the path {name:?} points outside the archive"))),
    };
    let pack = |name: &String| store.blob(None, |to| fs::hard_link(file(name)?, to));
    let mut systems = BTreeMap::new();
    for system in store.systems {
        if matches_system(&file(&image.config)?, system)? {
            let layers = image.layers.iter().map(pack).collect::<io::Result<_>>()?;
            systems.insert(system.clone(), ImageFiles { config: pack(&image.config)?, layers });
        }
    }
    let health = healthcheck::parse(&read_document(&file(&image.config)?)?)?;
    store.assemble(String::new(), systems, health).map(with_content_digest)
}

/// Reads a manifest or a configuration.
pub(super) fn read_document(file: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    open(file)?.take(MAX_DOCUMENT_SIZE).read_to_end(&mut text)?;
    Ok(text)
}

fn open(file: &Path) -> io::Result<File> {
    let name = file.file_name().unwrap_or_default().display();
    File::open(file).map_err(|error| io::Error::other(format!("cannot read the entry {name}: {error}")))
}

/// A directory of blobs, each named by the digits of its digest.
struct BlobDirectory<'a>(&'a Path);

impl Blobs for BlobDirectory<'_> {
    fn manifest(&mut self, digest: &str) -> io::Result<Vec<u8>> {
        read_document(&self.0.join(digest.trim_start_matches("sha256:")))
    }

    fn copy(&mut self, blob: &Descriptor, to: &Path) -> io::Result<()> {
        let from = open(&self.0.join(blob.digest.trim_start_matches("sha256:")))?;
        io::copy(&mut from.take(blob.size), &mut File::create_new(to)?).map(drop)
    }
}
