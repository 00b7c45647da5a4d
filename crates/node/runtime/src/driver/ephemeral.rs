//! The disk space that replicas take outside their volumes.

use std::cell::OnceCell;
use std::fs;
use std::path::PathBuf;

use icefield_fs::untrusted::deleted_bytes;
use icefield_plan::ReplicaId;

use super::sandbox::Podman;
use crate::data::DataDir;
use crate::process::table::{self, Entry};
use crate::process::{descendants, lock_holder};

/// A list of the places outside their volumes that a node's replicas write to.
#[derive(Debug)]
pub struct EphemeralStorage<'a> {
    dirs: &'a DataDir,
    /// The writable layers and the scratch directories, each with a name that begins with that of its run, such as `shop.web-3-7`.
    of_runs: Vec<(String, PathBuf)>,
    processes: OnceCell<Vec<Entry>>,
}

impl<'a> EphemeralStorage<'a> {
    /// Lists what exists now.
    pub fn list(dirs: &'a DataDir) -> Self {
        let mut of_runs = Podman::find(dirs).map(|podman| podman.writable_layers()).unwrap_or_default();
        // The directory exists only once a replica has needed it.
        let scratch = fs::read_dir(dirs.scratch()).into_iter().flatten().flatten();
        of_runs.extend(scratch.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())));
        Self { dirs, of_runs, processes: OnceCell::new() }
    }

    /// Returns the directories with a replica's logs, scratch space and container layers.
    pub fn directories(&self, id: &ReplicaId) -> Vec<PathBuf> {
        let replica = id.file_name();
        let own = self.of_runs.iter().filter(|(name, _)| is_run_of(name, &replica)).map(|(_, path)| path.clone());
        own.chain([self.dirs.replica(id).root().to_owned()]).collect()
    }

    /// Returns the size in bytes of the deleted files that a replica keeps open. QEMU has what a guest writes to its root in one.
    pub fn deleted_bytes(&self, id: &ReplicaId) -> u64 {
        let Ok(Some(shim)) = lock_holder(&self.dirs.replica(id).lock()) else { return 0 };
        let processes = descendants(shim, self.processes.get_or_init(table::all).clone());
        deleted_bytes(processes.iter().map(|process| format!("/proc/{}", process.pid).into()))
    }
}

/// True for `REPLICA-RUN`, also with the suffix of a task, a pause container or a one-off container.
fn is_run_of(name: &str, replica: &str) -> bool {
    let run = name.strip_prefix(replica).and_then(|rest| rest.strip_prefix('-')?.split(['.', '_']).next());
    run.is_some_and(|run| run.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_with_a_longer_name_is_another_one() {
        for own in ["shop.web-3-7", "shop.web-3-7.log-1", "shop.web-3-7_run"] {
            assert!(is_run_of(own, "shop.web-3"), "{own}");
        }
        for other in ["shop.web-30-7", "shop.web-3-7-1", "shop.web-3-api-0-1"] {
            assert!(!is_run_of(other, "shop.web-3"), "{other}");
        }
    }
}
