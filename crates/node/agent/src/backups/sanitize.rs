//! Makes restored files safe to hand to a replica. Whoever has a repository's password can put anything into a snapshot.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use icefield_fs::untrusted::Handle;
use icefield_runtime::data::VolumeDir;
use rustix::fs::{FallocateFlags, fallocate, getxattr_query, removexattr};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

use super::labels::FileTotals;

const SETUID_AND_SETGID: u32 = 0o6000;
const FILE_CAPABILITIES: &str = "security.capability";
/// The size and alignment of the holes that are made, in bytes.
const HOLE_SIZE: usize = 1 << 20;

/// The one entry at the root of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SnapshotContent {
    /// The volume's data directory.
    Files,
    /// The output of a dump command.
    Dump,
}

/// Removes devices, setuid and setgid bits and file capabilities from a restored snapshot, which nobody else can reach. With
/// `make_holes`, long runs of zeros become holes. Owners stay: they are mapped to the replica's users when it starts.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] if it is not the snapshot of a volume.
pub(super) fn sanitize(directory: &Path, make_holes: bool) -> io::Result<(SnapshotContent, FileTotals)> {
    let root = Handle::open(directory)?;
    let entries = fs::read_dir(directory)?.take(2).collect::<io::Result<Vec<_>>>()?;
    let content = match &entries[..] {
        [only] if only.file_name() == VolumeDir::DATA_DIR_NAME && only.file_type()?.is_dir() => SnapshotContent::Files,
        [only] if only.file_name() == VolumeDir::DUMP_FILE_NAME && only.file_type()?.is_file() => SnapshotContent::Dump,
        _ => {
            let message = "the snapshot must contain only a directory `data` or a file `dump`";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
    };
    let mut totals = FileTotals::default();
    for entry in root.walk()? {
        let (path, file) = entry?;
        let kind = file.metadata().file_type();
        totals.add(file.metadata());
        if kind.is_block_device() || kind.is_char_device() {
            // The walk has followed no symlink, and nothing changes the tree.
            fs::remove_file(directory.join(path))?;
        } else if content == SnapshotContent::Dump {
            file.set_owner(geteuid().as_raw(), getegid().as_raw())?;
        } else if kind.is_file() {
            remove_privileges(&file)?;
            if make_holes {
                punch_holes(&file)?;
            }
        }
    }
    Ok((content, totals))
}

fn remove_privileges(file: &Handle) -> io::Result<()> {
    let mode = file.metadata().mode();
    if mode & SETUID_AND_SETGID != 0 {
        fs::set_permissions(file.proc_path(), Permissions::from_mode(mode & !SETUID_AND_SETGID))?;
    }
    match getxattr_query(file.proc_path(), FILE_CAPABILITIES) {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
        _ => Ok(removexattr(file.proc_path(), FILE_CAPABILITIES)?),
    }
}

/// Deallocates the blocks of zeros in a file, such as the unused part of a VM's disk. Of other blocks, only the start is read.
fn punch_holes(handle: &Handle) -> io::Result<()> {
    const SAMPLE_SIZE: usize = 512;
    let blocks = handle.metadata().len() / HOLE_SIZE as u64;
    if blocks == 0 {
        return Ok(());
    }
    let file = match File::options().read(true).write(true).open(handle.proc_path()) {
        // Without root, a read-only file stays as it is.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
        file => file?,
    };
    let zeros = vec![0; HOLE_SIZE];
    let mut buffer = vec![0; HOLE_SIZE];
    for offset in (0..blocks).map(|block| block * HOLE_SIZE as u64) {
        let mut is_zero =
            |size: usize| file.read_exact_at(&mut buffer[..size], offset).map(|()| buffer[..size] == zeros[..size]);
        if is_zero(SAMPLE_SIZE)? && is_zero(HOLE_SIZE)? {
            match fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, HOLE_SIZE as u64) {
                Err(Errno::NOTSUP) => break,
                punched => punched?,
            }
        }
    }
    file.set_modified(handle.metadata().modified()?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_snapshot_can_neither_redirect_a_volume_nor_bring_its_metadata() {
        for name in ["data", "dump", "volume.json"] {
            let restored = tempfile::tempdir().unwrap();
            symlink("/etc", restored.path().join(name)).unwrap();
            if name == "volume.json" {
                fs::create_dir(restored.path().join("data")).unwrap();
            }
            assert_eq!(sanitize(restored.path(), false).unwrap_err().kind(), io::ErrorKind::InvalidData, "{name}");
        }
    }

    #[test]
    fn holes_change_neither_the_content_nor_the_mtime() {
        let restored = tempfile::tempdir().unwrap();
        let disk = restored.path().join("data/disk");
        let mut content = vec![0; 8 * HOLE_SIZE + 1];
        content[3 * HOLE_SIZE - 1] = 1;
        fs::create_dir(restored.path().join("data")).unwrap();
        fs::write(&disk, &content).unwrap();
        File::open(&disk).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        let (_, totals) = sanitize(restored.path(), true).unwrap();
        assert_eq!(totals, FileTotals { files: 1, bytes: content.len() as u64 });
        assert!(fs::read(&disk).unwrap() == content);
        let metadata = fs::metadata(&disk).unwrap();
        assert_eq!(metadata.mtime(), 0);
        assert!(metadata.blocks() * 512 < 2 * HOLE_SIZE as u64, "{metadata:?}");
    }

    mod system {
        use rustix::fs::{XattrFlags, setxattr};

        use super::*;

        #[test]
        fn file_capabilities_are_removed() {
            icefield_lab::require::root();
            let restored = tempfile::tempdir().unwrap();
            let program = restored.path().join("data/program");
            fs::create_dir(restored.path().join("data")).unwrap();
            fs::write(&program, "x").unwrap();
            // Revision 2, with CAP_SETUID permitted and effective.
            let value = [0x0200_0001, 1 << 7, 0, 0, 0].map(u32::to_le_bytes).concat();
            setxattr(&program, FILE_CAPABILITIES, &value, XattrFlags::empty()).unwrap();
            sanitize(restored.path(), false).unwrap();
            assert_eq!(getxattr_query(&program, FILE_CAPABILITIES), Err(Errno::NODATA));
        }
    }
}
