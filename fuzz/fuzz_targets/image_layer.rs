//! A cleaned image layer has no device, no named pipe and no path with `..`.

#![cfg_attr(fuzzing, no_main)]

use tar::EntryType::{Directory, Link, Regular, Symlink};

fn check(data: &[u8]) {
    let data = icefield_fuzz::fix_tar_checksums(data);
    let mut cleaned = Vec::new();
    if icefield_archive::clean_layer(data.as_slice(), &mut cleaned, 1 << 20).is_err() {
        return;
    }
    for entry in tar::Archive::new(cleaned.as_slice()).entries().unwrap() {
        let entry = entry.unwrap();
        assert!(matches!(entry.header().entry_type(), Directory | Link | Regular | Symlink));
        assert!(entry.path_bytes().split(|byte| *byte == b'/').all(|segment| segment != b".."));
    }
}

icefield_fuzz::target!(check);
