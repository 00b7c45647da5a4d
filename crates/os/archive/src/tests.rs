use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

use tar::{Builder, Header};

use super::*;
use crate::pack;

fn packed(path: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    pack(path, &mut archive, |path, error| panic!("{}: {error}", path.display())).unwrap();
    archive
}

fn unpacked(archive: &[u8], destination: &Path) -> Result<(Unpacked, Vec<String>), UnpackError> {
    let mut skipped = Vec::new();
    unpack(archive, destination, |path| skipped.push(path.to_owned())).map(|done| (done, skipped))
}

/// Returns an archive with malicious entries.
fn hostile(entries: &[(&[u8], EntryType, &str)]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (path, kind, content) in entries {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path);
        header.set_entry_type(*kind);
        header.set_mode(0o4777);
        let is_link = *kind == EntryType::Symlink;
        if is_link {
            header.set_link_name_literal(content).unwrap();
        }
        header.set_size(if is_link { 0 } else { content.len() as u64 });
        header.set_cksum();
        archive.append(&header, if is_link { &b""[..] } else { content.as_bytes() }).unwrap();
    }
    archive.into_inner().unwrap()
}

#[test]
fn a_directory_is_the_same_after_the_copy() {
    let directory = tempfile::tempdir().unwrap();
    let from = directory.path().join("from");
    let to = directory.path().join("to");
    let long = "n".repeat(200);
    fs::create_dir_all(from.join(&long).join("empty")).unwrap();
    fs::write(from.join(&long).join(&long), vec![7; 100_000]).unwrap();
    fs::write(from.join("run"), "#!/bin/sh\n").unwrap();
    fs::set_permissions(from.join("run"), fs::Permissions::from_mode(0o750)).unwrap();
    symlink("run", from.join("link")).unwrap();
    symlink("/etc/passwd", from.join("passwd")).unwrap();
    let old = std::time::SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000);
    for path in [from.join("run"), from.join(&long)] {
        fs::File::open(path).unwrap().set_modified(old).unwrap();
    }
    fs::set_permissions(from.join(&long), fs::Permissions::from_mode(0o555)).unwrap();

    let (done, skipped) = unpacked(&packed(&from), &to).unwrap();
    assert_eq!((done, skipped), (Unpacked { files: 3, bytes: 100_010 }, vec!["from/passwd".to_owned()]));
    let data = fs::metadata(to.join("run")).unwrap();
    assert_eq!((data.mode() & 0o7777, data.mtime()), (0o750, 1_000_000));
    let data = fs::metadata(to.join(&long)).unwrap();
    assert_eq!((data.mode() & 0o7777, data.mtime()), (0o555, 1_000_000), "set after its files were written");
    assert_eq!(fs::read(to.join(&long).join(&long)).unwrap(), vec![7; 100_000]);
    assert_eq!(fs::read_link(to.join("link")).unwrap(), Path::new("run"));
    assert!(to.join(&long).join("empty").is_dir());

    // The second copy goes into the directory, because that exists now.
    unpacked(&packed(&from.join("run")), &to.join("link")).unwrap();
    assert!(to.join("link").symlink_metadata().unwrap().is_file(), "a link is replaced and not followed");
    unpacked(&packed(&from), &to).unwrap();
    assert!(to.join("from/run").is_file());
    for path in [from.join(&long), to.join(&long), to.join("from").join(&long)] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
}

#[test]
fn a_sender_cannot_choose_the_name_of_its_copy() {
    let home = tempfile::tempdir().unwrap();
    let archive = hostile(&[(b".bashrc", EntryType::Regular, "bad")]);
    crate::unpack_as(&archive[..], home.path(), "app.log".as_ref(), |_| {}).unwrap();
    let names: Vec<_> = fs::read_dir(home.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["app.log"]);
}

#[test]
fn nothing_is_written_outside_of_the_destination() {
    let directory = tempfile::tempdir().unwrap();
    let to = directory.path().join("to");
    let other = directory.path().join("other");
    fs::create_dir_all(to.join("x")).unwrap();
    fs::create_dir(&other).unwrap();
    let file = EntryType::Regular;
    for path in [&b"../other/a"[..], b"x/../../other/a", b"/tmp/a", b"..", b"", b"x/.."] {
        let result = unpacked(&hostile(&[(path, file, "bad")]), &to);
        assert!(matches!(result, Err(UnpackError::Outside(_))), "{result:?}");
    }
    // A link to another directory, from the archive or from before, is not followed.
    for target in [other.to_str().unwrap(), "../../other", "../y", "..", "y/../../../other"] {
        let (_, skipped) = unpacked(&hostile(&[(b"x/l", EntryType::Symlink, target)]), &to).unwrap();
        assert_eq!(skipped, ["x/l"], "{target}");
    }
    symlink(&other, to.join("x/l")).unwrap();
    assert!(matches!(unpacked(&hostile(&[(b"x/l/a", file, "bad")]), &to), Err(UnpackError::Write { .. })));
    for kind in [EntryType::Link, EntryType::Fifo, EntryType::Char, EntryType::Block] {
        assert_eq!(unpacked(&hostile(&[(b"x/odd", kind, "")]), &to).unwrap().1, ["x/odd"]);
    }
    assert_eq!(fs::read_dir(&other).unwrap().count(), 0);
    unpacked(&hostile(&[(b"x/setuid", file, "")]), &to).unwrap();
    assert_eq!(fs::metadata(to.join("x/setuid")).unwrap().mode() & 0o7777, 0o777);
}

#[test]
fn a_copy_that_breaks_off_leaves_no_half_files() {
    let directory = tempfile::tempdir().unwrap();
    let from = directory.path().join("from");
    let to = directory.path().join("to");
    fs::write(&from, vec![1; 10_000]).unwrap();
    fs::create_dir(&to).unwrap();
    fs::write(to.join("from"), "before").unwrap();
    let archive = packed(&from);
    assert!(matches!(unpacked(&archive[..5_000], &to), Err(UnpackError::Read(_))));
    assert_eq!(fs::read_to_string(to.join("from")).unwrap(), "before");
    assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
    let endless = hostile(&[(b"long", EntryType::GNULongName, &"x".repeat(100_000))]);
    assert!(matches!(unpacked(&endless, &to), Err(UnpackError::Read(_))), "a path is not read without end");
}
