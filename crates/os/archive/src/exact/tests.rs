use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};
use rustix::process::geteuid;
use tar::{Builder, EntryType, Header};

use super::*;

const NAMES: [&str; 1] = ["data"];

fn packed(root: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    pack_exactly(&[("data", &root.join("data"))], &mut archive).unwrap();
    archive
}

fn unpacked(archive: &[u8], to: &Path) -> Result<UnpackedExactly, ExactUnpackError> {
    fs::create_dir_all(to).unwrap();
    unpack_exactly(archive, to, Some(&NAMES.map(str::to_owned)))
}

/// Fills a directory with everything that a copy must keep.
pub(crate) fn fill(data: &Path) {
    let long = "n".repeat(200);
    fs::create_dir_all(data.join(&long).join("empty")).unwrap();
    fs::write(data.join(&long).join(&long), vec![7; 100_000]).unwrap();
    fs::write(data.join("secret"), "x").unwrap();
    fs::set_permissions(data.join("secret"), Permissions::from_mode(0o400)).unwrap();
    symlink("/etc/passwd", data.join("outside")).unwrap();
    fs::hard_link(data.join("secret"), data.join("same")).unwrap();
    let mut sparse = File::create(data.join("sparse")).unwrap();
    sparse.write_all(b"begin").unwrap();
    sparse.set_len(64 << 20).unwrap();
    let _ = lsetxattr(data.join("sparse"), "user.note", b"a\nb=\0c", XattrFlags::empty());
    if geteuid().is_root() {
        chown(data, Some(70_001), Some(70_002)).unwrap();
        chown(data.join("secret"), Some(4_000_000_000), Some(7)).unwrap();
    }
    fs::set_permissions(data.join(&long), Permissions::from_mode(0o2550)).unwrap();
}

/// Checks that two directories have equal files, by what the kernel says about them.
pub(crate) fn assert_equal(one: &Path, other: &Path) {
    let a = one.symlink_metadata().unwrap();
    let b = other.symlink_metadata().unwrap();
    let facts = |data: &fs::Metadata| {
        let size = if data.is_dir() { 0 } else { data.len() };
        let links = if data.is_dir() { 0 } else { data.nlink() };
        (data.mode(), data.uid(), data.gid(), data.mtime(), data.mtime_nsec(), size, links)
    };
    assert_eq!(facts(&a), facts(&b), "{}", one.display());
    if a.is_symlink() {
        assert_eq!(fs::read_link(one).unwrap(), fs::read_link(other).unwrap());
    } else if a.is_file() {
        assert!(fs::read(one).unwrap() == fs::read(other).unwrap(), "{}", one.display());
    } else {
        let mut names: Vec<_> = fs::read_dir(one).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(fs::read_dir(other).unwrap().count(), names.len());
        names.iter().for_each(|name| assert_equal(&one.join(name), &other.join(name)));
    }
}

#[test]
fn a_copy_equals_the_original_in_everything() {
    let directory = tempfile::tempdir().unwrap();
    let from = directory.path().join("from");
    let to = directory.path().join("to");
    fill(&from.join("data"));
    let archive = packed(&from);
    assert!(archive.len() < 1 << 20, "holes take no space: {}", archive.len());
    let done = unpacked(&archive, &to).unwrap();
    assert!(done.has_checksum);
    assert_equal(&from.join("data"), &to.join("data"));
    let sparse = fs::metadata(to.join("data/sparse")).unwrap();
    assert!(sparse.blocks() * 512 < 1 << 20, "{} blocks", sparse.blocks());
    let mut before = [0; 16];
    let mut after = [0; 16];
    let value = lgetxattr(from.join("data/sparse"), "user.note", &mut before[..]).ok();
    assert_eq!(lgetxattr(to.join("data/sparse"), "user.note", &mut after[..]).ok(), value);
    assert_eq!(before, after);
    assert!(icefield_fs::untrusted::disk_usage(&from.join("data"), Duration::MAX).unwrap() < 1 << 20);
}

