use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Failure;

/// The size of the disk, in MiB.
const SIZE: u64 = 256;

/// A small tmpfs mounted over a folder. It is unmounted when this value is dropped.
#[derive(Debug)]
pub(super) struct Disk(PathBuf);

impl Disk {
    /// Mounts an empty disk.
    pub(super) fn mount(folder: &Path) -> Result<Self, Failure> {
        let options = format!("size={SIZE}m,mode=755");
        let output = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(folder).output()?;
        if output.status.success() {
            return Ok(Self(folder.to_owned()));
        }
        Err(format!("no disk can be mounted: {}", String::from_utf8_lossy(&output.stderr).trim()).into())
    }

    /// Fills it until nothing more fits.
    pub(super) fn fill(&self) -> Result<(), Failure> {
        let mut file = File::create(self.ballast())?;
        let block = vec![0; 1 << 20];
        while file.write_all(&block).is_ok() {}
        Ok(())
    }

    /// Removes the file that filled it.
    pub(super) fn clear(&self) -> Result<(), Failure> {
        Ok(fs::remove_file(self.ballast())?)
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Errors are ignored, because a destructor cannot report them.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}
