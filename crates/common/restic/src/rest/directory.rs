//! A repository in a directory of this machine.
//!
//! Other machines may have mounted it too. So no symlink in it is followed: one could lead to this machine's keys.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use axum::body::Body;
use axum::http::HeaderValue;
use axum::response::Response;
use icefield_api::{BackupCause, BackupFailure};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, mkdirat, openat, renameat, statat, unlinkat};
use rustix::io::Errno;
use tokio::io::AsyncReadExt as _;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};

use super::StoreError;
use super::request::{DIRECTORIES, FileName, is_hex};
use super::store::{Listing, UPLOADS, Upload, download};

/// The further space that pack files must leave for the others, in bytes. Restic writes locks and indexes even to delete snapshots.
const METADATA_RESERVE: u64 = 64 << 20;

/// The number of bytes between two checks of the free space.
const CHUNK_SIZE: u64 = 1 << 20;

/// The size of the buffer of each transfer, in bytes.
const BUFFER_SIZE: usize = 256 << 10;

/// The time without a write after which an incomplete file is taken to be that of a dead process.
const UPLOAD_LIFETIME: Duration = Duration::from_hours(1);

#[derive(Debug, Clone)]
pub(super) struct DirectoryStore {
    pub(super) parent: PathBuf,
    pub(super) name: String,
}

impl DirectoryStore {
    /// Checks that `parent` exists. Creating it would hide a disk that is not mounted.
    pub(super) async fn open(parent: PathBuf, name: String) -> Result<Self, StoreError> {
        if let Err(error) = tokio::fs::metadata(&parent).await {
            let detail = format!("{}: {error}; mount or create this directory on all servers", parent.display());
            return Err(StoreError::unreachable(detail));
        }
        Ok(Self { parent, name })
    }

    pub(super) async fn create(&self) -> Result<(), StoreError> {
        self.blocking(|store| {
            let root = create_directory(&File::open(&store.parent)?, &store.name)?;
            DIRECTORIES.iter().try_for_each(|directory| create_directory(&root, directory).map(drop))
        })
        .await
    }

    pub(super) async fn size(&self, file: &FileName) -> Result<u64, StoreError> {
        let file = file.clone();
        self.blocking(move |store| Ok(store.open_file(&file)?.1)).await
    }

    pub(super) async fn read(&self, file: &FileName, range: Option<&HeaderValue>) -> Result<Response, StoreError> {
        let file = file.clone();
        let range = range.cloned();
        self.blocking(move |store| {
            let (mut file, size) = store.open_file(&file)?;
            let mut position = Ok(0);
            let response = download(size, range.as_ref(), |range| {
                position = file.seek(SeekFrom::Start(range.start));
                let content = tokio::fs::File::from_std(file).take(range.end - range.start);
                Body::from_stream(ReaderStream::with_capacity(content, BUFFER_SIZE))
            });
            position.map(|_| response)
        })
        .await
    }

    pub(super) async fn list(&self, directory: &'static str, listing: &Listing) -> Result<(), StoreError> {
        let (sender, mut files) = tokio::sync::mpsc::channel(256);
        let read = self.blocking(move |store| {
            let add = |name: &str, size| sender.blocking_send((name.to_owned(), size)).map_err(io::Error::other);
            match open_directory(&store.root()?, directory) {
                // Some ways of copying a repository omit empty directories.
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                opened => visit_files(&opened?, directory == "data", &add),
            }
        });
        let send = async {
            while let Some((name, size)) = files.recv().await {
                listing.add(&name, size).await;
            }
        };
        tokio::join!(read, send).0
    }

    pub(super) async fn write(&self, file: &FileName, upload: Upload) -> Result<(), StoreError> {
        let file = file.clone();
        let temporary = Upload::temporary_name()?;
        let mut content = SyncIoBridge::new_with_handle(StreamReader::new(upload.content), Handle::current());
        self.blocking(move |store| {
            // An upload must not create a repository that was deleted.
            let root = store.root()?;
            let uploads = create_directory(&root, UPLOADS)?;
            let (directories, name) = file.location();
            if directories == ["locks"] {
                delete_abandoned(&uploads)?;
            }
            let reserve = if matches!(directories[..], ["data", ..] | [super::WAL]) { METADATA_RESERVE } else { 0 };
            let stored = receive(&mut content, &uploads, &temporary, reserve).and_then(|()| {
                let directory = directories.iter().try_fold(root, |parent, name| create_directory(&parent, name))?;
                renameat(&uploads, &temporary, &directory, name)?;
                directory.sync_all()
            });
            if stored.is_err() {
                // Otherwise a later backup deletes it.
                let _ = unlinkat(&uploads, &temporary, AtFlags::empty());
            }
            stored
        })
        .await
    }

