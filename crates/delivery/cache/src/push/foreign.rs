//! Stores directories that Nix did not build as cache paths. They are input-addressed, so only a signature authenticates their content.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::path::Path;
use std::sync::Arc;

use super::pack::{Packed, pack};
use super::{Destination, PushError};
use crate::directory::Directory;
use crate::fetch::{Fetcher, Source};
use crate::narinfo::NarInfo;
use crate::packages::unpack;
use crate::signature::{PublicKey, SecretKey};
use crate::store_path::{StoreDir, StorePath};
use crate::verifier::NarVerifier;

/// The zstd compression level.
const ZSTD_LEVEL: i32 = 3;

impl Destination {
    /// Stores the directory `from` as `path`, signed with `key`. Returns false if the cache has the path already. It blocks while it
    /// packs the directory.
    ///
    /// # Errors
    /// The directory cannot be read, or the cache rejects it.
    pub async fn put_directory(&self, path: &StorePath, from: &Path, key: &SecretKey) -> Result<bool, PushError> {
        if self.has(path.hash()).await? {
            return Ok(false);
        }
        let packed = pack(from, Some(ZSTD_LEVEL)).map_err(|source| PushError::Pack { path: path.clone(), source });
        let Packed { file, hashes, compression } = packed?;
        let mut info = NarInfo {
            store_dir: StoreDir::default(),
            path: path.clone(),
            url: format!("nar/{}.nar{}", hashes.file_hash.base32(), compression.extension()),
            compression,
            file_hash: Some(hashes.file_hash),
            file_size: Some(hashes.file_size),
            nar_hash: hashes.nar_hash,
            nar_size: hashes.nar_size,
            references: Vec::new(),
            deriver: None,
            system: None,
            signatures: Vec::new(),
            ca: None,
        };
        info.sign(key);
        self.put_nar(&info, file, hashes.file_size).await?;
        self.publish(&info).await.map(|()| true)
    }

    /// Creates the directory `to` with the content of `path`. Returns false if the cache lacks the path. `scratch` is an empty directory
    /// for the download. It blocks while it unpacks.
    ///
    /// # Errors
    /// The cache cannot be read, none of the `trusted` keys has signed the path, or its content is not what was signed.
    pub async fn get_directory(
        &self,
        path: &StorePath,
        trusted: &[PublicKey],
        scratch: &Path,
        to: &Path,
    ) -> io::Result<bool> {
        let directory = match self {
            Self::Directory(directory) => Arc::clone(directory),
            Self::Url { url, http, .. } => {
                let directory =
                    Arc::new(Directory::open(scratch, Some(&StoreDir::default())).map_err(io::Error::other)?);
                let sources = vec![Source::new(url, http.clone())];
                let fetcher = Fetcher::new(Arc::clone(&directory), None, sources, trusted.to_vec());
                fetcher.fetch(path.hash()).await.map_err(io::Error::other)?;
                directory
            }
        };
        let Some(kept) = directory.narinfo(path.hash())? else { return Ok(false) };
        let info = &kept.info;
        if info.path != *path || !info.is_signed_by(trusted) {
            return Err(io::Error::other(format!("{path} is not signed by a trusted key")));
        }
        let packed = info.file_name().map(|name| directory.nar(name)).transpose()?.flatten();
        let mut nar = tempfile::tempfile_in(scratch)?;
        decompress(
            &packed.ok_or_else(|| io::Error::other(format!("file {} not found in the cache", info.url)))?.file,
            info,
            nar.try_clone()?,
        )?;
        nar.rewind()?;
        unpack(nar, to).map(|()| true)
    }
}

/// Writes the NAR in `packed` to `out`, and checks it against `info`.
fn decompress(mut packed: &File, info: &NarInfo, out: File) -> io::Result<()> {
    let mut verifier = NarVerifier::new(&info.compression, info.nar_size)?.unpacking(out);
    let mut chunk = vec![0; 256 << 10];
    loop {
        match packed.read(&mut chunk)? {
            0 => return verifier.finish()?.mismatch(info).map_or(Ok(()), |problem| Err(io::Error::other(problem))),
            read => verifier.update(&chunk[..read])?,
        }
    }
}
