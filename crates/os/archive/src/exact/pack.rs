// A tenant may change these directories, so no file is opened by its path.
#![warn(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::HashMap;
use std::fs::Metadata;
use std::io::{self, Read as _, Write};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::Handle;
use tar::{Builder, EntryType, Header};

use super::checksum::{ChecksumWriter, append_checksum};
use super::{CONTENT_KEY, attributes};

/// Writes an archive of `directories`, which nothing may change meanwhile. Each is given by its name in the archive and its path. Sockets
/// and devices are omitted.
///
/// # Errors
/// A file cannot be read, or `to` cannot be written.
pub fn pack_exactly(directories: &[(&str, &Path)], to: impl Write) -> io::Result<()> {
    pack_with_contents(directories, None, to)
}

/// Returns the number under which the reader of an archive already has a file's content.
type ContentNumbers<'a> = &'a dyn Fn(&Metadata) -> io::Result<u64>;

/// Writes an archive like [`pack_exactly`]. With `contents`, its regular files have a number instead of their content.
pub(crate) fn pack_with_contents(
    directories: &[(&str, &Path)],
    contents: Option<ContentNumbers<'_>>,
    to: impl Write,
) -> io::Result<()> {
    let mut packer = Packer { archive: Builder::new(ChecksumWriter::new(to)), contents, linked: HashMap::new() };
    for (name, directory) in directories {
        let added = packer.add_tree(directory, Path::new(name));
        added.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", directory.display())))?;
    }
    append_checksum(&mut packer.archive)?;
    packer.archive.into_inner()?.flush()
}

struct Packer<'a, W: Write> {
    contents: Option<ContentNumbers<'a>>,
    archive: Builder<ChecksumWriter<W>>,
    /// The names of the files with several links that are in the archive, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
}

impl<W: Write> Packer<'_, W> {
    fn add_tree(&mut self, directory: &Path, name: &Path) -> io::Result<()> {
        let root = Handle::open(directory)?;
        self.add(&root, name)?;
        for entry in root.walk()? {
            let (path, file) = entry?;
            let added = self.add(&file, &name.join(&path));
            added.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        }
        Ok(())
    }

    fn add(&mut self, file: &Handle, name: &Path) -> io::Result<()> {
        let data = file.metadata();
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
        let mut records = if kind.is_symlink() { Vec::new() } else { attributes::read(&file.proc_path())? };
        // The header has whole seconds only.
        records.push(("mtime".to_owned(), format!("{}.{:09}", data.mtime(), data.mtime_nsec()).into_bytes()));
        if let Some(number_of) = self.contents
            && kind.is_file()
        {
            records.push((CONTENT_KEY.to_owned(), number_of(data)?.to_string().into_bytes()));
        }
        let records = records.iter().map(|(key, value)| (key.as_str(), value.as_slice()));
        self.archive.append_pax_extensions(records)?;
        if kind.is_symlink() {
            let target = file.read_link()?;
            let mut literal = header(data, EntryType::Symlink);
            // `append_link` normalizes a target that fits into the header.
            if literal.set_link_name_literal(target.as_os_str().as_encoded_bytes()).is_ok() {
                return self.archive.append_data(&mut literal, name, io::empty());
            }
            return self.archive.append_link(&mut header(data, EntryType::Symlink), name, target);
        }
        if !kind.is_file() {
            let kind = if kind.is_dir() { EntryType::Directory } else { EntryType::Fifo };
            return self.archive.append_data(&mut header(data, kind), name, io::empty());
        }
        if self.contents.is_some() {
            return self.archive.append_data(&mut header(data, EntryType::Regular), name, io::empty());
        }
        let mut file = file.read()?;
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
