//! Access to directory trees that a tenant can write, also while the tenant changes them.
//!
//! Only the root of a tree is opened by path, and the tenant must not be able to replace it. Below it, each step opens one name
//! relative to a directory handle and follows no symlink. That is what `openat2` does with `RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS`,
//! which systemd denies to sandboxed units (`RestrictSUIDSGID`). Nothing recurses, and descriptors are bounded.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chownat, openat, readlinkat, renameat, unlinkat};
use rustix::io::Errno;

/// The maximum number of levels of directories that a [`Walk`] enters. Each holds a descriptor.
pub const MAX_DEPTH: usize = 500;
/// The unit of `st_blocks`, in bytes.
const BLOCK: u64 = 512;

/// Returns options for opening a file that a tenant owns, in a trusted directory.
///
/// The owner can take a lease (`F_SETLEASE`), which blocks a plain `open` for 45 seconds. With these options it fails at once.
pub fn nonblocking() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.custom_flags(OFlags::NONBLOCK.bits().cast_signed());
    options
}

/// A handle to an inode of any type, unaffected by later renames.
#[derive(Debug)]
pub struct Handle {
    /// An `O_PATH` descriptor: opening it neither blocks on a FIFO nor activates a device.
    file: File,
    metadata: Metadata,
}

impl Handle {
    /// Opens a file whose parent directories are trusted. A symlink is opened itself.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::open_at(CWD, path.as_os_str())
    }

    /// Opens an entry of this directory. A symlink is opened itself, and has no entries.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if `name` is `..` or has several components.
    pub fn child(&self, name: &OsStr) -> io::Result<Self> {
        if name == ".." || name.as_bytes().contains(&b'/') {
            return Err(ErrorKind::InvalidInput.into());
        }
        Self::open_at(&self.file, name)
    }

    fn open_at(parent: impl AsFd, name: &OsStr) -> io::Result<Self> {
        let file = File::from(openat(parent, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
        Ok(Self { metadata: file.metadata()?, file })
    }

    /// Returns the metadata from the time when it was opened.
    pub const fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Returns a path in `/proc` that leads to this file while the handle lives, for system calls that take no `O_PATH` descriptor.
    pub fn proc_path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }

    /// Opens a regular file for reading.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for any other type.
    pub fn read(&self) -> io::Result<File> {
        if !self.metadata.is_file() {
            return Err(ErrorKind::InvalidInput.into());
        }
        nonblocking().read(true).open(self.proc_path())
    }

    /// Returns the target of a symlink.
    pub fn read_link(&self) -> io::Result<PathBuf> {
        Ok(OsStr::from_bytes(readlinkat(&self.file, "", Vec::new())?.as_bytes()).into())
    }

    /// Changes the owner and the group.
    pub fn set_owner(&self, uid: u32, gid: u32) -> io::Result<()> {
        Ok(chownat(&self.file, "", Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)), AtFlags::EMPTY_PATH)?)
    }

    /// Returns all files below this directory, each directory before its entries.
    pub fn walk(&self) -> io::Result<Walk> {
        Ok(Walk { open: vec![self.entries()?], path: PathBuf::new() })
    }

    fn entries(&self) -> io::Result<Dir> {
        Ok(Dir::new(openat(&self.file, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)?)
    }

    /// Gives the owner full access to this directory. Packages and Nix stores have read-only ones.
    fn make_writable(&self) {
        if self.metadata.is_dir() && self.metadata.mode() & 0o700 != 0o700 {
            // If this fails and matters, the next step fails with a better error.
            let _ = fs::set_permissions(self.proc_path(), Permissions::from_mode(0o700));
        }
    }
}

/// An iterator over the files of a tree with their relative paths. Files that vanish meanwhile are omitted. A directory below [`MAX_DEPTH`]
/// yields [`ErrorKind::QuotaExceeded`].
#[derive(Debug)]
pub struct Walk {
    open: Vec<Dir>,
    /// The path of the innermost open directory.
    path: PathBuf,
}

