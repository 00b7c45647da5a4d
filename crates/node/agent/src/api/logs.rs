use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use icefield_fs::untrusted::nonblocking;
use icefield_runtime::log::rotated;
use icefield_spec::Timestamp;

/// A chunk of a log file.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    /// The inode of the file.
    pub(super) inode: u64,
    /// The chunk's byte offset in the file.
    pub(super) start: u64,
    /// The output; empty if there is none yet.
    pub(super) bytes: Vec<u8>,
    /// The file's mtime.
    pub(super) changed: Timestamp,
}

/// Reads the output of a replica across rotated files, beginning with the oldest.
#[derive(Debug)]
pub(super) struct LogReader {
    path: PathBuf,
    file: Option<File>,
    /// The files that remain to be read, newest first, each with its end offset; `None` to follow the log.
    snapshot: Option<Vec<(File, u64)>>,
}

const CHUNK_SIZE: usize = 64 << 10;

impl LogReader {
    /// Opens the log at the oldest retained output, or at the last `tail` lines.
    pub(super) fn open(path: PathBuf, tail: Option<u64>) -> io::Result<Self> {
        let mut reader = Self { path, file: None, snapshot: None };
        if let Some(lines) = tail {
            reader.file = reader.find_tail(lines)?;
        }
        Ok(reader)
    }

    /// Opens the log at an inode and offset, falling back to the oldest output if that file was deleted.
    pub(super) fn open_at(path: PathBuf, inode: u64, start: u64) -> io::Result<Self> {
        let mut reader = Self { path, file: None, snapshot: None };
        let mut files = reader.files()?;
        if let Some(position) = position(&files, inode)? {
            let mut file = files.swap_remove(position);
            file.seek(SeekFrom::Start(start))?;
            reader.file = Some(file);
        }
        Ok(reader)
    }

    /// Returns the path of the newest file.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Limits the reader to the output that exists now. Its files stay open, so that a rotation deletes nothing of it.
    ///
    /// Without a limit, it never reaches the end if the replica writes faster than the client reads.
    pub(super) fn stop_at_current_end(&mut self) -> io::Result<()> {
        let mut files = self.files()?;
        if let Some(current) = self.file.take() {
            files.truncate(position(&files, current.metadata()?.ino())?.unwrap_or(usize::MAX));
            files.push(current);
        }
        let with_end = |file: File| file.metadata().map(|metadata| (file, metadata.len()));
        self.snapshot = Some(files.into_iter().map(with_end).collect::<io::Result<_>>()?);
        Ok(())
    }

    /// Returns the next chunk of output; empty if there is none yet.
    pub(super) fn next(&mut self) -> io::Result<Chunk> {
        let Some(files) = &mut self.snapshot else { return self.follow() };
        while let Some((file, end)) = files.last_mut() {
            let mut chunk = read(file)?;
            chunk.bytes.truncate(usize::try_from(end.saturating_sub(chunk.start)).unwrap_or(usize::MAX));
            if !chunk.bytes.is_empty() {
                return Ok(chunk);
            }
            files.pop();
        }
        Ok(Chunk::default())
    }

    fn follow(&mut self) -> io::Result<Chunk> {
        loop {
            let Some(file) = &mut self.file else {
                self.file = self.files()?.pop();
                if self.file.is_none() {
                    return Ok(Chunk::default());
                }
                continue;
            };
            // Operators truncate logs to free space.
            if file.metadata()?.len() < file.stream_position()? {
                file.seek(SeekFrom::Start(0))?;
            }
            let chunk = read(file)?;
            if !chunk.bytes.is_empty() {
                return Ok(chunk);
            }
            let inode = file.metadata()?.ino();
            let mut files = self.files()?;
            let position = position(&files, inode)?;
            if position == Some(0) {
                return Ok(Chunk::default());
            }
            // The writer has moved on to another file. What it wrote here after the read above comes first.
            let last = self.file.as_mut().map_or(Ok(Chunk::default()), read)?;
            if !last.bytes.is_empty() {
                return Ok(last);
            }
            self.file = match position {
                Some(position) => Some(files.swap_remove(position - 1)),
                None => files.pop(),
            };
            if self.file.is_none() {
                return Ok(Chunk::default());
            }
        }
    }

    /// Returns the existing files, newest first. They are open, so a rotation or deletion does not change which files these are.
    fn files(&self) -> io::Result<Vec<File>> {
        let mut files: Vec<File> = Vec::new();
        for number in 0.. {
            match nonblocking().read(true).open(rotated(&self.path, number)) {
                // The files were rotated during this loop: this is the same file under its next name.
                Ok(file) if position(&files, file.metadata()?.ino())?.is_some() => {}
                Ok(file) => files.push(file),
                // In the middle of a rotation, the newest file does not exist.
                Err(error) if error.kind() == io::ErrorKind::NotFound && number == 0 => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                Err(error) => return Err(error),
            }
        }
        Ok(files)
    }

    /// Returns the file in which the last `lines` lines begin, positioned at their start; `None` if all lines are wanted.
    fn find_tail(&self, lines: u64) -> io::Result<Option<File>> {
        let mut remaining_lines = lines;
        let mut at_end = true;
        for mut file in self.files()? {
            let mut end = file.metadata()?.len();
            if lines == 0 {
                file.seek(SeekFrom::Start(end))?;
                return Ok(Some(file));
            }
            while end > 0 {
                let start = end.saturating_sub(CHUNK_SIZE as u64);
                file.seek(SeekFrom::Start(start))?;
                let mut chunk = vec![0; usize::try_from(end - start).unwrap_or(CHUNK_SIZE)];
                file.read_exact(&mut chunk)?;
                for (at, _) in chunk.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                    let after = start + at as u64 + 1;
                    // A trailing newline does not start another line.
                    if at_end && at + 1 == chunk.len() {
                        at_end = false;
                        continue;
                    }
                    remaining_lines -= 1;
                    if remaining_lines == 0 {
                        file.seek(SeekFrom::Start(after))?;
                        return Ok(Some(file));
                    }
                }
                at_end = false;
                end = start;
            }
        }
        Ok(None)
    }
}

