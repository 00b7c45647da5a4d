//! A repository on an SFTP server.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderValue;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use russh::client::{Handle, Handler};
use russh::keys::{Algorithm, HashAlg, PrivateKeyWithHashAlg, PublicKey, PublicKeyOrCertificate, decode_secret_key};
use russh_sftp::client::RawSftpSession;
use russh_sftp::client::error::Error as SftpError;
use russh_sftp::protocol::{FileAttributes, OpenFlags, SftpHandle, StatusCode};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio_util::io::StreamReader;

use super::request::{DIRECTORIES, FileName, is_hex};
use super::store::{Listing, UPLOADS, Upload, download};
use super::{StoreError, TargetOptions};
use crate::location::SshLogin;

/// The size of one read or write, in bytes. Every server accepts it.
const BLOCK_SIZE: usize = 32 << 10;
/// The number of requests in flight for each file or listing, which hide the round trips.
const PIPELINE_DEPTH: usize = 32;
const REQUEST_TIMEOUT_SECS: u64 = 60;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

pub(super) struct SftpStore {
    session: Arc<Session>,
    root: String,
    can_sync: bool,
}

struct Session {
    sftp: RawSftpSession,
    _connection: Handle<KnownHost>,
}

/// The only host key that is accepted.
struct KnownHost(PublicKey);

impl Handler for KnownHost {
    type Error = russh::Error;

    async fn check_server_key(&mut self, presented: &PublicKeyOrCertificate) -> Result<bool, russh::Error> {
        Ok(matches!(presented, PublicKeyOrCertificate::PublicKey { key, .. } if key.key_data() == self.0.key_data()))
    }
}

impl From<SftpError> for StoreError {
    fn from(error: SftpError) -> Self {
        match &error {
            SftpError::Status(status) if status.status_code == StatusCode::NoSuchFile => Self::NotFound,
            SftpError::Status(status) if status.status_code == StatusCode::PermissionDenied => Self::denied(error),
            _ => Self::unreachable(format!("SFTP: {error}")),
        }
    }
}

impl SftpStore {
    pub(super) async fn open(login: &SshLogin, root: String, options: &TargetOptions) -> Result<Self, StoreError> {
        let connection = log_in(login, options).await?;
        let channel = connection.channel_open_session().await.map_err(StoreError::unreachable)?;
        channel.request_subsystem(true, "sftp").await.map_err(StoreError::unreachable)?;
        let sftp = RawSftpSession::new(channel.into_stream());
        sftp.set_timeout(REQUEST_TIMEOUT_SECS);
        let can_sync = sftp.init().await?.extensions.contains_key(russh_sftp::extensions::FSYNC);
        Ok(Self { session: Arc::new(Session { sftp, _connection: connection }), root, can_sync })
    }

    pub(super) async fn create(&self) -> Result<(), StoreError> {
        let ancestors = self.root.match_indices('/').map(|(end, _)| self.root[..end].to_owned());
        let own = DIRECTORIES.into_iter().map(|directory| self.path(directory));
        let all: Vec<String> =
            ancestors.filter(|path| !path.is_empty()).chain([self.root.clone()]).chain(own).collect();
        for path in all {
            self.create_directory(&path).await?;
        }
        Ok(())
    }

    pub(super) async fn size(&self, file: &FileName) -> Result<u64, StoreError> {
        size(&self.session.sftp.stat(self.path(&file.stored_path())).await?.attrs)
    }

    pub(super) async fn read(&self, file: &FileName, range: Option<&HeaderValue>) -> Result<Response, StoreError> {
        let path = self.path(&file.stored_path());
        let opened = self.session.sftp.open(path, OpenFlags::READ, FileAttributes::empty()).await?;
        let file = Arc::new(self.guard(opened.handle, None));
        let size = size(&self.session.sftp.fstat(file.handle.clone()).await?.attrs)?;
        Ok(download(size, range, |range| {
            let end = range.end;
            let read = move |start: u64| Arc::clone(&file).read(start, (end - start).min(BLOCK_SIZE as u64) as usize);
            Body::from_stream(stream::iter(range.step_by(BLOCK_SIZE)).map(read).buffered(PIPELINE_DEPTH))
        }))
    }

