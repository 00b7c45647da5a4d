//! Keeps the output of finished job attempts, so that it can still be read.

use icefield_fs::untrusted::remove_tree;
use icefield_plan::ReplicaId;
use icefield_runtime::data::{DataDir, trash};

/// The number of attempts that are kept of each job.
const MAX_ATTEMPTS: usize = 10;

/// Keeps the output of `id`, but not its working directory. Deletes the directories of the job's oldest attempts.
pub(super) fn retain_attempt_logs(dirs: &DataDir, id: &ReplicaId) {
    trash::discard_writable(dirs, id);
    // If they cannot be listed, the next attempt deletes them.
    let known = dirs.known_replicas().unwrap_or_default();
    let same: Vec<_> = known.into_iter().filter(|(other, _)| other.service == id.service).collect();
    let over = same.len().saturating_sub(MAX_ATTEMPTS);
    for (other, dirs) in same.into_iter().take(over) {
        delete(dirs.root(), &other);
    }
}

fn delete(directory: &std::path::Path, id: &ReplicaId) {
    if let Err(error) = remove_tree(directory) {
        tracing::warn!(replica = %id, %error, "cannot delete the replica directory {}", directory.display());
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_last_ten_are_kept_and_other_jobs_are_left_alone() {
        let root = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(root.path());
        let id = |text: &str| text.parse::<ReplicaId>().unwrap();
        for index in 0..15 {
            fs::create_dir_all(dirs.replica(&id(&format!("migrate/{index}"))).work()).unwrap();
        }
        fs::create_dir_all(dirs.replica(&id("web/0")).work()).unwrap();
        retain_attempt_logs(&dirs, &id("migrate/14"));
        let left: Vec<String> = dirs.known_replicas().unwrap().iter().map(|(id, _)| id.to_string()).collect();
        assert_eq!(left.len(), 11, "{left:?}");
        assert!(
            left.contains(&"migrate/5".into()) && !left.contains(&"migrate/4".into()) && left.contains(&"web/0".into())
        );
        assert!(!dirs.replica(&id("migrate/14")).work().exists() && dirs.replica(&id("web/0")).work().exists());
    }
}
