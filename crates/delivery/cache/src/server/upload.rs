use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::header::EXPECT;
use hyper::{HeaderMap, StatusCode};
use tokio::sync::mpsc;

use super::limits::{MAX_EXTRA_FILE_SIZE, MIN_FREE_DISK};
use super::read::{blocking, unavailable};
use super::republish::republish;
use super::response::{HttpResponse, Rejection, text};
use super::route::{Service, Target};
use crate::compression::Compression;
use crate::directory::{Directory, check_file};
use crate::hash::Hash;
use crate::narinfo::{MAX_NARINFO_SIZE, NarInfo};
use crate::store_path::PathHash;
use crate::verifier::{FileHashes, NarVerifier};

/// The number of body chunks buffered ahead of the disk writer.
const BUFFERED_CHUNKS: usize = 4;
/// The maximum number of bytes drained from a rejected request, within `DRAIN_TIMEOUT`.
const MAX_DRAIN_BYTES: usize = 256 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

impl Service {
    /// Handles an upload.
    pub(super) async fn take(
        &self,
        target: &Target<'_>,
        headers: &HeaderMap,
        mut body: Incoming,
    ) -> Result<HttpResponse, Rejection> {
        let taken = self.store_body(target, headers, &mut body).await;
        if taken.is_err() && !headers.contains_key(EXPECT) {
            // Many clients send the whole body before they read the response. They would not see the reason if the
            // connection was closed now.
            drop(tokio::time::timeout(DRAIN_TIMEOUT, drain(&mut body)).await);
        }
        taken
    }

    async fn store_body(
        &self,
        target: &Target<'_>,
        headers: &HeaderMap,
        body: &mut Incoming,
    ) -> Result<HttpResponse, Rejection> {
        let cache = &self.cache;
        let directory = match cache.directory.clone() {
            Some(directory) if !cache.tokens.is_empty() => directory,
            _ => {
                return Err(Rejection::new(StatusCode::FORBIDDEN, "this cache is read-only"));
            }
        };
        if !cache.tokens.authorizes(headers) {
            let hint =
                "uploads need a token: send it as a bearer token, or as this host's password in Nix's netrc-file";
            return Err(Rejection::new(StatusCode::UNAUTHORIZED, hint));
        }
        // This is only what the client claims. The real size is checked while the body arrives.
        let announced = body.size_hint().exact().unwrap_or_default();
        let max_size = match target {
            Target::Nar(..) => cache.limits.max_nar_size,
            Target::NarInfo(_) => MAX_NARINFO_SIZE as u64,
            _ => MAX_EXTRA_FILE_SIZE as u64,
        };
        if announced > max_size {
            let message = format!("the body is larger than {max_size} bytes");
            return Err(Rejection::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        if directory.free_disk_bytes()? < announced.saturating_add(MIN_FREE_DISK) {
            return Err(Rejection::new(StatusCode::INSUFFICIENT_STORAGE, "not enough disk space in the cache"));
        }
        match *target {
            Target::Nar(name, _) => self.upload_nar(directory, name, body).await?,
            Target::NarInfo(hash) => {
                let body = self.read_limited(body, MAX_NARINFO_SIZE).await?;
                self.upload_narinfo(directory, hash, &body).await?;
            }
            // Both are ignored: the listing is made here from the NAR, and the cache's own description stays.
            Target::Listing(_) | Target::CacheInfo => {
                self.read_limited(body, MAX_EXTRA_FILE_SIZE).await?;
            }
            Target::Extra(name) => {
                let body = self.read_limited(body, MAX_EXTRA_FILE_SIZE).await?;
                let name = name.to_owned();
                let write = move || {
                    if directory.conflicts_with_realisation(&name, &body)? {
                        return Ok(Err(Rejection::new(
                            StatusCode::CONFLICT,
                            format!("{name} already exists with a different output path"),
                        )));
                    }
                    directory.write(&name, &body).map(Ok)
                };
                blocking(write).await??;
            }
            Target::Home | Target::Health | Target::Metrics => {
                return Err(Rejection::bad("this URL does not accept uploads"));
            }
        }
        Ok(text(StatusCode::OK, Bytes::new()))
    }

    /// True if a NAR is fully uploaded and only its narinfo is pending. Only clients authorized to upload can see this.
    pub(super) fn is_pending_upload(&self, name: &str, headers: &HeaderMap) -> bool {
        let directory = if self.cache.tokens.authorizes(headers) { self.cache.directory.as_ref() } else { None };
        directory.is_some_and(|directory| directory.incoming_path(name).exists())
    }

    /// Receives a NAR. It stays invisible until its narinfo arrives.
    async fn upload_nar(&self, directory: Arc<Directory>, name: &str, body: &mut Incoming) -> Result<(), Rejection> {
        let compression = Compression::of_file(name).ok_or_else(|| {
            Rejection::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "unsupported NAR format: expected .nar, .nar.zst or .nar.xz; add ?compression=zstd to the cache URL",
            )
        })?;
        let hash = name.split_once('.').and_then(|(hash, _)| Hash::from_base32(hash));
        let hash = hash.ok_or_else(|| Rejection::bad("a NAR file must be named by its hash: nar/HASH.nar.zst"))?;
        let Ok(_permit) = self.uploads.acquire().await else { return Err(cancelled().into()) };
        let (chunks, receiver) = mpsc::channel(BUFFERED_CHUNKS);
        let owned = name.to_owned();
        let max_size = self.limits().max_nar_size;
        let receiving =
            tokio::task::spawn_blocking(move || receive(&directory, &owned, &compression, hash, max_size, receiver));
        let mut came = Ok(());
        loop {
            match tokio::time::timeout(self.limits().stall_timeout, body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    let Ok(data) = frame.into_data() else { continue };
                    // Sending fails if the other thread has found an error, which it returns below.
                    if chunks.send(Some(data)).await.is_err() {
                        break;
                    }
                }
                Ok(Some(Err(error))) => {
                    came = Err(Rejection::bad(format!("upload was interrupted: {error}")));
                    break;
                }
                Ok(None) => {
                    // Only this marks the end of a complete body.
                    drop(chunks.send(None).await);
                    break;
                }
                Err(_) => {
                    came = Err(Rejection::new(StatusCode::REQUEST_TIMEOUT, "upload timed out"));
                    break;
                }
            }
        }
        drop(chunks);
        let received = receiving.await.unwrap_or_else(|_| Err(cancelled()));
        came?;
        received.map_err(Rejection::from_upload_error)
    }