    pub(super) async fn list(&self, directory: &str, listing: &Listing) -> Result<(), StoreError> {
        let path = self.path(directory);
        let subdirectories = self.list_files(path.clone(), listing).await?;
        let lists = subdirectories.into_iter().map(|name| self.list_files(format!("{path}/{name}"), listing));
        let lists: Vec<_> = lists.collect();
        let mut lists = stream::iter(lists).buffer_unordered(PIPELINE_DEPTH);
        while lists.try_next().await?.is_some() {}
        Ok(())
    }

    /// Lists the files of one directory, and returns the subdirectories that pack files are in.
    async fn list_files(&self, path: String, listing: &Listing) -> Result<Vec<String>, StoreError> {
        let directory = match self.session.sftp.opendir(path).await.map_err(StoreError::from) {
            // Some ways of copying a repository omit empty directories.
            Err(StoreError::NotFound) => return Ok(Vec::new()),
            opened => self.guard(opened?.handle, None),
        };
        let mut subdirectories = Vec::new();
        loop {
            let page = match self.session.sftp.readdir(directory.handle.clone()).await {
                Err(SftpError::Status(status)) if status.status_code == StatusCode::Eof => return Ok(subdirectories),
                page => page?,
            };
            for file in page.files {
                if !file.attrs.is_dir() {
                    listing.add(&file.filename, size(&file.attrs)?).await;
                } else if is_hex(&file.filename, 2) && !subdirectories.contains(&file.filename) {
                    subdirectories.push(file.filename);
                }
            }
        }
    }