#[test]
fn other_programs_read_the_archive_and_theirs_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let from = directory.path().join("from");
    let to = directory.path().join("to");
    fill(&from.join("data"));
    fs::write(directory.path().join("data.tar"), packed(&from)).unwrap();
    fs::create_dir(&to).unwrap();
    let tar = |arguments: &[&str]| {
        let ended = Command::new("tar").args(arguments).current_dir(directory.path()).output().unwrap();
        assert!(ended.status.success() && ended.stderr.is_empty(), "{}", String::from_utf8_lossy(&ended.stderr));
    };
    tar(&["-xpf", "data.tar", "-C", "to"]);
    assert_equal(&from.join("data"), &to.join("data"));

    tar(&["-cSf", "theirs.tar", "-C", "from", "./data"]);
    let done =
        unpacked(&fs::read(directory.path().join("theirs.tar")).unwrap(), &directory.path().join("back")).unwrap();
    assert!(!done.has_checksum);
    assert_eq!(fs::read(directory.path().join("back/data/secret")).unwrap(), b"x");
}

#[test]
fn a_damaged_copy_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let from = directory.path().join("from");
    fs::create_dir_all(from.join("data")).unwrap();
    fs::write(from.join("data/file"), vec![1; 10_000]).unwrap();
    let archive = packed(&from);
    let mut changed = archive.clone();
    let at = changed.windows(8).position(|bytes| bytes == [1; 8]).unwrap();
    changed[at + 5_000] = 2;
    let result = unpacked(&changed, &directory.path().join("changed"));
    assert!(matches!(result, Err(ExactUnpackError::Checksum)), "{result:?}");
    for length in [0, 512, 700, 1_024, 6_000, archive.len() - 2_048] {
        let result = unpacked(&archive[..length], &directory.path().join(length.to_string()));
        assert!(result.is_err(), "cut off at {length}");
    }
}

#[test]
fn a_hostile_archive_reaches_nothing_else() {
    let directory = tempfile::tempdir().unwrap();
    let other = directory.path().join("other");
    fs::create_dir(&other).unwrap();
    fs::write(directory.path().join("canary"), "").unwrap();
    let hostile = |entries: &[(&str, EntryType, &str)]| {
        let mut archive = Builder::new(Vec::new());
        for (path, kind, content) in entries {
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(0o4777);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(1);
            let is_link = matches!(kind, EntryType::Symlink | EntryType::Link);
            if is_link {
                header.set_link_name_literal(content).unwrap();
            }
            header.set_size(if is_link { 0 } else { content.len() as u64 });
            header.set_cksum();
            archive.append(&header, if is_link { &b""[..] } else { content.as_bytes() }).unwrap();
        }
        archive.into_inner().unwrap()
    };
    let file = EntryType::Regular;
    let link = EntryType::Symlink;
    let target = other.to_str().unwrap();
    let attempts: [&[(&str, EntryType, &str)]; 10] = [
        &[("data", link, target)],
        &[("data", file, "x")],
        &[("../other/a", file, "x")],
        &[("/tmp/a", file, "x")],
        &[("data/../../other/a", file, "x")],
        &[("data/l", link, target), ("data/l/a", file, "x")],
        &[("data/l", link, target), ("data/l/a", EntryType::Directory, "")],
        &[("data/l", EntryType::Link, "../../other"), ("data/l/a", file, "x")],
        &[("data/l", link, "../.."), ("data/a", EntryType::Link, "data/l/canary")],
        &[("elsewhere/a", file, "x")],
    ];
    for (number, entries) in attempts.iter().enumerate() {
        let result = unpacked(&hostile(entries), &directory.path().join(format!("to{number}")));
        assert!(result.is_err(), "{number}: {result:?}");
    }
    assert_eq!(fs::read_dir(&other).unwrap().count(), 0);
    unpacked(&hostile(&[("data/run", file, "x")]), &directory.path().join("to")).unwrap();
    assert_eq!(fs::metadata(directory.path().join("to/data/run")).unwrap().mode() & 0o7777, 0o777, "no setuid");
    let endless = hostile(&[("data/x", EntryType::GNULongName, &"x".repeat(8 << 20))]);
    assert!(matches!(unpacked(&endless, &directory.path().join("endless")), Err(ExactUnpackError::Read(_))));
}

#[test]
fn symlink_targets_and_attribute_names_are_copied_literally() {
    let directory = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| directory.path().join(name));
    fs::create_dir_all(from.join("data")).unwrap();
    symlink("a//b/./", from.join("data/link")).unwrap();
    let is_supported = lsetxattr(from.join("data"), "user.k=%3D", b"v", XattrFlags::empty()).is_ok();
    unpacked(&packed(&from), &to).unwrap();
    assert_eq!(fs::read_link(to.join("data/link")).unwrap().as_os_str(), "a//b/./");
    assert_eq!(lgetxattr(to.join("data"), "user.k=%3D", &mut [0_u8; 1][..]).is_ok(), is_supported);
}