    /// Receives a narinfo. If it matches the uploaded NAR, its path becomes visible.
    async fn upload_narinfo(&self, directory: Arc<Directory>, hash: PathHash, body: &[u8]) -> Result<(), Rejection> {
        let cache = &self.cache;
        let invalid = |message: String| Rejection::new(StatusCode::UNPROCESSABLE_ENTITY, message);
        let text = std::str::from_utf8(body).map_err(|_| invalid("narinfo is not valid UTF-8".into()))?;
        let mut info: NarInfo = text.parse().map_err(|error| invalid(format!("{error}")))?;
        if info.path.hash() != hash {
            return Err(invalid(format!("{}.narinfo does not match the hash part of {}", hash, info.path)));
        }
        if info.store_dir != cache.info.store_dir {
            let is = &cache.info.store_dir;
            let other = &info.store_dir;
            return Err(invalid(format!("this cache is for store {is}, not {other}")));
        }
        if !cache.trusted.is_empty() && !info.is_signed_by(&cache.trusted) {
            let keys: Vec<&str> = cache.trusted.iter().map(crate::PublicKey::name).collect();
            return Err(Rejection::new(
                StatusCode::FORBIDDEN,
                format!("the path must be signed by one of {}", keys.join(", ")),
            ));
        }
        let name = info.file_name().ok_or_else(|| invalid(format!("{:?} is not in nar/", info.url)))?.to_owned();
        if Compression::of_file(&name).as_ref() != Some(&info.compression) {
            return Err(invalid(format!("file extension of {name} does not match compression {}", info.compression)));
        }
        // Clients look into the directory first, so an upload must not hide a path of the store that has the same hash but
        // other contents.
        if let Some(store) = &cache.store
            && let Some(found) = store.narinfo(hash).await.map_err(unavailable)?
            && found.info.fingerprint() != info.fingerprint()
        {
            return Err(conflict(&info));
        }
        let cache = Arc::clone(cache);
        blocking(move || {
            // Two paths may share a NAR, so only one path is published at a time.
            let _guard = directory.publish_lock();
            let published = match directory.narinfo(hash) {
                Ok(published) => published,
                // A new upload replaces a corrupt narinfo.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
                Err(error) => return Err(error),
            };
            if let Some(published) = published {
                let rejection = conflict(&info);
                match republish(&published.info, info) {
                    Some(again) => info = again,
                    None => return Ok(Err(rejection)),
                }
            }
            for key in &cache.keys {
                info.sign(key);
            }
            let Some((hashes, waiting)) = find(&directory, &name, &info)? else {
                let message = format!("{} has not been uploaded completely; upload it again", info.url);
                return Ok(Err(invalid(message)));
            };
            if let Some(problem) = hashes.mismatch(&info) {
                return Ok(Err(invalid(problem)));
            }
            let elsewhere = |hash| cache.store.as_ref().is_some_and(|store| store.may_have(hash));
            let (nar, listing) = waiting.map_or((None, None), |[nar, listing]| (Some(nar), Some(listing)));
            let published = directory.publish(&info, nar, listing, &elsewhere)?;
            if published.is_ok() {
                discard(&directory.incoming_path(&format!("{name}.json")));
            }
            Ok(published.map_err(|missing| invalid(missing.to_string())))
        })
        .await
        .map_err(Rejection::from_upload_error)?
    }