    pub(super) async fn write(&self, file: &FileName, upload: Upload) -> Result<(), StoreError> {
        let sftp = &self.session.sftp;
        // This fails rather than create a repository that was deleted.
        self.create_directory(&self.path(UPLOADS)).await?;
        let temporary = self.path(&format!("{UPLOADS}/{}", Upload::temporary_name()?));
        let flags = OpenFlags::WRITE | OpenFlags::CREATE | OpenFlags::EXCLUDE;
        let opened = sftp.open(temporary.clone(), flags, permissions(0o600)).await.map_err(failed_write)?;
        let mut incomplete = self.guard(opened.handle.clone(), Some(temporary.clone()));

        let handle = &opened.handle;
        let blocks = stream::try_unfold((StreamReader::new(upload.content), 0), |(mut content, offset)| async move {
            let mut block = Vec::with_capacity(BLOCK_SIZE);
            let read = (&mut content).take(BLOCK_SIZE as u64).read_to_end(&mut block).await;
            let length = read.map_err(StoreError::interrupted)? as u64;
            let write = async move { sftp.write(handle.clone(), offset, block).await.map_err(failed_write) };
            Ok::<_, StoreError>((length > 0).then_some((write, (content, offset + length))))
        });
        let mut writes = pin!(blocks.try_buffered(PIPELINE_DEPTH).boxed());
        while writes.try_next().await?.is_some() {}
        if self.can_sync {
            sftp.fsync(handle.clone()).await.map_err(failed_write)?;
        }
        incomplete.is_open = false;
        sftp.close(handle.clone()).await.map_err(failed_write)?;

        let (directories, _) = file.location();
        for depth in 1..=directories.len() {
            self.create_directory(&self.path(&directories[..depth].join("/"))).await?;
        }
        match sftp.rename(temporary, self.path(&file.stored_path())).await {
            Ok(_) => incomplete.temporary = None,
            // SFTP replaces no file. One with this name has the same content.
            Err(_) if *file != FileName::Config && self.size(file).await == Ok(upload.length) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    pub(super) async fn delete(&self, file: &FileName) -> Result<(), StoreError> {
        self.session.sftp.remove(self.path(&file.stored_path())).await?;
        Ok(())
    }

    async fn create_directory(&self, path: &str) -> Result<(), StoreError> {
        let sftp = &self.session.sftp;
        if sftp.stat(path).await.is_err()
            && let Err(error) = sftp.mkdir(path, permissions(0o700)).await
            // Another upload may have created it.
            && sftp.stat(path).await.is_err()
        {
            return Err(failed_write(error));
        }
        Ok(())
    }

    fn path(&self, relative: &str) -> String {
        format!("{}/{relative}", self.root)
    }

    fn guard(&self, handle: SftpHandle, temporary: Option<String>) -> RemoteFile {
        let runtime = tokio::runtime::Handle::current();
        RemoteFile { session: Arc::clone(&self.session), runtime, handle, is_open: true, temporary }
    }
}

async fn log_in(login: &SshLogin, options: &TargetOptions) -> Result<Handle<KnownHost>, StoreError> {
    let host_key = PublicKey::from_openssh(&login.host_key).map_err(|_| StoreError::denied("host_key is invalid"))?;
    let key = decode_secret_key(login.private_key.text().unwrap_or_default(), None);
    let key = key.map_err(|_| StoreError::denied("the private key is invalid, or has a passphrase"))?;
    let mut config = russh::client::Config::default();
    config.keepalive_interval = Some(KEEPALIVE_INTERVAL);
    // A server has keys of several types, and presents the first that the client names.
    config.preferred.key = match host_key.algorithm() {
        Algorithm::Rsa { .. } => {
            [HashAlg::Sha512, HashAlg::Sha256].map(|hash| Algorithm::Rsa { hash: Some(hash) }).to_vec()
        }
        algorithm => vec![algorithm],
    }
    .into();
    let addresses = options.resolve(&login.host, login.port).await?;
    let socket = TcpStream::connect(&*addresses).await.map_err(StoreError::unreachable)?;
    socket.set_nodelay(true).map_err(StoreError::unreachable)?;
    let connected = russh::client::connect_stream(Arc::new(config), socket, KnownHost(host_key)).await;
    let mut connection = connected.map_err(|error| match error {
        russh::Error::UnknownKey => StoreError::denied("the server's key is not the declared host_key"),
        error => StoreError::unreachable(format!("SSH: {error}")),
    })?;
    let key = PrivateKeyWithHashAlg::new(Arc::new(key), Some(HashAlg::Sha512));
    if !connection.authenticate_publickey(&login.user, key).await.map_err(StoreError::unreachable)?.success() {
        return Err(StoreError::denied(format!("the server rejects the private key for the user {}", login.user)));
    }
    Ok(connection)
}

fn size(attributes: &FileAttributes) -> Result<u64, StoreError> {
    attributes.size.ok_or_else(|| StoreError::unreachable("the server reports no size for a file"))
}

fn permissions(mode: u32) -> FileAttributes {
    FileAttributes { permissions: Some(mode), ..FileAttributes::empty() }
}

fn failed_write(error: SftpError) -> StoreError {
    match &error {
        SftpError::Status(status) if status.status_code == StatusCode::Failure => StoreError::maybe_full(error),
        _ => error.into(),
    }
}

/// A file or directory on the server, which is closed on drop.
struct RemoteFile {
    session: Arc<Session>,
    runtime: tokio::runtime::Handle,
    handle: SftpHandle,
    is_open: bool,
    /// The path of an incomplete file, which is deleted on drop.
    temporary: Option<String>,
}

impl RemoteFile {
    async fn read(self: Arc<Self>, start: u64, length: usize) -> io::Result<Bytes> {
        let mut block = Vec::with_capacity(length);
        // A server may return fewer bytes than were requested.
        while let missing @ 1.. = length - block.len() {
            let offset = start + block.len() as u64;
            let data = self.session.sftp.read(self.handle.clone(), offset, missing as u32).await?.data;
            if !(1..=missing).contains(&data.len()) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            block.extend(data);
        }
        Ok(block.into())
    }
}

impl Drop for RemoteFile {
    fn drop(&mut self) {
        let session = Arc::clone(&self.session);
        let handle = self.is_open.then(|| self.handle.clone());
        let temporary = self.temporary.take();
        // These fail only with the connection. That closes the handle too, and an incomplete file harms no backup.
        self.runtime.spawn(async move {
            if let Some(handle) = handle {
                let _ = session.sftp.close(handle).await;
            }
            if let Some(path) = temporary {
                let _ = session.sftp.remove(path).await;
            }
        });
    }
}
