use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags, open};
use tar::{Builder, EntryType, Header};

use super::attributes;
use super::checksum::{SummedWriter, append_checksum};

/// Writes an archive of `directories`, which nothing may change meanwhile. Each is given by its name in the archive and its path.
/// Sockets and devices are left out.
///
/// # Errors
/// A file cannot be read, or `to` cannot be written.
pub fn pack_exactly(directories: &[(&str, &Path)], to: impl Write) -> io::Result<()> {
    let mut packer = Packer { archive: Builder::new(SummedWriter::new(to)), linked: HashMap::new() };
    let mut waiting: Vec<(PathBuf, PathBuf)> =
        directories.iter().map(|(name, path)| (name.into(), path.into())).collect();
    while let Some((name, path)) = waiting.pop() {
        let within = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let data = path.symlink_metadata().map_err(within)?;
        packer.add(&path, &name, &data).map_err(within)?;
        if data.is_dir() {
            for entry in fs::read_dir(&path).map_err(within)? {
                let file = entry.map_err(within)?.file_name();
                waiting.push((name.join(&file), path.join(&file)));
            }
        }
    }
    append_checksum(&mut packer.archive)?;
    packer.archive.into_inner()?.flush()
}

/// Returns the space that the files in `directory` take, in bytes. After `limit`, it returns what it has found so far.
///
/// # Errors
/// A folder cannot be read.
pub fn size_of(directory: &Path, limit: Duration) -> io::Result<u64> {
    /// The bytes of a block that [`Metadata::blocks`] counts.
    const BLOCK: u64 = 512;
    let mut waiting = vec![directory.to_owned()];
    let (mut size, begin): (u64, _) = (0, Instant::now());
    while let Some(path) = waiting.pop().filter(|_| begin.elapsed() < limit) {
        match path.symlink_metadata() {
            Ok(data) if data.is_dir() => {
                let entries = fs::read_dir(&path)?.collect::<io::Result<Vec<_>>>()?;
                waiting.extend(entries.into_iter().map(|entry| entry.path()));
            }
            // Each hard link counts for its part.
            Ok(data) => size = size.saturating_add(data.blocks() * BLOCK / data.nlink().max(1)),
            // Running programs delete files.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(size)
}

struct Packer<W: Write> {
    archive: Builder<SummedWriter<W>>,
    /// The names of the files with several links that are in the archive, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
}

impl<W: Write> Packer<W> {
    fn add(&mut self, path: &Path, name: &Path, data: &Metadata) -> io::Result<()> {
        let kind = data.file_type();
        if kind.is_socket() || kind.is_block_device() || kind.is_char_device() {
            return Ok(());
        }
        if !data.is_dir() && data.nlink() > 1 {
            if let Some(first) = self.linked.get(&(data.dev(), data.ino())) {
                let mut header = header(data, EntryType::Link);
                return self.archive.append_link(&mut header, name, first);
            }
            self.linked.insert((data.dev(), data.ino()), name.to_owned());
        }
        let mut records = if kind.is_symlink() { Vec::new() } else { attributes::read(path)? };
        // The header has whole seconds only.
        records.push(("mtime".to_owned(), format!("{}.{:09}", data.mtime(), data.mtime_nsec()).into_bytes()));
        let records = records.iter().map(|(key, value)| (key.as_str(), value.as_slice()));
        self.archive.append_pax_extensions(records)?;
        if kind.is_symlink() {
            return self.archive.append_link(&mut header(data, EntryType::Symlink), name, fs::read_link(path)?);
        }
        if !kind.is_file() {
            let kind = if kind.is_dir() { EntryType::Directory } else { EntryType::Fifo };
            return self.archive.append_data(&mut header(data, kind), name, io::empty());
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut file = File::from(open(path, flags, Mode::empty())?);
        let has_holes = data.blocks() * 512 < data.len();
        if has_holes {
            return self.archive.append_file(name, &mut file);
        }
        let mut header = header(data, EntryType::Regular);
        header.set_size(data.len());
        self.archive.append_data(&mut header, name, file.chain(io::repeat(0)).take(data.len()))
    }
}

fn header(data: &Metadata, kind: EntryType) -> Header {
    let mut header = Header::new_gnu();
    header.set_metadata(data);
    header.set_entry_type(kind);
    header.set_size(0);
    header
}