impl Walk {
    /// Skips the entries of the directory that was just returned.
    pub fn skip_directory(&mut self) {
        self.open.pop();
        self.path.pop();
    }

    fn advance(&mut self) -> io::Result<Option<(PathBuf, Handle)>> {
        while let Some(directory) = self.open.last_mut() {
            let Some(name) = next_name(directory)? else {
                self.skip_directory();
                continue;
            };
            let Some(file) = existing(Handle::open_at(directory.fd()?, &name))? else { continue };
            let path = self.path.join(&name);
            if file.metadata.is_dir() {
                if self.open.len() >= MAX_DEPTH {
                    let message = format!("directories are nested more than {MAX_DEPTH} levels deep");
                    return Err(io::Error::new(ErrorKind::QuotaExceeded, message));
                }
                let Some(entries) = existing(file.entries())? else { continue };
                self.open.push(entries);
                self.path.push(name);
            }
            return Ok(Some((path, file)));
        }
        Ok(None)
    }
}

impl Iterator for Walk {
    type Item = io::Result<(PathBuf, Handle)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().transpose()
    }
}

/// Returns the disk space that the files below `directory` take, in bytes. A file with several hard links counts once.
/// After `timeout`, it returns the sum so far.
///
/// # Errors
/// Those of a [`Walk`].
pub fn disk_usage(directory: &Path, timeout: Duration) -> io::Result<u64> {
    Ok(bytes_and_inodes(directory, timeout)?[0])
}

/// Like [`disk_usage`], and also counts the inodes.
pub fn bytes_and_inodes(directory: &Path, timeout: Duration) -> io::Result<[u64; 2]> {
    let Some(root) = existing(Handle::open(directory))? else { return Ok([0, 0]) };
    let start = Instant::now();
    let [mut bytes, mut inodes] = [0_u64; 2];
    let mut linked = HashSet::new();
    for entry in root.walk()? {
        let (_, Handle { metadata, .. }) = entry?;
        if metadata.is_dir() || metadata.nlink() == 1 || linked.insert((metadata.dev(), metadata.ino())) {
            bytes = bytes.saturating_add(metadata.blocks().saturating_mul(BLOCK));
            inodes += 1;
        }
        if start.elapsed() >= timeout {
            break;
        }
    }
    Ok([bytes, inodes])
}

/// Returns the disk space of the files that are deleted, but open or mapped in one of `processes`, in bytes. Each is a directory of
/// `/proc`. Only root sees mapped files.
pub fn deleted_bytes(processes: impl IntoIterator<Item = PathBuf>) -> u64 {
    let lists = processes.into_iter().flat_map(|process| ["fd", "map_files"].map(|list| process.join(list)));
    // Processes exit and close files meanwhile.
    let open = lists.flat_map(|list| fs::read_dir(list).into_iter().flatten().flatten());
    let is_deleted = |link: &fs::DirEntry| {
        fs::read_link(link.path()).is_ok_and(|target| target.as_os_str().as_bytes().ends_with(b" (deleted)"))
    };
    // Shared memory is a deleted file of the same device as a memfd, and counts against the limit on memory.
    #[cfg(target_os = "linux")]
    let memory = rustix::fs::memfd_create("probe", rustix::fs::MemfdFlags::CLOEXEC)
        .ok()
        .and_then(|probe| Some(File::from(probe).metadata().ok()?.dev()));
    #[cfg(not(target_os = "linux"))]
    let memory = None;
    let files = open.filter(is_deleted).filter_map(|link| fs::metadata(link.path()).ok());
    let files = files.filter(|file| Some(file.dev()) != memory);
    let mut seen = HashSet::new();
    let deleted = files.filter(|file| file.is_file() && file.nlink() == 0 && seen.insert((file.dev(), file.ino())));
    deleted.fold(0, |sum, file| sum.saturating_add(file.blocks().saturating_mul(BLOCK)))
}

