//! Unpacking a file copy or a volume creates nothing beside the destination.

#![cfg_attr(fuzzing, no_main)]

use std::fs;
use std::path::Path;

fn assert_confined(unpack: impl FnOnce(&Path)) {
    let parent = tempfile::tempdir().unwrap();
    let destination = parent.path().join("destination");
    fs::create_dir(&destination).unwrap();
    unpack(&destination);
    assert_eq!(fs::read_dir(&parent).unwrap().count(), 1);
    // The archive may have taken away the permissions that `TempDir` needs to clean up.
    icefield_gitops::remove_tree(&destination);
}

fn check(data: &[u8]) {
    let data = icefield_fuzz::fix_tar_checksums(data);
    assert_confined(|to| drop(icefield_archive::unpack(data.as_slice(), to, |_| {})));
    assert_confined(|to| drop(icefield_archive::unpack_exactly(data.as_slice(), to, None)));
}

icefield_fuzz::target!(check);
