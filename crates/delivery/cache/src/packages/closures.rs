//! Nix closures as packages: one for the NAR of each store path, and one for the manifest.

use std::io::{self, BufWriter, Read as _};
use std::path::Path;

use icefield_api::{ClosureManifest, ManifestPath};

use super::{MAX_PACKAGE_SIZE, NarWriter, Packages};
use crate::compression::Compression;
use crate::nar::{self, Event, Parser, Sink as _};
use crate::verifier::NarVerifier;
use crate::{NarInfo, StoreDir, StorePath};

/// Returns the narinfos of the paths of a closure that are not too large for a package. They have no signatures.
///
/// # Errors
/// A hash is invalid, the paths are not all in one store, or the closure is incomplete.
pub fn manifest_narinfos(manifest: &ClosureManifest) -> io::Result<Vec<NarInfo>> {
    let store = manifest.root.as_str().rsplit_once('/').unwrap_or_default().0;
    let store_dir: StoreDir = store.parse().map_err(io::Error::other)?;
    let member = |path: &icefield_spec::StorePath| {
        if !manifest.paths.contains_key(path) {
            return Err(io::Error::other(format!("{path} is missing from the manifest")));
        }
        store_dir.path(path.as_str()).map_err(io::Error::other)
    };
    member(&manifest.root)?;
    let narinfo = |(path, entry): (_, &ManifestPath)| {
        let mut references = entry.references.iter().map(member).collect::<io::Result<Vec<_>>>()?;
        references.sort();
        let package = super::info_of(entry.nar_hash.parse().map_err(io::Error::other)?, entry.nar_size);
        Ok(NarInfo { store_dir: store_dir.clone(), path: member(path)?, references, ..package })
    };
    manifest.paths.iter().filter(|(_, entry)| entry.nar_size <= MAX_PACKAGE_SIZE).map(narinfo).collect()
}

impl NarInfo {
    /// Returns the name of the package with the same NAR.
    pub fn package(&self) -> StorePath {
        StorePath::of_package(self.nar_hash)
    }
}

impl Packages {
    /// Packs a store path, which may also be a file or a link.
    ///
    /// # Errors
    /// The store path cannot be read or stored, or is too large.
    pub fn pack_store_path(&self, path: &Path) -> io::Result<StorePath> {
        self.write_nar(|writer| nar::pack(path, writer))
    }

    /// Stores a manifest, and returns the name of its package.
    ///
    /// # Errors
    /// The manifest cannot be written.
    pub fn pack_manifest(&self, manifest: &ClosureManifest) -> io::Result<StorePath> {
        self.write_nar(|writer| writer.write(&nar::nar_of(&serde_json::to_vec(manifest)?)))
    }

    /// Reads a package that [`Self::pack_manifest`] has made; `None` if it is not in the cache.
    ///
    /// # Errors
    /// The manifest cannot be read.
    pub fn manifest(&self, package: &StorePath) -> io::Result<Option<ClosureManifest>> {
        let Some((mut file, _)) = self.open_nar(package)? else { return Ok(None) };
        let mut nar = Vec::new();
        file.read_to_end(&mut nar)?;
        let mut json = Vec::new();
        Parser::default().read(&nar, &mut |event| {
            if let Event::Contents(bytes) = event {
                json.extend_from_slice(bytes);
            }
            Ok(())
        })?;
        Ok(Some(serde_json::from_slice(&json)?))
    }

    pub(super) fn write_nar(&self, write: impl FnOnce(&mut NarWriter) -> io::Result<()>) -> io::Result<StorePath> {
        let verifier = NarVerifier::new(&Compression::None, u64::MAX)?;
        let mut writer = NarWriter { temp_file: BufWriter::new(self.directory.temp_file()?), verifier };
        write(&mut writer)?;
        let hashes = writer.verifier.finish()?;
        self.persist(writer.temp_file.into_inner().map_err(io::IntoInnerError::into_error)?, hashes)
    }
}
