//! The package of a run. It carries this program, so nodes need no add-on.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield::{CommandError, packages};
use icefield_process::{Run, SHORT};
use icefield_spec::Package;

use crate::Task;

/// The file name of this program in the package.
pub(super) const PROGRAM: &str = "icefield-quantum";

/// Returns a path of the running binary that stays valid if its file is replaced, and that child processes can use.
pub(super) fn own_binary() -> PathBuf {
    format!("/proc/{}/exe", std::process::id()).into()
}

/// Packs this program, and `task` as [`Task::FILE`] if there is one.
pub(super) fn pack(task: Option<&[u8]>) -> Result<Package, CommandError> {
    let directory = tempfile::tempdir()?;
    copy_program(&directory.path().join(PROGRAM))?;
    if let Some(task) = task {
        fs::write(directory.path().join(Task::FILE), task)?;
    }
    packages::pack_directory(directory.path())
}

fn copy_program(target: &Path) -> Result<(), CommandError> {
    // Most of a debug build is symbols. The toolchain that made it usually has `strip`; without it, the package is only larger.
    if cfg!(debug_assertions) {
        let stripped = Run::new(Command::new("strip").arg("-o").arg(target).arg(own_binary()), SHORT).output();
        if stripped.is_ok_and(|output| output.status.success()) {
            return Ok(());
        }
    }
    fs::copy(own_binary(), target)
        .map_err(|error| CommandError::caused_by(format!("cannot copy {PROGRAM} to {}", target.display()), &error))?;
    Ok(())
}
