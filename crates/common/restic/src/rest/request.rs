use std::error::Error;
use std::fmt;

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use axum::http::{HeaderMap, HeaderName, Method};
use axum::response::{IntoResponse as _, Response};
use icefield_client::send_untrusted;
use icefield_plan::RepositoryAccess;

use crate::WalFile;

pub(super) const DIRECTORIES: [&str; 6] = ["data", "index", "keys", "locks", "snapshots", WAL];

/// The directory of [`crate::WalArchive`], which restic ignores.
pub(crate) const WAL: &str = "wal";

/// The header with the SHA-256 hash of an uploaded WAL file, in hexadecimal digits.
pub(super) const HASH_HEADER: HeaderName = HeaderName::from_static("icefield-sha256");

/// The header with a [`BackupFailure`](icefield_api::BackupFailure) as JSON. The response to `HEAD` has no body for it.
pub(super) const FAILURE_HEADER: HeaderName = HeaderName::from_static("icefield-failure");

/// The permission of a client on a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Reads files, and creates and deletes locks.
    Read,
    /// Also adds WAL.
    Archive,
    /// Also creates the repository, and adds any files.
    Append,
    /// Also deletes files. No node gets this.
    Full,
}

impl From<RepositoryAccess> for Access {
    fn from(access: RepositoryAccess) -> Self {
        match access {
            RepositoryAccess::Read => Self::Read,
            RepositoryAccess::Archive => Self::Archive,
            RepositoryAccess::Append => Self::Append,
        }
    }
}

/// A valid path of the REST protocol, relative to a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestPath(pub(super) Resource);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Resource {
    Root,
    Directory(&'static str),
    File(FileName),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FileName {
    Config,
    /// A file in a directory, named by the SHA-256 hash of its content.
    Hashed(&'static str, String),
    /// A file in [`WAL`].
    Wal(String),
}

impl RestPath {
    /// Parses the empty path, `config`, `DIRECTORY/`, `DIRECTORY/HASH` or `wal/FILE`.
    pub fn parse(path: &str) -> Option<Self> {
        let (directory, name) = match path {
            "" => return Some(Self(Resource::Root)),
            "config" => return Some(Self(Resource::File(FileName::Config))),
            path => path.split_once('/')?,
        };
        let directory = DIRECTORIES.into_iter().find(|known| *known == directory)?;
        if name.is_empty() {
            return Some(Self(Resource::Directory(directory)));
        }
        if directory == WAL {
            return WalFile::parse(name).map(|_| Self(Resource::File(FileName::Wal(name.to_owned()))));
        }
        is_hex(name, 64).then(|| Self(Resource::File(FileName::Hashed(directory, name.to_owned()))))
    }

    /// Returns the file's name if the path is that of a file in `directory`.
    pub(super) fn name_in(&self, directory: &str) -> Option<&str> {
        match &self.0 {
            Resource::File(FileName::Hashed(own, name)) if *own == directory => Some(name),
            _ => None,
        }
    }
}

impl fmt::Display for RestPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Resource::Root => Ok(()),
            Resource::Directory(directory) => write!(f, "{directory}/"),
            Resource::File(FileName::Config) => f.write_str("config"),
            Resource::File(FileName::Hashed(directory, name)) => write!(f, "{directory}/{name}"),
            Resource::File(FileName::Wal(name)) => write!(f, "{WAL}/{name}"),
        }
    }
}

impl FileName {
    /// Returns the directories that lead to the file in a stored repository, and its name there.
    pub(super) fn location(&self) -> (Vec<&str>, &str) {
        match self {
            Self::Config => (Vec::new(), "config"),
            Self::Hashed("data", name) => (vec!["data", &name[..2]], name),
            Self::Hashed(directory, name) => (vec![directory], name),
            Self::Wal(name) => (vec![WAL], name),
        }
    }

    /// Returns the file's path in a stored repository.
    pub(super) fn stored_path(&self) -> String {
        let (mut parts, name) = self.location();
        parts.push(name);
        parts.join("/")
    }
}

pub(super) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// A request of restic.
#[derive(Debug)]
pub struct RestRequest {
    pub(super) method: Method,
    pub(super) path: RestPath,
    pub(super) headers: HeaderMap,
    pub(super) body: Body,
}

impl RestRequest {
    /// Creates a request. Only the headers about the content are kept.
    pub fn new(method: Method, path: RestPath, headers: &HeaderMap, body: Body) -> Self {
        Self { method, path, headers: passed_headers(headers), body }
    }

    /// Returns the path within the repository.
    pub const fn path(&self) -> &RestPath {
        &self.path
    }

    /// Returns the least permission that allows the request.
    pub fn needed_access(&self) -> Access {
        match self.method {
            Method::GET | Method::HEAD => Access::Read,
            // The next task must be able to remove the expired lock of a dead machine.
            _ if self.path.name_in("locks").is_some() => Access::Read,
            Method::POST if matches!(self.path.0, Resource::File(FileName::Wal(_))) => Access::Archive,
            Method::POST => Access::Append,
            _ => Access::Full,
        }
    }

    /// Sends the request to another machine, at the URL `prefix` followed by the path.
    ///
    /// # Errors
    /// The machine does not respond. The error is the reason.
    pub async fn forward(self, client: &reqwest::Client, prefix: &str) -> Result<Response, String> {
        let has_body = self.method == Method::POST && self.path.0 != Resource::Root;
        let mut request = client.request(self.method, format!("{prefix}{}", self.path)).headers(self.headers);
        if has_body {
            request = request.body(reqwest::Body::wrap_stream(self.body.into_data_stream()));
        }
        send_untrusted(request).await.map(relay).map_err(root_cause)
    }
}

/// Passes a response on, while it arrives.
pub(super) fn relay(response: reqwest::Response) -> Response {
    (response.status(), passed_headers(response.headers()), Body::from_stream(response.bytes_stream())).into_response()
}

/// Returns the headers that pass between machines. A hostile target must not be able to redirect restic.
fn passed_headers(headers: &HeaderMap) -> HeaderMap {
    let passed = [CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE, FAILURE_HEADER, HASH_HEADER];
    passed.into_iter().filter_map(|name| headers.get(&name).cloned().map(|value| (name, value))).collect()
}

/// Describes an error without its URL, which may be signed.
pub(super) fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leaves_its_repository() {
        let hash = "ab".repeat(32);
        for path in ["", "config", "keys/", &format!("data/{hash}")] {
            assert_eq!(RestPath::parse(path).unwrap().to_string(), path);
        }
        let disguised = format!("data/../{}", &hash[3..]);
        for path in ["..", "../", "/config", "data/..", "data/%2e%2e", "data/a", "config/", &disguised] {
            assert_eq!(RestPath::parse(path), None, "{path}");
        }
    }
}
