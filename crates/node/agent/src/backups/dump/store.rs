//! Stores the output of a dump command in a capture directory.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

use icefield_archive::{ExactUnpackError, unpack_exactly};
use icefield_fs::untrusted::Handle;
use icefield_runtime::accounts::ContainerIds;
use icefield_runtime::data::VolumeDir;
use rustix::process::geteuid;

use super::DumpError;
use crate::volumes::{SpaceLimitedReader, unify_owners};

/// The capacity of a pipe, in bytes.
const BUFFER_SIZE: usize = 64 << 10;

/// Stores `output` as it is.
pub(crate) fn store_stream(output: impl Read, capture: &VolumeDir, progress: &AtomicU64) -> Result<(), DumpError> {
    match io::copy(&mut monitored(output, capture, progress), &mut File::create_new(capture.dump())?)? {
        0 => Err(DumpError::Empty),
        _ => Ok(()),
    }
}

/// Unpacks `output`, a tar archive of the files of `volume`. So a broken archive fails the backup instead of the restore.
pub(crate) fn store_tar(
    output: impl Read,
    volume: &VolumeDir,
    capture: &VolumeDir,
    progress: &AtomicU64,
) -> Result<(), DumpError> {
    let data = capture.data();
    fs::create_dir(&data)?;
    let mut output = monitored(output, capture, progress);
    unpack_exactly(&mut output, &data, None).map_err(|error| match error {
        ExactUnpackError::Read(source) if source.kind() == io::ErrorKind::StorageFull => source.into(),
        error => DumpError::Archive(error),
    })?;
    if fs::read_dir(&data)?.next().is_none() {
        return Err(DumpError::Empty);
    }
    check_end(output)?;
    Ok(set_owners(volume, capture)?)
}

/// Checks what follows the first of the two blocks of zeros that end an archive. With nothing or with more data, files would be missing.
fn check_end(mut rest: impl Read) -> Result<(), DumpError> {
    let mut block = [0; 512];
    let mut length = rest.read(&mut block)?;
    if length == 0 {
        return Err(DumpError::Archive(ExactUnpackError::Read(io::ErrorKind::UnexpectedEof.into())));
    }
    while length > 0 {
        if block[..length].iter().any(|byte| *byte != 0) {
            return Err(DumpError::TrailingData);
        }
        length = rest.read(&mut block)?;
    }
    Ok(())
}

/// Gives the unpacked files the owners that they have on the node. The archive names those inside the container, or any that a tenant likes.
fn set_owners(volume: &VolumeDir, capture: &VolumeDir) -> io::Result<()> {
    let original = fs::symlink_metadata(volume.data())?;
    fs::set_permissions(capture.data(), original.permissions())?;
    if !geteuid().is_root() || original.uid() == 0 {
        return Ok(());
    }
    let root = Handle::open(&capture.data())?;
    root.set_owner(original.uid(), original.gid())?;
    if ContainerIds::containing(original.uid()).is_some() {
        return unify_owners(&capture.data());
    }
    root.walk()?.try_for_each(|entry| entry?.1.set_owner(original.uid(), original.gid()))
}

fn monitored(from: impl Read, capture: &VolumeDir, count: &AtomicU64) -> impl Read {
    BufReader::with_capacity(BUFFER_SIZE, SpaceLimitedReader::new(CountingReader { from, count }, capture.root()))
}

struct CountingReader<'a, R> {
    from: R,
    count: &'a AtomicU64,
}

impl<R: Read> Read for CountingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(buffer)?;
        self.count.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn a_tar_archive_that_would_lose_data_is_rejected() {
        let root = TempDir::new().unwrap();
        let volume = VolumeDir::new(root.path());
        fs::create_dir(volume.data()).unwrap();
        for name in ["a", "b"] {
            fs::write(volume.data().join(name), name).unwrap();
        }
        let tar = Command::new("tar").args(["--format=ustar", "-c", "a", "b"]).current_dir(volume.data()).output();
        let archive = tar.unwrap().stdout;
        let store = |bytes: &[u8]| {
            let capture = TempDir::new().unwrap();
            store_tar(bytes, &volume, &VolumeDir::new(capture.path()), &AtomicU64::new(0))
        };
        store(&archive).unwrap();
        for length in [0, 100, 512, 1024, 1536, 2048] {
            assert!(store(&archive[..length]).is_err(), "{length}");
        }
        assert!(matches!(store(&archive.repeat(2)), Err(DumpError::TrailingData)));

        File::create(volume.data().join("holes")).unwrap().set_len(5 << 20).unwrap();
        let tar = Command::new("tar").args(["--format=posix", "-cS", "holes"]).current_dir(volume.data()).output();
        assert!(store(&tar.unwrap().stdout).unwrap_err().to_string().contains("--format=gnu"));
    }
}
