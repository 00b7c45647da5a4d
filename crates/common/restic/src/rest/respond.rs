//! Serves requests, and enforces that a repository only grows.
//!
//! - A file is stored only if its name is the hash of its content, and only as a whole. So an upload can replace a file only with itself.
//! - `config` has no such name, and restic tries only 20 keys. So both are accepted only while the repository has no `config`.
//! - A WAL file is accepted only while the repository has none of its name.
//! - Deleting anything but a lock needs [`Access::Full`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, RANGE};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures_util::{StreamExt as _, stream};
use ring::digest::{Context, SHA256, digest};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::request::{FileName, HASH_HEADER, Resource, is_hex};
use super::store::{Listing, Upload, isolated};
use super::{Access, RestRequest, Store, StoreError};

const LISTING_TYPE: &str = "application/vnd.x.restic.rest.v2";

/// The timeout for a stalled upload.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum size of a config, key, lock or snapshot, in bytes. Real ones have less than 2 KiB.
pub(super) const MAX_SMALL_FILE: usize = 64 << 10;

/// The number of chunks that wait between the client and the store.
const QUEUED_CHUNKS: usize = 4;

/// The reason why a request is forbidden. restic sends no such request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(String);

enum Failure {
    Refused(Refusal),
    Store(StoreError),
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

fn refuse(reason: impl Into<String>) -> Failure {
    Failure::Refused(Refusal(reason.into()))
}

/// Serves a request of a client with this `access`. Bodies are streamed, and the work is done on threads that only backups use.
///
/// # Errors
/// The request would change what the client may not change. Nothing was changed. Failures of the store are responses.
pub async fn respond(store: Arc<Store>, access: Access, request: RestRequest) -> Result<Response, Refusal> {
    let action = format!("{} /{}", request.method, request.path);
    let result = match access {
        _ if request.needed_access() <= access => isolated(execute(store, request)).await,
        Access::Read | Access::Archive => Err(refuse("the task may only read the repository")),
        Access::Append | Access::Full => Err(refuse("backups are append-only")),
    };
    match result {
        Ok(response) => Ok(response),
        Err(Failure::Store(error)) => Ok(error.into_response()),
        Err(Failure::Refused(reason)) => Err(Refusal(format!("cannot {action}: {reason}"))),
    }
}

async fn execute(store: Arc<Store>, request: RestRequest) -> Result<Response, Failure> {
    let RestRequest { method, path, headers, body } = request;
    match (method, path.0) {
        (Method::HEAD, Resource::File(file)) => return Ok([(CONTENT_LENGTH, store.size(&file).await?)].into_response()),
        (Method::GET, Resource::File(file)) => return Ok(store.read(&file, headers.get(RANGE)).await?),
        (Method::GET, Resource::Directory(directory)) => return Ok(list(store, directory).await?),
        (Method::POST, Resource::Root) => store.create().await?,
        (Method::POST, Resource::File(file)) => match &file {
            FileName::Hashed("data" | "index", hash) => write_large(&store, &file, hash, &headers, body).await?,
            FileName::Wal(_) => match store.size(&file).await {
                // Each replica of a database sends the same file.
                Ok(_) => return Ok(StatusCode::CONFLICT.into_response()),
                Err(StoreError::NotFound) => {
                    let hash =
                        headers.get(HASH_HEADER).and_then(|hash| hash.to_str().ok()).filter(|hash| is_hex(hash, 64));
                    write_large(&store, &file, hash.ok_or_else(wrong_hash)?, &headers, body).await?;
                }
                Err(error) => return Err(error.into()),
            },
            _ => write_small(&store, &file, body).await?,
        },
        (Method::DELETE, Resource::File(file @ (FileName::Hashed(..) | FileName::Wal(_)))) => {
            match store.delete(&file).await {
                Err(StoreError::NotFound) => {}
                deleted => deleted?,
            }
        }
        _ => return Ok(StatusCode::METHOD_NOT_ALLOWED.into_response()),
    }
    Ok(StatusCode::OK.into_response())
}

fn wrong_hash() -> Failure {
    refuse("the content does not have the hash that names it")
}

async fn write_small(store: &Store, file: &FileName, body: Body) -> Result<(), Failure> {
    let content = timeout(IDLE_TIMEOUT, axum::body::to_bytes(body, MAX_SMALL_FILE)).await.ok().and_then(Result::ok);
    let content = content.ok_or_else(|| StoreError::interrupted("the upload is incomplete or too large"))?;
    let hash = HEXLOWER.encode(digest(&SHA256, &content).as_ref());
    if matches!(file, FileName::Hashed(_, name) if *name != hash) {
        return Err(wrong_hash());
    }
    if matches!(file, FileName::Config | FileName::Hashed("keys", _)) {
        match store.size(&FileName::Config).await {
            Err(StoreError::NotFound) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => return Err(refuse("the repository exists, so its config and keys cannot change")),
        }
    }
    let upload = Upload { length: content.len() as u64, hash, content: stream::iter([Ok(content)]).boxed() };
    Ok(store.write(file, upload).await?)
}

/// Streams a file to the store, which gets its last chunk only if the hash is right.
async fn write_large(
    store: &Store,
    file: &FileName,
    hash: &str,
    headers: &HeaderMap,
    body: Body,
) -> Result<(), Failure> {
    let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    // A store would complete an empty file before its hash is checked.
    let length: u64 = length.filter(|length| *length > 0).ok_or_else(|| refuse("the upload has no length"))?;
    let (sender, mut receiver) = mpsc::channel(QUEUED_CHUNKS);
    let receive = async move {
        let result = verify(body, length, hash, &sender).await;
        if result.is_err() {
            // If the store has failed, it needs no reason.
            let _ = sender.send(Err(io::Error::other("the upload was aborted"))).await;
        }
        result
    };
    let content = stream::poll_fn(move |context| receiver.poll_recv(context));
    let upload = Upload::checked(length, hash.to_owned(), content);
    let (received, stored) = tokio::join!(receive, store.write(file, upload));
    received?;
    Ok(stored?)
}

async fn verify(body: Body, length: u64, hash: &str, store: &mpsc::Sender<io::Result<Bytes>>) -> Result<(), Failure> {
    let mut chunks = body.into_data_stream();
    let mut hasher = Context::new(&SHA256);
    let mut missing = length;
    while missing > 0 {
        let chunk = timeout(IDLE_TIMEOUT, chunks.next()).await.ok().flatten().and_then(Result::ok);
        let chunk = chunk.ok_or_else(|| StoreError::interrupted("the upload is incomplete"))?;
        missing = missing.checked_sub(chunk.len() as u64).ok_or_else(wrong_hash)?;
        hasher.update(&chunk);
        if missing == 0 && HEXLOWER.encode(hasher.clone().finish().as_ref()) != hash {
            return Err(wrong_hash());
        }
        // After the store has failed, the rest is still read. The client would otherwise get a reset connection instead of the reason.
        let _ = store.send(Ok(chunk)).await;
    }
    Ok(())
}

/// Streams a listing, whose length the client or the target can choose. A failure aborts it, so it never passes for a shorter one.
async fn list(store: Arc<Store>, directory: &'static str) -> Result<Response, StoreError> {
    let (listing, mut pages) = Listing::new();
    tokio::spawn(async move {
        tokio::select! {
            result = store.list(directory, &listing) => listing.finish(result).await,
            () = listing.abandoned() => {}
        }
    });
    let first = pages.recv().await.ok_or_else(|| StoreError::interrupted("the listing has stopped"))??;
    let rest = stream::poll_fn(move |context| pages.poll_recv(context));
    let body = Body::from_stream(stream::iter([Ok(first)]).chain(rest));
    Ok(([(CONTENT_TYPE, LISTING_TYPE)], body).into_response())
}