/// Frees the space that the files below `directory` have reserved with `fallocate(2)` and never written. Their content, size and
/// modification time stay. **No process may write to them meanwhile**, or its data could be lost.
///
/// # Errors
/// Those of a [`Walk`], or the file system cannot punch holes.
#[cfg(target_os = "linux")]
pub fn release_preallocated(directory: &Path) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
    /// The reservation in bytes up to which a file is left alone.
    const SLACK: u64 = 64 << 10;
    let Some(root) = existing(Handle::open(directory))? else { return Ok(()) };
    // A directory that is too deep must not protect the files beside it.
    for entry in
        root.walk()?.filter(|entry| !entry.as_ref().is_err_and(|error| error.kind() == ErrorKind::QuotaExceeded))
    {
        let (_, handle) = entry?;
        let (length, allocated) = (handle.metadata.len(), handle.metadata.blocks().saturating_mul(BLOCK));
        if !handle.metadata.is_file() || allocated <= SLACK {
            continue;
        }
        let file = nonblocking().write(true).open(handle.proc_path())?;
        // Some file systems have taken data for a hole while it was not on the disk.
        file.sync_data()?;
        // To lseek, space that was never written is a hole.
        let for_each_hole = |action: &mut dyn FnMut(u64, u64) -> Result<(), Errno>| {
            let next =
                |from| seek(&file, from).or_else(|error| if error == Errno::NXIO { Ok(length) } else { Err(error) });
            let mut end = 0;
            while let start = next(SeekFrom::Hole(end))?
                && start < length
            {
                end = next(SeekFrom::Data(start))?.max(start + 1);
                action(start, end - start)?;
            }
            Ok::<(), Errno>(())
        };
        let mut data = length;
        for_each_hole(&mut |_, size| {
            data = data.saturating_sub(size);
            Ok(())
        })?;
        if allocated > data + data / 16 + SLACK {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            for_each_hole(&mut |start, size| fallocate(&file, flags, start, size))?;
            // This frees what is reserved beyond the end.
            file.set_len(length)?;
            file.set_modified(handle.metadata.modified()?)?;
        }
    }
    Ok(())
}

/// Removes a file, or a directory tree of any depth. A path that does not exist is no error.
///
/// # Errors
/// An entry cannot be removed, or a process adds entries meanwhile.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let Some(root) = existing(Handle::open(path))? else { return Ok(()) };
    if !root.metadata.is_dir() {
        return existing(fs::remove_file(path)).map(drop);
    }
    root.make_writable();
    while remove_upper_levels(&root)? {}
    existing(fs::remove_dir(path)).map(drop)
}

/// Removes the entries of `root` down to a fixed depth. Deeper directories are moved up into `root`; returns true if there were any.
fn remove_upper_levels(root: &Handle) -> io::Result<bool> {
    const LEVELS: usize = 64;
    let mut has_moved = false;
    let mut open = vec![(root.entries()?, OsString::new())];
    loop {
        let depth = open.len();
        let Some((directory, _)) = open.last_mut() else { return Ok(has_moved) };
        let Some(name) = next_name(directory)? else {
            if let Some(((_, name), (parent, _))) = open.pop().zip(open.last()) {
                existing(unlinkat(parent.fd()?, name, AtFlags::REMOVEDIR).map_err(Into::into))?;
            }
            continue;
        };
        let parent = directory.fd()?;
        match unlinkat(parent, &name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => continue,
            Err(Errno::ISDIR) => {}
            Err(error) => return Err(error.into()),
        }
        let Some(child) = existing(Handle::open_at(parent, &name))? else { continue };
        child.make_writable();
        if depth < LEVELS {
            open.push((child.entries()?, name));
        } else {
            // The time keeps a tenant from taking the name in advance.
            let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
            renameat(parent, &name, &root.file, format!("{}-{now}", child.metadata.ino()))?;
            has_moved = true;
        }
    }
}

