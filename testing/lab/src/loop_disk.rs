use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::require;

/// A file system of 1 GiB on a loop device. It stays mounted until this value is dropped.
#[derive(Debug)]
pub struct LoopDisk(PathBuf);

impl LoopDisk {
    /// Mounts a new `file_system`, such as `btrfs`, on `directory`, which is created if necessary. Needs root.
    pub fn mount(directory: &Path, file_system: &str) -> Self {
        require::root();
        let run = |command: &mut Command| {
            let output = command.output().unwrap();
            assert!(output.status.success(), "{command:?}: {output:?}");
        };
        fs::create_dir_all(directory).unwrap();
        let image = directory.with_extension("img");
        File::create(&image).unwrap().set_len(1 << 30).unwrap();
        run(Command::new(require::program(&format!("mkfs.{file_system}"))).arg(&image));
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(directory));
        fs::remove_file(image).unwrap();
        Self(directory.to_owned())
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