    pub(super) async fn delete(&self, file: &FileName) -> Result<(), StoreError> {
        let file = file.clone();
        self.blocking(move |store| {
            let (directory, name) = store.locate(&file)?;
            unlinkat(&directory, name, AtFlags::empty())?;
            directory.sync_all()
        })
        .await
    }

    fn root(&self) -> io::Result<File> {
        open_directory(&File::open(&self.parent)?, &self.name)
    }

    /// Returns the directory of a file, and its name there.
    fn locate<'a>(&self, file: &'a FileName) -> io::Result<(File, &'a str)> {
        let (directories, name) = file.location();
        Ok((directories.iter().try_fold(self.root()?, |parent, name| open_directory(&parent, name))?, name))
    }

    /// Returns a file and its size.
    fn open_file(&self, file: &FileName) -> io::Result<(File, u64)> {
        let (directory, name) = self.locate(file)?;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(openat(directory, name, flags, Mode::empty())?);
        let metadata = file.metadata()?;
        if metadata.is_file() { Ok((file, metadata.len())) } else { Err(io::Error::other("not a regular file")) }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = self.clone();
        spawn_blocking(move || work(&store)).await.map_err(io::Error::other).flatten().map_err(|error| {
            let detail = format!("{}: {error}", self.parent.join(&self.name).display());
            match error.kind() {
                ErrorKind::NotFound => StoreError::NotFound,
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                    StoreError::Permanent(BackupFailure::new(BackupCause::TargetFull, detail))
                }
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => StoreError::denied(format!(
                    "{detail}; an installed server needs ReadWritePaths= for it, and writes as icefield-server"
                )),
                _ => StoreError::unreachable(detail),
            }
        })
    }
}

fn open_directory(parent: &File, name: &str) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?.into())
}

/// Opens a directory, and durably creates it if necessary.
fn create_directory(parent: &File, name: &str) -> io::Result<File> {
    match mkdirat(parent, name, Mode::RWXU) {
        Ok(()) => parent.sync_all()?,
        Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    open_directory(parent, name)
}

/// Calls `visit` with the name and size of each file in `directory`, and optionally in the subdirectories that pack files are in.
fn visit_files(directory: &File, has_packs: bool, visit: &dyn Fn(&str, u64) -> io::Result<()>) -> io::Result<()> {
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy();
        let stat = match statat(directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => continue,
            stat => stat?,
        };
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => visit(&name, stat.st_size.cast_unsigned())?,
            FileType::Directory if has_packs && is_hex(&name, 2) => {
                visit_files(&open_directory(directory, &name)?, false, visit)?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn receive(content: &mut impl Read, uploads: &File, name: &str, reserve: u64) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = File::from(openat(uploads, name, flags, Mode::RUSR | Mode::WUSR)?);
    let mut file = BufWriter::with_capacity(BUFFER_SIZE, file);
    while icefield_fs::DiskSpace::of_open(uploads)?.has_room_for(reserve) {
        if io::copy(&mut content.take(CHUNK_SIZE), &mut file)? == 0 {
            return file.into_inner()?.sync_all();
        }
    }
    Err(ErrorKind::StorageFull.into())
}

fn delete_abandoned(uploads: &File) -> io::Result<()> {
    let limit = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(UPLOAD_LIFETIME);
    visit_files(uploads, false, &|name, _| {
        // If this fails, another request has completed or deleted the file.
        if statat(uploads, name, AtFlags::SYMLINK_NOFOLLOW)
            .is_ok_and(|stat| stat.st_mtime < limit.as_secs().cast_signed())
        {
            let _ = unlinkat(uploads, name, AtFlags::empty());
        }
        Ok(())
    })
}
