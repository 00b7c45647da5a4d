//! Keeps the output of finished job attempts, so that it can still be read.

use icefield_fs::untrusted::remove_tree;
use icefield_plan::ReplicaId;
use icefield_runtime::data::{DataDir, trash};

/// The number of attempts that are kept of each job.
const LIMIT: usize = 10;

/// Keeps the output of `id`, but not its working directory. Deletes the directories of the job's oldest attempts.
pub(super) fn keep_output(home: &DataDir, id: &ReplicaId) {
    trash::discard_writable(home, id);
    let known = home.known_replicas().unwrap_or_default();
    let same: Vec<_> = known.into_iter().filter(|(other, _)| other.service == id.service).collect();
    let over = same.len().saturating_sub(LIMIT);
    for (other, home) in same.into_iter().take(over) {
        delete(home.root(), &other);
    }
}

fn delete(directory: &std::path::Path, id: &ReplicaId) {
    if let Err(error) = remove_tree(directory) {
        tracing::warn!(replica = %id, %error, "its directory {} stays", directory.display());
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_last_ten_are_kept_and_other_jobs_are_left_alone() {
        let root = tempfile::tempdir().unwrap();
        let home = DataDir::new(root.path());
        let id = |text: &str| text.parse::<ReplicaId>().unwrap();
        for index in 0..15 {
            fs::create_dir_all(home.replica(&id(&format!("migrate/{index}"))).work()).unwrap();
        }
        fs::create_dir_all(home.replica(&id("web/0")).work()).unwrap();
        keep_output(&home, &id("migrate/14"));
        let left: Vec<String> = home.known_replicas().unwrap().iter().map(|(id, _)| id.to_string()).collect();
        assert_eq!(left.len(), 11, "{left:?}");
        assert!(
            left.contains(&"migrate/5".into()) && !left.contains(&"migrate/4".into()) && left.contains(&"web/0".into())
        );
        assert!(!home.replica(&id("migrate/14")).work().exists() && home.replica(&id("web/0")).work().exists());
    }
}
