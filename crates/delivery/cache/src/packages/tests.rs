use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use super::*;
use crate::hash::Hash;

/// Creates a directory with a program, a file and a link.
fn sample(directory: &Path) {
    fs::create_dir_all(directory.join("bin")).unwrap();
    fs::write(directory.join("bin/tool"), "#!/bin/sh\n").unwrap();
    fs::set_permissions(directory.join("bin/tool"), Permissions::from_mode(0o755)).unwrap();
    fs::write(directory.join("data"), vec![7; 300_000]).unwrap();
    fs::write(directory.join("empty"), "").unwrap();
    symlink("/etc/passwd", directory.join("link")).unwrap();
}

fn all(_: &Path) -> bool {
    true
}

#[test]
fn equal_files_have_the_same_path_and_are_unpacked_as_they_were() {
    let temp_dir = tempfile::tempdir().unwrap();
    let packages = Packages::open(temp_dir.path().join("packed")).unwrap();
    let [one, two] = ["one", "two"].map(|name| temp_dir.path().join(name));
    sample(&one);
    sample(&two);
    fs::set_permissions(two.join("data"), Permissions::from_mode(0o600)).unwrap();
    fs::write(two.join("notes.txt"), "").unwrap();
    let path = packages.pack(&one, &mut all).unwrap();
    assert_eq!(packages.pack(&two, &mut |path| !path.ends_with("notes.txt")).unwrap(), path);
    assert_ne!(packages.pack(&two, &mut all).unwrap(), path);
    let text = packages.narinfo(path.hash()).unwrap().unwrap();
    assert!(text.starts_with(&format!("StorePath: /icefield/packages/{path}\n")), "{text}");

    let unpacked = UnpackedPackages::new(temp_dir.path().join("unpacked"));
    let (nar, _) = packages.open_nar(&path).unwrap().unwrap();
    unpacked.add(path.as_str(), nar).unwrap();
    let directory = unpacked.path(path.as_str());
    assert_eq!(fs::read(directory.join("data")).unwrap(), vec![7; 300_000]);
    assert_eq!(fs::read_link(directory.join("link")).unwrap(), Path::new("/etc/passwd"));
    let mode = |name: &str| fs::metadata(directory.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!([mode("bin/tool"), mode("data"), mode("bin"), mode("")], [0o555, 0o444, 0o555, 0o555]);
    assert_eq!(packages.pack(&directory, &mut all).unwrap(), path, "it can be passed on");
    assert_eq!(unpacked.names(), [path.as_str()]);
    unpacked.move_to_trash(path.as_str()).unwrap();
    assert!(unpacked.names().is_empty());
    unpacked.empty_trash().unwrap();
    assert_eq!(fs::read_dir(temp_dir.path().join("unpacked")).unwrap().count(), 0);
}

#[test]
fn duplicate_and_corrupt_chunks_are_harmless() {
    let temp_dir = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| Packages::open(temp_dir.path().join(name)).unwrap());
    sample(&temp_dir.path().join("files"));
    let path = from.pack(&temp_dir.path().join("files"), &mut all).unwrap();
    let nar =
        fs::read(temp_dir.path().join("from/nar").join(format!("{}.nar", path.as_str().replace('-', "")))).unwrap();
    let size = nar.len() as u64;
    assert_eq!(to.receive(&path, size, 0, &[]).unwrap(), 0);
    assert_eq!(to.receive(&path, size, 0, &nar[..1000]).unwrap(), 1000);
    assert_eq!(to.receive(&path, size, 0, &nar[..1000]).unwrap(), 1000, "it was here");
    assert_eq!(to.receive(&path, size, 5000, &nar[5000..]).unwrap(), 1000, "something is missing before it");
    assert!(matches!(to.receive(&path, size, 1000, &nar), Err(ReceiveError::TooLarge(_))));
    let mut corrupt = nar[1000..].to_vec();
    corrupt[5000] ^= 1;
    assert!(matches!(to.receive(&path, size, 1000, &corrupt), Err(ReceiveError::HashMismatch(_))));
    assert!(!to.has(path.hash()) && to.receive(&path, size, 0, &[]).unwrap() == 0, "it begins anew");
    assert!(matches!(to.receive(&path, MAX_PACKAGE_SIZE + 1, 0, &nar), Err(ReceiveError::TooLarge(_))));
    for at in (0..nar.len()).step_by(100_000) {
        let end = nar.len().min(at + 100_000);
        assert_eq!(to.receive(&path, size, at as u64, &nar[at..end]).unwrap(), end as u64);
    }
    assert!(to.has(path.hash()));
    assert_eq!(to.receive(&path, size, 0, &[]).unwrap(), size);
}