    async fn read_limited(&self, body: &mut Incoming, max: usize) -> Result<Bytes, Rejection> {
        let mut limited = http_body_util::Limited::new(body, max);
        let mut came = BytesMut::new();
        loop {
            match tokio::time::timeout(self.limits().stall_timeout, limited.frame()).await {
                Ok(Some(Ok(frame))) => {
                    let Ok(data) = frame.into_data() else { continue };
                    came.extend_from_slice(&data);
                }
                Ok(None) => return Ok(came.freeze()),
                Ok(Some(Err(error))) => {
                    return Err(Rejection::bad(format!("upload was interrupted or is too large: {error}")));
                }
                Err(_) => return Err(Rejection::new(StatusCode::REQUEST_TIMEOUT, "upload timed out")),
            }
        }
    }
}

/// Rejects the upload of a path that is already published with other contents.
fn conflict(info: &NarInfo) -> Rejection {
    let message = format!(
        "{} already exists with different contents or references; to replace it, remove it first with `icefield cache gc`",
        info.path
    );
    Rejection::new(StatusCode::CONFLICT, message)
}

/// Reads and discards the rest of a body, up to a limit.
async fn drain(body: &mut Incoming) {
    let mut left = MAX_DRAIN_BYTES;
    while let Some(Ok(frame)) = body.frame().await {
        let read = frame.data_ref().map_or(0, Bytes::len);
        if read > left {
            return;
        }
        left -= read;
    }
}

/// Verifies an uploaded NAR while writing it, then stages it until its narinfo arrives.
fn receive(
    directory: &Directory,
    name: &str,
    compression: &Compression,
    hash: Hash,
    max_size: u64,
    mut chunks: mpsc::Receiver<Option<Bytes>>,
) -> io::Result<()> {
    let mut nar = directory.temp_file()?;
    let listing = Arc::new(directory.temp_file()?);
    let listed = BufWriter::new(listing.reader()?);
    let mut verifier = NarVerifier::new(compression, max_size)?.listing(listed)?;
    loop {
        match chunks.blocking_recv() {
            Some(Some(chunk)) => {
                nar.write_all(&chunk)?;
                verifier.update(&chunk)?;
            }
            Some(None) => break,
            None => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "upload was interrupted")),
        }
    }
    let hashes = verifier.finish()?;
    if hashes.file_hash != hash {
        let message = format!("uploaded file has hash {}, which does not match its name", hashes.file_hash.base32());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    let listing = Arc::into_inner(listing).ok_or_else(cancelled)?;
    listing.persist(&directory.incoming_path(&format!("{name}.ls")))?;
    let text = serde_json::to_vec(&hashes)?;
    directory.write(&format!(".incoming/{name}.json"), &text)?;
    // The NAR comes last, so that its listing and its hashes exist whenever it does.
    nar.persist(&directory.incoming_path(name))
}

/// Returns the hashes and sizes of a NAR file. If the NAR is still waiting, also returns the paths of the NAR and of its listing.
fn find(directory: &Directory, name: &str, info: &NarInfo) -> io::Result<Option<(FileHashes, Option<[PathBuf; 2]>)>> {
    let waiting = directory.incoming_path(name);
    match fs::read(directory.incoming_path(&format!("{name}.json"))) {
        Ok(text) if waiting.exists() => {
            let hashes = serde_json::from_slice(&text)?;
            return Ok(Some((hashes, Some([waiting, directory.incoming_path(&format!("{name}.ls"))]))));
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // The NAR is in its place already: another path has the same contents, or this path was uploaded before.
    let Some(nar) = directory.nar(name)? else { return Ok(None) };
    Ok(Some((check_file(&nar.file, &info.compression, info.nar_size)?, None)))
}

fn discard(path: &std::path::Path) {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::debug!(%error, path = %path.display(), "cannot remove file; leaving it for the next cleanup");
    }
}

fn cancelled() -> io::Error {
    io::Error::other("task was cancelled")
}
