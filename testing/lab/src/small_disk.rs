use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::require;

/// A tmpfs that a test can fill. It stays mounted until this value is dropped.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs of `size`, such as `128m`, on `directory`, which is created if necessary. Needs root.
    pub fn mount(directory: &Path, size: &str) -> Self {
        require::root();
        fs::create_dir_all(directory).unwrap();
        let options = format!("size={size},mode=0711");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(directory).output().unwrap();
        assert!(mounted.status.success(), "cannot mount a tmpfs: {mounted:?}");
        Self(directory.to_owned())
    }

    /// Fills the disk to the last byte.
    pub fn fill(&self) {
        let mut file = File::create(self.ballast()).unwrap();
        for size in [64 << 10, 512, 1] {
            let block = vec![1; size];
            let error = loop {
                if let Err(error) = file.write_all(&block) {
                    break error;
                }
            };
            assert_eq!(error.kind(), ErrorKind::StorageFull);
        }
    }

    /// Occupies `bytes` of the disk.
    pub fn occupy(&self, bytes: usize) {
        fs::write(self.ballast(), vec![1; bytes]).unwrap();
    }

    /// Frees the space that [`Self::fill`] or [`Self::occupy`] took.
    pub fn empty(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
