use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use icefield_fs::untrusted::remove_tree;
use icefield_plan::VolumeId;
use icefield_runtime::data::{DataDir, VolumeDir};

use super::gate::GatePermit;
use crate::volumes::btrfs;

/// The private directories that hold the captures of some volumes. They are deleted when this is dropped, or by the next agent.
#[derive(Debug)]
pub(super) struct CaptureDirectories {
    pub(super) dirs: DataDir,
    pub(super) volumes: Vec<VolumeId>,
    /// Keeps the next capture out until they are deleted.
    permit: Option<GatePermit>,
}

impl CaptureDirectories {
    pub(super) fn new(dirs: DataDir, volumes: Vec<VolumeId>, permit: GatePermit) -> Self {
        Self { dirs, volumes, permit: Some(permit) }
    }

    /// Returns the directory of a volume's capture. Restic finds the previous snapshot by this path, so it never changes.
    pub(super) fn of(&self, id: VolumeId) -> VolumeDir {
        VolumeDir::new(self.dirs.incomplete_volumes().join(format!("capture-{id}")))
    }

    /// Returns the directory of each volume, and that of its capture.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (VolumeDir, VolumeDir)> {
        self.volumes.iter().map(|id| (self.dirs.volume(*id), self.of(*id)))
    }

    /// Creates the directories, or empties them.
    pub(super) fn reset(&self) -> io::Result<()> {
        self.pairs().try_for_each(|(_, capture)| {
            delete(capture.root())?;
            DirBuilder::new().recursive(true).mode(0o700).create(capture.root())
        })
    }
}

impl Drop for CaptureDirectories {
    fn drop(&mut self) {
        let captures: Vec<PathBuf> = self.pairs().map(|(_, capture)| capture.root().to_owned()).collect();
        let permit = self.permit.take();
        let delete_all = move || {
            for capture in captures {
                if let Err(error) = delete(&capture) {
                    tracing::warn!(%error, "cannot delete {}", capture.display());
                }
            }
            drop(permit);
        };
        // Not on the runtime's threads, which would keep the agent from exiting.
        if let Err(error) = std::thread::Builder::new().name("removal".into()).spawn(delete_all) {
            tracing::warn!(%error, "cannot delete the copy of a volume until its next backup");
        }
    }
}

fn delete(capture: &Path) -> io::Result<()> {
    btrfs::delete_tree(&VolumeDir::new(capture).data())?;
    remove_tree(capture)
}
