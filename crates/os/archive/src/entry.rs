use std::io::{self, Read};

use tar::{Archive, Entries, Entry, EntryType};

/// The maximum path length, in bytes. Linux accepts no longer one.
const MAX_PATH_BYTES: u64 = 4096;

/// The entries of an archive, with their long paths.
pub(crate) struct EntryReader<'a, R: Read> {
    entries: Entries<'a, R>,
}

/// A file, a directory or a link of an archive.
pub(crate) struct Item<'a, R: Read> {
    pub(crate) path: Vec<u8>,
    /// The target, if it is a symlink.
    pub(crate) link: Vec<u8>,
    pub(crate) content: Entry<'a, R>,
}

impl<'a, R: Read> EntryReader<'a, R> {
    pub(crate) fn new(archive: &'a mut Archive<R>) -> io::Result<Self> {
        // The library would read long paths of any length into memory.
        Ok(Self { entries: archive.entries()?.raw(true) })
    }

    /// Returns the next entry; `None` at the end.
    pub(crate) fn next(&mut self) -> io::Result<Option<Item<'a, R>>> {
        let mut path = None;
        let mut link = None;
        for entry in &mut self.entries {
            let mut entry = entry?;
            match entry.header().entry_type() {
                EntryType::GNULongName => path = Some(read_path(&mut entry)?),
                EntryType::GNULongLink => link = Some(read_path(&mut entry)?),
                _ => {
                    let path = path.unwrap_or_else(|| entry.path_bytes().into_owned());
                    let link = link.or_else(|| Some(entry.link_name_bytes()?.into_owned())).unwrap_or_default();
                    return Ok(Some(Item { path, link, content: entry }));
                }
            }
        }
        Ok(None)
    }
}

fn read_path(entry: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut path = Vec::new();
    entry.take(MAX_PATH_BYTES + 1).read_to_end(&mut path)?;
    if path.len() as u64 > MAX_PATH_BYTES {
        return Err(io::Error::other("invalid archive: path too long"));
    }
    path.truncate(path.iter().position(|byte| *byte == 0).unwrap_or(path.len()));
    Ok(path)
}
