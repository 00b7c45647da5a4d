use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use hyper::header::{ACCEPT_RANGES, CONTENT_RANGE, HeaderValue, RANGE};
use hyper::{HeaderMap, StatusCode};
use tokio::sync::mpsc;

use super::Body;
use super::client_limits::ClientLimits;
use super::range::{RequestedRange, part};
use super::response::{HttpResponse, Rejection, build_response, text};
use super::route::{Service, Target};
use crate::blocking_permit::BlockingPermit;
use crate::directory::{Directory, NarFile};
use crate::fetch::{CLOSURE_HEADER, FetchError, Fetcher, VIA_HEADER};
use crate::hash::{Hash, Hasher};
use crate::narinfo::NarInfo;
use crate::store_path::PathHash;

/// The content type of NARs. `NARINFO` is that of narinfos.
const NAR: &str = "application/x-nix-nar";
const NARINFO: &str = "text/x-nix-narinfo";
/// The read size for files, in bytes. Up to `BUFFERED_CHUNKS` chunks are buffered.
const CHUNK_SIZE: usize = 256 << 10;
const BUFFERED_CHUNKS: usize = 2;
/// The largest file, in bytes, that is verified completely before any of it is sent.
const EAGER_VERIFY_SIZE: u64 = 1 << 20;

impl Service {
    pub(super) async fn read(
        &self,
        target: &Target<'_>,
        headers: &HeaderMap,
        client: &ClientLimits,
    ) -> Result<HttpResponse, Rejection> {
        match *target {
            Target::CacheInfo => Ok(build_response(
                StatusCode::OK,
                "text/x-nix-cache-info",
                Body::Whole(self.cache.info.to_string().into()),
            )),
            Target::NarInfo(hash) => {
                let sent = self.narinfo(hash, headers).await?;
                let sent = sent.ok_or_else(|| Rejection::not_found("path not found"))?;
                Ok(build_response(StatusCode::OK, NARINFO, Body::Whole(sent.into())))
            }
            Target::Nar(name, hash) => {
                let permits =
                    [&client.nar_transfers, &self.nar_transfers].map(|places| Arc::clone(places).try_acquire_owned());
                let [Ok(own), Ok(permit)] = permits else { return Err(Rejection::busy()) };
                let ahead = self.nar_transfers.available_permits() > self.read_ahead_threshold;
                let response = self.nar(name, hash, headers, ahead, client).await?;
                Ok(response.map(|body| match body {
                    Body::Whole(_) => body,
                    body => Body::Counted { body: Box::new(body), _permits: [own, permit] },
                }))
            }
        }
    }

    /// Returns the narinfo to send: from the directory, else from the store, else from other caches.
    async fn narinfo(&self, hash: PathHash, headers: &HeaderMap) -> Result<Option<String>, Rejection> {
        let cache = &self.cache;
        if let Some(directory) = &cache.directory
            && let Some(kept) = directory.narinfo(hash)?
        {
            return Ok(Some(kept.info.to_string()));
        }
        if let Some(store) = &cache.store
            && let Some(found) = store.narinfo(hash).await.map_err(unavailable)?
        {
            return Ok(Some(found.info.to_string()));
        }
        if let Some(fetcher) = self.fetcher(headers).await
            && let Some(info) = fetcher.narinfo(hash, via(headers)).await.map_err(bad_gateway)?
        {
            let mut info = NarInfo::clone(&info);
            if let Some(name) = info.file_name() {
                info.url = format!("nar/{name}?hash={hash}");
            }
            return Ok(Some(info.to_string()));
        }
        Ok(None)
    }

    /// Returns the fetcher that looks for the requested path in other caches.
    async fn fetcher(&self, headers: &HeaderMap) -> Option<Arc<Fetcher>> {
        if let Some(fetcher) = &self.cache.fetcher {
            return Some(Arc::clone(fetcher));
        }
        let closure = headers.get(CLOSURE_HEADER)?.to_str().ok()?.parse().ok()?;
        self.cache.closures.as_ref()?.fetcher(closure).await
    }