fn next_name(directory: &mut Dir) -> io::Result<Option<OsString>> {
    for entry in directory {
        match entry?.file_name().to_bytes() {
            b"." | b".." => {}
            name => return Ok(Some(OsStr::from_bytes(name).to_owned())),
        }
    }
    Ok(None)
}

fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_tree_of_any_depth_is_removed_and_a_walk_stops_at_its_limit() {
        let directory = tempfile::tempdir().unwrap();
        let mut deepest = Handle::open(directory.path()).unwrap();
        for _ in 0..5_000 {
            fs::create_dir(deepest.proc_path().join("d")).unwrap();
            deepest = deepest.child("d".as_ref()).unwrap();
        }
        drop(deepest);
        let tree = directory.path().join("d");
        assert_eq!(disk_usage(&tree, Duration::MAX).unwrap_err().kind(), ErrorKind::QuotaExceeded);
        let small_stack = std::thread::Builder::new().stack_size(128 << 10);
        small_stack.spawn(move || remove_tree(&tree)).unwrap().join().unwrap().unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_symlink_is_not_followed_even_if_it_replaces_a_directory_during_a_walk() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        for (parent, text) in [("tree/a", "own"), ("outside", "canary")] {
            fs::create_dir_all(at(parent)).unwrap();
            fs::write(at(parent).join("file"), text).unwrap();
        }
        let tree = Handle::open(&at("tree")).unwrap();
        let mut walk = tree.walk().unwrap();
        assert_eq!(walk.next().unwrap().unwrap().0, Path::new("a"));
        fs::rename(at("tree/a"), at("tree/b")).unwrap();
        symlink(at("outside"), at("tree/a")).unwrap();
        let (_, file) = walk.next().unwrap().unwrap();
        assert_eq!(io::read_to_string(file.read().unwrap()).unwrap(), "own");

        assert!(tree.child("a".as_ref()).unwrap().child("file".as_ref()).is_err());
        assert!(tree.child("..".as_ref()).is_err() && tree.child("a/file".as_ref()).is_err());
        fs::set_permissions(at("tree/b"), Permissions::from_mode(0o000)).unwrap();
        remove_tree(&at("tree")).unwrap();
        assert!(!at("tree").exists() && at("outside/file").exists());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn releasing_preallocated_space_changes_no_content() {
        use std::os::unix::fs::FileExt as _;

        use rustix::fs::{FallocateFlags, fallocate};
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("table");
        let file = File::create_new(&path).unwrap();
        fallocate(&file, FallocateFlags::empty(), 0, 16 << 20).unwrap();
        fallocate(&file, FallocateFlags::KEEP_SIZE, 16 << 20, 16 << 20).unwrap();
        let mut expected = vec![0; 16 << 20];
        for offset in [0, 4_090, 7 << 20] {
            file.write_all_at(b"a row of data", offset as u64).unwrap();
            expected[offset..][..13].copy_from_slice(b"a row of data");
        }
        let modified = file.metadata().unwrap().modified().unwrap();

        release_preallocated(directory.path()).unwrap();
        assert!(disk_usage(directory.path(), Duration::MAX).unwrap() < 8 << 20);
        assert!(fs::read(&path).unwrap() == expected);
        assert_eq!(file.metadata().unwrap().modified().unwrap(), modified);
    }

    #[test]
    fn hard_links_neither_hide_nor_multiply_a_files_size() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::create_dir(at("tree")).unwrap();
        crate::write_public(&at("tree/a"), &[1; 65_536]).unwrap();
        for link in ["tree/b", "outside"] {
            fs::hard_link(at("tree/a"), at(link)).unwrap();
        }
        assert_eq!(
            disk_usage(&at("tree"), Duration::MAX).unwrap(),
            fs::metadata(at("outside")).unwrap().blocks() * 512
        );
    }
}
