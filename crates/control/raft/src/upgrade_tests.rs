//! Tests that the cluster version keeps servers of different releases from diverging.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use icefield_api::{ClusterVersion, EventKind};
use icefield_cluster::state::Rejection;
use icefield_cluster::{Applied, Command, State};
use icefield_spec::Timestamp;
use tempfile::TempDir;

use crate::snapshot::{self, Position};
use crate::{
    DirectoryDisk, Disk, Group, GroupConfig, Leader, Member, Message, RestoreError, Start, Timings, Transport,
    TransportError, restore,
};

const FUTURE: ClusterVersion = ClusterVersion::new(u32::MAX);

#[derive(Debug)]
struct NoPeers;

impl Transport for NoPeers {
    fn send_rpc(&self, _: Message, _: Duration) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        Box::pin(std::future::pending())
    }
}

/// Restores a backup with this cluster version, and returns the only server once it is the leader.
async fn leader_at(data: &TempDir, cluster_version: ClusterVersion) -> Result<Group, RestoreError> {
    let disk: Arc<dyn Disk> = Arc::new(DirectoryDisk::open(data.path().into()).unwrap());
    let backup = snapshot::encode(&Position::default(), &State { cluster_version, ..State::default() }).unwrap();
    restore(&disk, Member::new("a", "a"), "group".into(), Timestamp::EPOCH, &backup, |_| Ok(()))?;
    let transport = Arc::new(NoPeers);
    let config = GroupConfig { name: "a".into(), start: Start::Resume, disk, transport, timings: Timings::default() };
    let group = Group::start(config).await.unwrap();
    group.leader().wait_for(|leader| matches!(leader, Leader::Me(_))).await.unwrap();
    group.current_state().await.unwrap();
    Ok(group)
}

fn note() -> Command {
    Command::Note { at: Timestamp::EPOCH, notes: vec![(EventKind::Leader, "server a".into(), "hello".into())] }
}

#[tokio::test(start_paused = true)]
async fn a_command_stays_out_of_the_log_until_the_cluster_has_its_version() {
    let required = note().required_version();
    let current = ClusterVersion::new(0);
    let data = tempfile::tempdir().unwrap();
    let behind = leader_at(&data, current).await.unwrap();
    let [_, stored, _] = behind.progress();
    let refused = Ok(Applied::Rejected(Rejection::NeedsUpgrade { required, current }));
    assert_eq!(behind.propose(note()).await, refused);
    assert_eq!(behind.try_propose(note().into()).await, refused);
    assert_eq!(behind.progress()[1], stored);

    let data = tempfile::tempdir().unwrap();
    let upgraded = leader_at(&data, required).await.unwrap();
    assert!(matches!(upgraded.propose(note()).await, Ok(Applied::Done(_))));
}

#[tokio::test(start_paused = true)]
async fn a_server_stops_at_a_cluster_version_that_it_does_not_support() {
    let data = tempfile::tempdir().unwrap();
    let error = leader_at(&data, FUTURE).await.map(drop).unwrap_err().to_string();
    assert!(error.contains("upgrade this server"), "{error}");

    let group = leader_at(&data, ClusterVersion::SUPPORTED).await.unwrap();
    assert!(group.propose(Command::Upgrade { to: FUTURE }).await.is_err());
    let failure = group.failed().await;
    assert!(failure.contains("upgrade this server"), "{failure}");
}
