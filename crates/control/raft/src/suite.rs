//! Tests of the storage, among them those that the Raft library provides.

use openraft::storage::RaftLogStorage;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftLogReader as _, StorageError};
use std::sync::Arc;

use tempfile::TempDir;

use super::disk::{DirectoryDisk, Disk};
use super::log::LogStore;
use super::snapshot::SnapshotFile;
use super::types::{TypeConfig, Vote};
use crate::state_machine::Machine;

struct InTemporaryDirectory;

impl StoreBuilder<TypeConfig, LogStore, Machine, TempDir> for InTemporaryDirectory {
    async fn build(&self) -> Result<(TempDir, LogStore, Machine), StorageError<TypeConfig>> {
        let home = tempfile::tempdir().unwrap();
        let log = LogStore::open(disk(&home)).await.unwrap();
        let machine = Machine::open(SnapshotFile::new(disk(&home))).unwrap();
        Ok((home, log, machine))
    }
}

fn disk(home: &TempDir) -> Arc<dyn Disk> {
    Arc::new(DirectoryDisk::open(home.path().to_owned()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_storage_is_what_raft_expects() {
    Suite::test_all(InTemporaryDirectory).await.unwrap();
}

#[tokio::test]
async fn a_vote_survives_a_restart_and_damage_is_reported() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("log-00000001");
    let mut log = LogStore::open(disk(&home)).await.unwrap();
    log.save_vote(&Vote::new(3, 2)).await.unwrap();
    log.close().await;
    let mut log = LogStore::open(disk(&home)).await.unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 2)));
    assert!(LogStore::open(disk(&home)).await.unwrap_err().to_string().contains("in use"));
    log.close().await;

    let whole = std::fs::read(&path).unwrap();
    let used = whole.iter().rposition(|byte| *byte != 0).unwrap();
    for length in [0, 1, 100, used / 2, used] {
        std::fs::write(&path, &whole[..length]).unwrap();
        let error = LogStore::open(disk(&home)).await.err().map(|error| error.to_string());
        assert!(error.as_ref().is_some_and(|error| error.contains("damaged")), "cut to {length}: {error:?}");
    }
    std::fs::write(&path, vec![b'x'; whole.len()]).unwrap();
    assert!(LogStore::open(disk(&home)).await.unwrap_err().to_string().contains("damaged"));
    std::fs::remove_file(&path).unwrap();
    assert!(LogStore::open(disk(&home)).await.unwrap_err().to_string().contains("missing"));
    std::fs::write(&path, whole).unwrap();
    let mut log = LogStore::open(disk(&home)).await.unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 2)));
}