fn position(files: &[File], inode: u64) -> io::Result<Option<usize>> {
    for (position, file) in files.iter().enumerate() {
        if file.metadata()?.ino() == inode {
            return Ok(Some(position));
        }
    }
    Ok(None)
}

fn read(file: &mut File) -> io::Result<Chunk> {
    let start = file.stream_position()?;
    let mut bytes = vec![0; CHUNK_SIZE];
    let length = file.read(&mut bytes)?;
    bytes.truncate(length);
    let data = file.metadata()?;
    let changed = data.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(Chunk { inode: data.ino(), start, bytes, changed: Timestamp::EPOCH + changed.into() })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    struct Written {
        directory: tempfile::TempDir,
    }

    impl Written {
        /// Creates files with these texts, from the newest to the oldest.
        fn new(texts: &[&str]) -> Self {
            let directory = tempfile::tempdir().unwrap();
            let written = Self { directory };
            for (number, text) in texts.iter().enumerate() {
                fs::write(rotated(&written.path(), number as u32), text).unwrap();
            }
            written
        }

        fn path(&self) -> PathBuf {
            self.directory.path().join("log")
        }

        fn add(&self, text: &str) {
            let mut file = File::options().create(true).append(true).open(self.path()).unwrap();
            file.write_all(text.as_bytes()).unwrap();
        }

        fn rotate(&self) {
            for number in (0..2).rev() {
                let _ = fs::rename(rotated(&self.path(), number), rotated(&self.path(), number + 1));
            }
        }

        fn tail(&self, lines: u64) -> String {
            rest(&mut LogReader::open(self.path(), Some(lines)).unwrap())
        }
    }

    fn rest(reader: &mut LogReader) -> String {
        let chunks = std::iter::from_fn(|| Some(reader.next().unwrap().bytes).filter(|chunk| !chunk.is_empty()));
        String::from_utf8(chunks.flatten().collect()).unwrap()
    }

    #[test]
    fn the_whole_log_is_read_oldest_first() {
        let written = Written::new(&["5\n", "3\n4\n", "1\n2\n"]);
        assert_eq!(rest(&mut LogReader::open(written.path(), None).unwrap()), "1\n2\n3\n4\n5\n");
    }

    #[test]
    fn the_last_lines_are_found_across_files() {
        let written = Written::new(&["5\n", "3\n4\n", "1\n2\n"]);
        let expected = ["", "5\n", "4\n5\n", "3\n4\n5\n", "2\n3\n4\n5\n", "1\n2\n3\n4\n5\n", "1\n2\n3\n4\n5\n"];
        for (lines, expected) in expected.iter().enumerate() {
            assert_eq!(&written.tail(lines as u64), expected, "{lines}");
        }
        let unfinished = Written::new(&["b\nc", "a\n"]);
        assert_eq!(["c", "b\nc", "a\nb\nc"].map(str::to_owned), [1, 2, 3].map(|lines| unfinished.tail(lines)));
    }

    #[test]
    fn long_files_are_searched_in_chunks() {
        let text: String = (0..50_000).map(|number| format!("line {number}\n")).collect();
        let written = Written::new(&[&text]);
        assert!(written.tail(20_000).starts_with("line 30000\n"));
        assert_eq!(written.tail(1), "line 49999\n");
    }

    #[test]
    fn new_output_is_followed_across_rotations() {
        let written = Written::new(&["1\n"]);
        let mut reader = LogReader::open(written.path(), Some(0)).unwrap();
        assert_eq!(rest(&mut reader), "");
        written.add("2\n");
        assert_eq!(rest(&mut reader), "2\n");
        written.add("3\n");
        written.rotate();
        written.add("4\n");
        written.rotate();
        assert_eq!(rest(&mut reader), "3\n4\n");
        written.add("5\n");
        assert_eq!(rest(&mut reader), "5\n");
        for text in ["6\n", "7\n", "8\n", "9\n"] {
            written.rotate();
            written.add(text);
        }
        assert_eq!(rest(&mut reader), "7\n8\n9\n", "what was rotated away is lost, and the rest still comes");
    }

    #[test]
    fn a_stopped_reader_keeps_deleted_output_and_skips_new_output() {
        for (tail, expected) in [(None, "1\n2\n3\n"), (Some(2), "2\n3\n"), (Some(1), "3\n"), (Some(0), "")] {
            let written = Written::new(&["3\n", "1\n2\n"]);
            let mut reader = LogReader::open(written.path(), tail).unwrap();
            reader.stop_at_current_end().unwrap();
            for text in ["4\n", "5\n", "6\n", "7\n"] {
                written.add(text);
                written.rotate();
            }
            assert_eq!(rest(&mut reader), expected, "{tail:?}");
        }
    }

    #[test]
    fn an_unwritten_log_is_empty() {
        let written = Written::new(&[]);
        let mut reader = LogReader::open(written.path(), Some(10)).unwrap();
        assert_eq!(rest(&mut reader), "");
        written.add("1\n");
        assert_eq!(rest(&mut reader), "1\n");
    }
}