    /// Sends a NAR: from the directory, else from the store, else from other caches. With `ahead`, one thread reads the next chunk while
    /// another one sends the chunk before.
    async fn nar(
        &self,
        name: &str,
        hash: Option<PathHash>,
        headers: &HeaderMap,
        ahead: bool,
        client: &ClientLimits,
    ) -> Result<HttpResponse, Rejection> {
        let cache = &self.cache;
        if let Some(directory) = &cache.directory
            && let Some(nar) = directory.nar(name)?
        {
            return self.nar_file(directory, name, nar, headers, ahead, client).await;
        }
        let not_found = || Rejection::not_found("NAR not found");
        let hash = hash.ok_or_else(not_found)?;
        if let Some(store) = &cache.store
            && let Some(found) = store.narinfo(hash).await.map_err(unavailable)?
            && found.info.file_name() == Some(name)
        {
            let size = found.info.nar_size;
            let permit = self.blocking_permit(client).await?;
            return Ok(send(size, headers, |from, to| {
                let progress = permit.progress();
                Body::store(store.nar(found, from..to, ahead, permit), to - from, progress)
            }));
        }
        if let Some(fetcher) = self.fetcher(headers).await
            && let Some(info) = fetcher.narinfo(hash, via(headers)).await.map_err(bad_gateway)?
            && info.file_name() == Some(name)
        {
            if let Some(nar) = fetcher.directory().nar(name)? {
                return self.nar_file(fetcher.directory(), name, nar, headers, ahead, client).await;
            }
            let reader = fetcher.nar(&info, via(headers)).await.map_err(bad_gateway)?;
            return Ok(send(info.nar_size, headers, |from, to| Body::Chunks(reader.send(from, to), Some(to - from))));
        }
        Err(not_found())
    }

    /// Serves a NAR file. If it changed since it was last verified, it is hashed while streaming, and the last chunk is withheld until the
    /// hash matches.
    async fn nar_file(
        &self,
        directory: &Arc<Directory>,
        name: &str,
        nar: NarFile,
        headers: &HeaderMap,
        ahead: bool,
        client: &ClientLimits,
    ) -> Result<HttpResponse, Rejection> {
        let directory = Arc::clone(directory);
        if directory.is_verified(name, nar.stamp) {
            if !ahead {
                return Ok(send(nar.size, headers, |from, to| Body::file(nar.file, from, to)));
            }
            let permit = self.blocking_permit(client).await?;
            return Ok(send(nar.size, headers, |from, to| read_ahead(nar.file, from..to, permit)));
        }
        let hash = name.split_once('.').and_then(|(hash, _)| Hash::from_base32(hash));
        let hash = hash.ok_or_else(|| Rejection::not_found("only NARs named by their hash are served"))?;
        let owned = name.to_owned();
        let stamp = nar.stamp;
        let size = nar.size;
        if headers.contains_key(RANGE) || nar.size <= EAGER_VERIFY_SIZE {
            // The hash covers the whole file, so all of it must be read before a part can be sent. Small files are read
            // first as well, because little could be sent earlier.
            let file = blocking(move || {
                let mut hasher = Hasher::default();
                chunks(&nar.file, 0..nar.size, |chunk| {
                    hasher.update(&chunk);
                    Ok(())
                })?;
                compare(&owned, hasher.finish(), hash)?;
                directory.mark_verified(&owned, stamp);
                Ok(nar.file)
            })
            .await?;
            return Ok(send(size, headers, |from, to| Body::file(file, from, to)));
        }
        let permit = self.blocking_permit(client).await?;
        let (sender, receiver) = mpsc::channel(BUFFERED_CHUNKS);
        tokio::task::spawn_blocking(move || {
            let mut hasher = Hasher::default();
            let mut last = None;
            let sent = chunks(&nar.file, 0..nar.size, |chunk| {
                hasher.update(&chunk);
                last.replace(chunk).map_or(Ok(()), |chunk| permit.send(&sender, Ok(chunk)))
            });
            let sound = sent.and_then(|()| compare(&owned, hasher.finish(), hash));
            if sound.is_ok() {
                directory.mark_verified(&owned, stamp);
            }
            match (sound, last) {
                (Ok(()), Some(last)) => {
                    let _ = permit.send(&sender, Ok(last));
                }
                (Ok(()), None) => {}
                // If the channel is full, the client sees a truncated body instead.
                (Err(error), _) => {
                    let _ = sender.try_send(Err(error));
                }
            }
        });
        Ok(send(size, headers, |_, _| Body::Chunks(receiver, Some(size))))
    }
}