#[test]
fn gc_keeps_referenced_and_recent_packages() {
    let temp_dir = tempfile::tempdir().unwrap();
    let packages = Packages::open(temp_dir.path().join("packed")).unwrap();
    let add = |text: &str| {
        let directory = temp_dir.path().join("files");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("text"), text).unwrap();
        packages.pack(&directory, &mut all).unwrap()
    };
    let [one, two] = ["one", "two"].map(add);
    packages.remove_unreferenced([], Duration::from_secs(600)).unwrap();
    assert!(packages.has(one.hash()) && packages.has(two.hash()));
    std::thread::sleep(Duration::from_millis(20));
    assert_eq!(packages.remove_unreferenced([one.clone()], Duration::ZERO).unwrap(), 1);
    assert!(packages.has(one.hash()) && !packages.has(two.hash()));
    assert_eq!(fs::read_dir(temp_dir.path().join("packed/nar")).unwrap().count(), 1);
}

/// Returns the strings of a NAR in its format.
fn nar(texts: &[&[u8]]) -> Vec<u8> {
    let mut nar = Vec::new();
    for text in texts {
        nar.extend_from_slice(&(text.len() as u64).to_le_bytes());
        nar.extend_from_slice(text);
        nar.resize(nar.len().next_multiple_of(8), 0);
    }
    nar
}

#[test]
fn nothing_is_written_outside_of_a_package() {
    let temp_dir = tempfile::tempdir().unwrap();
    let unpacked = UnpackedPackages::new(temp_dir.path().join("unpacked"));
    let other = temp_dir.path().join("other");
    fs::create_dir(&other).unwrap();
    let target = other.to_str().unwrap().as_bytes();
    let head: [&[u8]; 4] = [b"nix-archive-1", b"(", b"type", b"directory"];
    let link: [&[u8]; 11] =
        [b"entry", b"(", b"name", b"a", b"node", b"(", b"type", b"symlink", b"target", target, b")"];
    let file = |name| -> [&[u8]; 11] {
        [b"entry", b"(", b"name", name, b"node", b"(", b"type", b"regular", b"contents", b"x", b")"]
    };
    let through_link: [&[u8]; 8] = [b"entry", b"(", b"name", b"a", b"node", b"(", b"type", b"directory"];
    let hostile: [Vec<&[u8]>; 4] = [
        [&head[..], &link, &[b")"], &through_link, &file(b"b"), &[b")", b")", b")", b")"]].concat(),
        [&head[..], &file(b"../other/b"), &[b")", b")"]].concat(),
        [&head[..], &file(b".."), &[b")", b")"]].concat(),
        vec![b"nix-archive-1", b"(", b"type", b"symlink", b"target", target, b")"],
    ];
    for texts in hostile {
        assert!(unpacked.add("p", nar(&texts).as_slice()).is_err());
    }
    assert!(unpacked.add("p", &nar(&head)[..]).is_err(), "it breaks off");
    for directory in [&other, &temp_dir.path().join("unpacked")] {
        assert_eq!(fs::read_dir(directory).unwrap().count(), 0);
    }
    let good = [&head[..], &file(b"b"), &[b")", b")"]].concat();
    unpacked.add("p", nar(&good).as_slice()).unwrap();
    assert!(unpacked.path("p").join("b").is_file());
    assert_ne!(Hash::of(&nar(&good)), Hash::of(&nar(&head)));
}
