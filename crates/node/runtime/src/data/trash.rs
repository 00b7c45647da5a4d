//! Deletes directories of replicas in the background. They may hold millions of files, which would stall the agent's loop.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{fs, io, thread};

use icefield_fs::untrusted::remove_tree;
use icefield_plan::ReplicaId;

use super::DataDir;

/// Discards the directories that a replica's program could write to.
pub fn discard_writable(dirs: &DataDir, id: &ReplicaId) {
    let replica = dirs.replica(id);
    for directory in [replica.work(), replica.tmp()] {
        if let Err(error) = discard(dirs, &directory) {
            tracing::warn!(replica = %id, %error, "cannot delete {}", directory.display());
        }
    }
}

/// Moves a directory to the trash. A missing directory is not an error.
fn discard(dirs: &DataDir, directory: &Path) -> io::Result<()> {
    match fs::remove_dir(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {}
        _ => return Ok(()),
    }
    let target = dirs.trash().join(UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos().to_string());
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dirs.trash());
    if created.and_then(|()| fs::rename(directory, &target)).is_err() {
        // The disk may be full.
        return remove_tree(directory);
    }
    delete_in_background(vec![target]);
    Ok(())
}

/// Deletes what a previous agent has discarded.
pub fn empty(dirs: &DataDir) {
    delete_in_background(
        fs::read_dir(dirs.trash()).into_iter().flatten().flatten().map(|entry| entry.path()).collect(),
    );
}

/// Deletes directories on a thread that does not keep the agent from exiting.
pub fn delete_in_background(directories: Vec<PathBuf>) {
    if directories.is_empty() {
        return;
    }
    let delete = move || {
        for directory in directories {
            if let Err(error) = remove_tree(&directory) {
                tracing::warn!(directory = %directory.display(), %error, "cannot delete a directory");
            }
        }
    };
    if let Err(error) = thread::Builder::new().name("removal".into()).spawn(delete) {
        tracing::warn!(%error, "cannot delete directories until the agent restarts");
    }
}

/// Deletes a file or a small directory at once, if it exists. A failure is only logged.
pub fn delete_or_warn(path: &Path) {
    if let Err(error) = remove_tree(path) {
        tracing::warn!(throttled = true, %error, "cannot delete {}", path.display());
    }
}