/// Sends a NAR, honoring the `Range` header.
fn send(size: u64, headers: &HeaderMap, body: impl FnOnce(u64, u64) -> Body) -> HttpResponse {
    let range = headers.get(RANGE).and_then(|range| range.to_str().ok());
    let (mut sent, content_range) = match part(range, size) {
        RequestedRange::Whole => (build_response(StatusCode::OK, NAR, body(0, size)), None),
        RequestedRange::Bytes(bytes) => {
            let text = format!("bytes {}-{}/{size}", bytes.start, bytes.end - 1);
            (build_response(StatusCode::PARTIAL_CONTENT, NAR, body(bytes.start, bytes.end)), Some(text))
        }
        RequestedRange::Unsatisfiable => {
            let nothing = text(StatusCode::RANGE_NOT_SATISFIABLE, "range not satisfiable\n");
            (nothing, Some(format!("bytes */{size}")))
        }
    };
    let headers = sent.headers_mut();
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    if let Some(range) = content_range.and_then(|range| HeaderValue::try_from(range).ok()) {
        headers.insert(CONTENT_RANGE, range);
    }
    sent
}

/// Streams a byte range of a file, reading ahead on another thread.
fn read_ahead(file: File, range: Range<u64>, permit: BlockingPermit) -> Body {
    let (sender, receiver) = mpsc::channel(BUFFERED_CHUNKS);
    let length = range.end - range.start;
    tokio::task::spawn_blocking(move || {
        if let Err(error) = chunks(&file, range, |chunk| permit.send(&sender, Ok(chunk))) {
            // If the channel is full, the client sees a truncated body instead.
            drop(sender.try_send(Err(error)));
        }
    });
    Body::Chunks(receiver, Some(length))
}

/// Reads a part of a file in chunks.
fn chunks(file: &File, range: Range<u64>, mut take: impl FnMut(Bytes) -> io::Result<()>) -> io::Result<()> {
    let mut file = file;
    let mut left = range.end - range.start;
    file.seek(SeekFrom::Start(range.start))?;
    while left > 0 {
        let wanted = left.min(CHUNK_SIZE as u64);
        let mut chunk = Vec::with_capacity(CHUNK_SIZE);
        if file.take(wanted).read_to_end(&mut chunk)? as u64 != wanted {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        left -= wanted;
        take(chunk.into())?;
    }
    Ok(())
}

fn compare(name: &str, is: Hash, hash: Hash) -> io::Result<()> {
    if is == hash {
        return Ok(());
    }
    tracing::error!(name, "corrupt file with hash {is}");
    let message = format!("nar/{name} is corrupt: its hash is {is}");
    // This kind of error becomes status 500, because it is not the client's fault.
    Err(io::Error::other(message))
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|_| Err(io::Error::other("task was cancelled")))
}

/// Returns the names of the peers that a request has passed.
fn via(headers: &HeaderMap) -> Option<&str> {
    headers.get(VIA_HEADER).and_then(|via| via.to_str().ok())
}

pub(super) fn unavailable(error: crate::store::QueryError) -> Rejection {
    tracing::warn!("{error}");
    Rejection::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn bad_gateway(error: FetchError) -> Rejection {
    match error {
        FetchError::Busy => Rejection::busy(),
        FetchError::Store { ref source, .. } => {
            Rejection::new(Rejection::from(io::Error::from(source.kind())).status, error.to_string())
        }
        _ => Rejection::new(StatusCode::BAD_GATEWAY, error.to_string()),
    }
}
