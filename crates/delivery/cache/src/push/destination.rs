use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use icefield_client::{Http, read_body};
use reqwest::{Body, Method, RequestBuilder, StatusCode};

use super::PushError;
use crate::directory::Directory;
use crate::narinfo::NarInfo;
use crate::store_path::PathHash;

/// The read buffer size, in bytes.
const CHUNK_SIZE: u64 = 256 << 10;

/// The maximum size of a response body, which is a narinfo or an error message.
const MAX_RESPONSE_SIZE: usize = 4 << 20;

/// The destination of copied paths.
#[derive(Debug)]
pub enum Destination {
    /// A cache that accepts uploads.
    Url {
        /// The cache's URL.
        url: String,
        /// The HTTP client for the cache.
        http: Http,
        /// The token for uploads, if the cache requires one.
        token: Option<String>,
    },
    /// A directory on this machine.
    Directory(Arc<Directory>),
}

impl Destination {
    pub(super) async fn has(&self, hash: PathHash) -> Result<bool, PushError> {
        match self {
            Self::Directory(directory) => Ok(directory.has(hash)),
            Self::Url { .. } => {
                let name = format!("{hash}.narinfo");
                match self.send(&name, Method::HEAD, |request| request).await? {
                    (status, _) if status.is_success() => Ok(true),
                    (StatusCode::NOT_FOUND | StatusCode::FORBIDDEN, _) => Ok(false),
                    (status @ StatusCode::UNAUTHORIZED, _) => {
                        Err(PushError::Unauthorized { path: name, status: status.to_string() })
                    }
                    (status, _) => {
                        Err(PushError::Rejected { path: name, problem: format!("unexpected status {status}") })
                    }
                }
            }
        }
    }

    pub(super) async fn put_nar(&self, info: &NarInfo, file: File, size: u64) -> Result<(), PushError> {
        let failed = |source| PushError::Pack { path: info.path.clone(), source };
        if let (Self::Directory(directory), Some(name)) = (self, info.file_name()) {
            let to = Arc::clone(directory);
            let name = name.to_owned();
            let kept = tokio::task::spawn_blocking(move || {
                let mut temp_file = to.temp_file()?;
                io::Seek::rewind(&mut &file)?;
                io::copy(&mut &file, &mut temp_file)?;
                temp_file.persist(&to.nar_path(&name))
            });
            return kept.await.unwrap_or_else(|_| Err(io::Error::other("write was cancelled"))).map_err(failed);
        }
        // A NAR that an earlier attempt has sent completely is not sent again.
        let (status, _) = self.send(&info.url, Method::HEAD, |request| request).await?;
        if status.is_success() {
            return Ok(());
        }
        let file = Arc::new(file);
        let chunks = stream::try_unfold(0, move |at| {
            let file = Arc::clone(&file);
            let length = (size - at).min(CHUNK_SIZE);
            async move {
                if length == 0 {
                    return Ok::<_, io::Error>(None);
                }
                let read = tokio::task::spawn_blocking(move || {
                    let mut chunk = vec![0; usize::try_from(length).unwrap_or_default()];
                    file.read_exact_at(&mut chunk, at)?;
                    Ok(Bytes::from(chunk))
                });
                let chunk = read.await.unwrap_or_else(|_| Err(io::Error::other("read was cancelled")))?;
                Ok(Some((chunk, at + length)))
            }
        });
        let body = Body::wrap_stream(chunks);
        self.put(&info.url, |request| request.header(reqwest::header::CONTENT_LENGTH, size).body(body)).await
    }

    pub(super) async fn publish(&self, info: &NarInfo) -> Result<(), PushError> {
        let name = format!("{}.narinfo", info.path.hash());
        match self {
            Self::Url { .. } => self.put(&name, |request| request.body(info.to_string())).await,
            Self::Directory(directory) => match directory.publish(info, None, None, &|_| false) {
                Ok(Ok(())) => Ok(()),
                Ok(Err(missing)) => Err(PushError::Rejected { path: name, problem: missing.to_string() }),
                Err(source) => Err(PushError::Pack { path: info.path.clone(), source }),
            },
        }
    }

    async fn put(&self, name: &str, with: impl FnOnce(RequestBuilder) -> RequestBuilder) -> Result<(), PushError> {
        let (status, reply) = self.send(name, Method::PUT, with).await?;
        if status.is_success() {
            return Ok(());
        }
        let (path, problem) = (name.to_owned(), format!("{status}: {}", reply.trim()));
        Err(match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => PushError::Unauthorized { path, status: problem },
            _ => PushError::Rejected { path, problem },
        })
    }

    async fn send(
        &self,
        name: &str,
        method: Method,
        with: impl FnOnce(RequestBuilder) -> RequestBuilder,
    ) -> Result<(StatusCode, String), PushError> {
        let Self::Url { url, http, token } = self else { return Ok((StatusCode::OK, String::new())) };
        let mut request = http.client().request(method, format!("{url}/{name}"));
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        let problem = |error: reqwest::Error| PushError::Rejected {
            path: name.to_owned(),
            problem: crate::fetch::with_causes(&error),
        };
        let response = with(request).send().await.map_err(problem)?;
        let status = response.status();
        let text = read_body(response, MAX_RESPONSE_SIZE).await.map_err(problem)?;
        Ok((status, String::from_utf8_lossy(&text).into_owned()))
    }
}
