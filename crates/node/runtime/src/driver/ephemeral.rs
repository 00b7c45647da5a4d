//! The disk space that replicas take outside their volumes.

use std::cell::OnceCell;
use std::collections::BTreeSet;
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
    /// The processes outside the agent's PID namespace, each with its own.
    namespaces: OnceCell<Vec<(u32, PathBuf)>>,
}

impl<'a> EphemeralStorage<'a> {
    /// Lists what exists now.
    pub fn list(dirs: &'a DataDir) -> Self {
        let mut of_runs = Podman::find(dirs).map(|podman| podman.writable_layers()).unwrap_or_default();
        // The directory exists only once a replica has needed it.
        let scratch = fs::read_dir(dirs.scratch()).into_iter().flatten().flatten();
        of_runs.extend(scratch.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())));
        Self { dirs, of_runs, processes: OnceCell::new(), namespaces: OnceCell::new() }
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
        let all = self.processes.get_or_init(table::all);
        let below = |ancestor| descendants(ancestor, all.clone()).into_iter().map(|process| process.pid);
        let mut own: BTreeSet<u32> = below(shim).collect();
        // A command of `icefield exec` has another shim, but the PID namespace of its container.
        let namespaces = self.namespaces.get_or_init(|| pid_namespaces(all));
        let of_replica: BTreeSet<_> =
            namespaces.iter().filter(|(pid, _)| own.contains(pid)).map(|(_, of)| of).collect();
        for (pid, _) in namespaces.iter().filter(|(_, namespace)| of_replica.contains(namespace)) {
            if own.insert(*pid) {
                own.extend(below(*pid));
            }
        }
        deleted_bytes(own.iter().map(|pid| format!("/proc/{pid}").into()))
    }
}

fn pid_namespaces(processes: &[Entry]) -> Vec<(u32, PathBuf)> {
    let of = |pid: u32| Some((pid, fs::read_link(format!("/proc/{pid}/ns/pid")).ok()?));
    let own = of(std::process::id()).map(|(_, namespace)| namespace);
    processes.iter().filter_map(|process| of(process.pid)).filter(|(_, other)| Some(other) != own.as_ref()).collect()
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
