use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The read buffer size, in bytes.
const CHUNK_SIZE: usize = 256 << 10;

/// A sink for a serialized NAR.
pub trait Sink {
    /// Writes the next chunk.
    ///
    /// # Errors
    /// The write fails, or the sink is closed.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Returns true to skip the next `length` bytes, which are the contents of a file. They then count as written.
    fn skip(&mut self, _length: u64) -> bool {
        false
    }

    /// Takes the contents of a file: the first `length` bytes of `file`. A sink that returns the file gets its contents
    /// by `write` instead.
    ///
    /// # Errors
    /// The sink is closed.
    fn file(&mut self, file: File, _length: u64) -> io::Result<Option<File>> {
        Ok(Some(file))
    }
}

/// Writes the NAR of the file, directory or symlink at `path`.
///
/// # Errors
/// Something cannot be read, is neither a file nor a directory nor a link, or changes meanwhile; or the sink fails.
pub fn pack(path: &Path, sink: &mut impl Sink) -> io::Result<()> {
    pack_selected(path, sink, &mut |_| true)
}

/// Like [`pack`], but only with the directory entries for which `include` returns true.
pub(crate) fn pack_selected(
    path: &Path,
    sink: &mut impl Sink,
    include: &mut dyn FnMut(&Path) -> bool,
) -> io::Result<()> {
    let mut packer = Packer { sink, include, chunk: Vec::new() };
    packer.text(b"nix-archive-1")?;
    packer.node(path)
}

struct Packer<'a, S> {
    sink: &'a mut S,
    include: &'a mut dyn FnMut(&Path) -> bool,
    chunk: Vec<u8>,
}

impl<S: Sink> Packer<'_, S> {
    fn text(&mut self, text: &[u8]) -> io::Result<()> {
        let length = text.len();
        let mut token = Vec::with_capacity(length + 16);
        token.extend_from_slice(&(length as u64).to_le_bytes());
        token.extend_from_slice(text);
        token.resize(8 + length.next_multiple_of(8), 0);
        self.sink.write(&token)
    }

    fn texts(&mut self, texts: &[&[u8]]) -> io::Result<()> {
        texts.iter().try_for_each(|text| self.text(text))
    }

    fn node(&mut self, path: &Path) -> io::Result<()> {
        let metadata = fs::symlink_metadata(path).map_err(|error| of(path, &error))?;
        self.texts(&[b"(", b"type"])?;
        let kind = metadata.file_type();
        if kind.is_file() {
            self.regular(path, &metadata)?;
        } else if kind.is_symlink() {
            let target = fs::read_link(path).map_err(|error| of(path, &error))?;
            self.texts(&[b"symlink", b"target", target.as_os_str().as_bytes()])?;
        } else if kind.is_dir() {
            self.directory(path)?;
        } else {
            return Err(io::Error::other(format!("{} is not a regular file, directory or symlink", path.display())));
        }
        self.text(b")")
    }

    fn directory(&mut self, path: &Path) -> io::Result<()> {
        self.text(b"directory")?;
        let entries = fs::read_dir(path).map_err(|error| of(path, &error))?;
        let names: io::Result<Vec<_>> = entries.map(|entry| Ok(entry?.file_name().into_vec())).collect();
        let mut names = names.map_err(|error| of(path, &error))?;
        names.sort_unstable();
        for name in names {
            let entry = path.join(std::ffi::OsStr::from_bytes(&name));
            if !(self.include)(&entry) {
                continue;
            }
            self.texts(&[b"entry", b"(", b"name", &name, b"node"])?;
            self.node(&entry)?;
            self.text(b")")?;
        }
        Ok(())
    }

    fn regular(&mut self, path: &Path, metadata: &Metadata) -> io::Result<()> {
        self.text(b"regular")?;
        // Like Nix, check only the owner's execute bit.
        if metadata.permissions().mode() & 0o100 != 0 {
            self.texts(&[b"executable", b""])?;
        }
        self.text(b"contents")?;
        let length = metadata.len();
        self.sink.write(&length.to_le_bytes())?;
        if !self.sink.skip(length) {
            self.contents(path, length)?;
        }
        let padding = length.next_multiple_of(8) - length;
        self.sink.write(&[0; 8][..usize::try_from(padding).unwrap_or_default()])
    }

    fn contents(&mut self, path: &Path, length: u64) -> io::Result<()> {
        let file = File::open(path).map_err(|error| of(path, &error))?;
        let Some(file) = self.sink.file(file, length)? else { return Ok(()) };
        let mut file = file.take(length);
        self.chunk.resize(CHUNK_SIZE, 0);
        let mut left = length;
        while left > 0 {
            match file.read(&mut self.chunk) {
                Ok(0) => return Err(io::Error::other(format!("{} was truncated while being read", path.display()))),
                Ok(read) => {
                    self.sink.write(&self.chunk[..read])?;
                    left -= read as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(of(path, &error)),
            }
        }
        Ok(())
    }
}

fn of(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
}
