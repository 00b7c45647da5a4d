use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::launch::Outcome;

/// The files in which a monitor records readiness and the exit status. They are opened in advance, because the monitor may drop privileges.
pub struct RunProgress {
    ready: File,
    outcome: File,
}

impl RunProgress {
    pub(super) fn open(dirs: &ReplicaDir) -> io::Result<Self> {
        let open = |path: PathBuf| File::options().create(true).truncate(true).write(true).mode(0o600).open(path);
        Ok(Self { ready: open(dirs.ready())?, outcome: open(dirs.outcome())? })
    }

    /// Records that the program runs, or that the guest has booted.
    pub(super) fn set_ready(&mut self) -> io::Result<()> {
        self.ready.write_all(b"ready\n").context("record that the sandbox is ready")
    }

    pub(super) fn set_outcome(&mut self, outcome: &Outcome) -> io::Result<()> {
        self.outcome.write_all(&serde_json::to_vec(outcome)?)
    }

    /// True if the program of the current run has been ready.
    pub fn is_ready(dirs: &ReplicaDir) -> bool {
        fs::metadata(dirs.ready()).is_ok_and(|file| file.len() > 0)
    }

    /// Returns the outcome, if the monitor survived to record it.
    pub fn outcome(dirs: &ReplicaDir) -> Option<Outcome> {
        serde_json::from_slice(&fs::read(dirs.outcome()).ok()?).ok()
    }
}
