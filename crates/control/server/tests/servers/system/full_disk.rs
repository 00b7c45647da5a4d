//! Full disks: a single server becomes read-only and says so; one of three lets the others go on.

use std::time::{Duration, Instant};

use icefield_api::{ErrorCode, StateVersion};
use icefield_client::ClientError;
use icefield_lab::SmallDisk;
use icefield_raft::Timings;

use crate::harness::{Group, request, wait_until};

fn is_read_only(error: &ClientError) -> bool {
    matches!(error, ClientError::Rejected(body) if body.code == ErrorCode::ReadOnly)
}

#[test]
fn a_server_alone_is_read_only_while_its_disk_is_full() {
    let data_dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(data_dir.path(), "128m");
    // There is a snapshot after every change, so that snapshots meet the full disk too.
    let timings = Timings { snapshot_every: 1, ..Timings::default() };
    let mut group = Group::start_in(1, timings, |_| Some(data_dir.path().join("server")));
    let client = group.client();
    let mut number = 0;
    let mut acknowledged = StateVersion::default();
    let mut apply = |group: &Group| {
        number += 1;
        let applied = group.block_on(client.apply(&request(number)));
        acknowledged = applied.as_ref().map_or(acknowledged, |applied| applied.version);
        applied.map(drop)
    };
    for _ in 0..5 {
        apply(&group).unwrap();
    }
    disk.fill();
    // Until the server has checked its disk, a change may hit the full disk itself. Such a change waits and is not lost.
    let until = Instant::now() + Duration::from_secs(30);
    let rejection = loop {
        match apply(&group) {
            Err(error) if is_read_only(&error) => break error.to_string(),
            other => assert!(Instant::now() < until, "{other:?}"),
        }
    };
    assert!(rejection.contains("nearly full") && rejection.contains("writes resume at"), "{rejection}");
    let history = group.block_on(group.client().history()).unwrap();
    assert!(history.entries.len() >= 5, "it can still be read");
    disk.empty();
    wait_until("it recovers", || apply(&group).is_ok());
    group.kill(0);
    group.restart(0);
    group.wait_for(|status| status.leader.is_some());
    let history = group.block_on(group.client().history()).unwrap();
    assert!(history.entries[0].version >= acknowledged, "{} of {acknowledged}", history.entries[0].version);
}

#[test]
fn a_leader_whose_disk_is_full_lets_another_one_lead() {
    let data_dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(data_dir.path(), "128m");
    let mut group = Group::start_in(3, Timings::default(), |at| (at == 0).then(|| data_dir.path().join("server")));
    // Restarts leaders until the server with the small disk leads.
    while group.leader() != 0 {
        let leader = group.leader();
        group.kill(leader);
        group.wait_for(|status| status.leader.is_some());
        group.restart(leader);
    }
    group.block_on(group.client().apply(&request(1))).unwrap();
    disk.fill();
    wait_until("another server leads", || group.leader() != 0);
    let last = group.block_on(async {
        loop {
            if let Ok(applied) = group.client().apply(&request(2)).await {
                return applied;
            }
        }
    });
    disk.empty();
    // Then the server takes part again: with it and one other there is a quorum.
    let own = group.client_of(0).stale(true);
    wait_until("it has caught up", || {
        group.block_on(own.status(None, Duration::ZERO)).is_ok_and(|status| status.revision == Some(last.revision))
    });
    let other = (1..3).find(|at| *at != group.leader()).unwrap();
    group.kill(other);
    group.wait_for(|status| status.revision == Some(last.revision));
    wait_until("it takes part again", || group.block_on(group.client().apply(&request(3))).is_ok());
}

#[test]
fn a_follower_whose_disk_is_full_keeps_nobody_from_writing() {
    let data_dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(data_dir.path(), "128m");
    let mut group = Group::start_in(3, Timings::default(), |at| (at == 0).then(|| data_dir.path().join("server")));
    while group.leader() == 0 {
        group.kill(0);
        group.wait_for(|status| status.leader.is_some());
        group.restart(0);
    }
    let client = group.client();
    let apply = |number| group.block_on(client.apply(&request(number)));
    apply(1).unwrap();
    disk.fill();
    // This is many times longer than a follower waits for a silent leader before it starts an election.
    let until = Instant::now() + Duration::from_secs(5);
    let crowd = (0..32).map(|actor: u32| {
        let client = client.clone();
        async move {
            while Instant::now() < until {
                client.note(&format!("{actor} says {}", "x".repeat(1000))).await.unwrap();
            }
        }
    });
    group.block_on(futures_util::future::join_all(crowd));
    assert_ne!(group.leader(), 0);
    let behind = |group: &Group| group.block_on(group.client_of(0).stale(true).history()).unwrap().entries[0].version;
    let version = apply(2).unwrap().version;
    assert!(behind(&group) < version, "it takes nothing");
    disk.empty();
    wait_until("it takes part again", || behind(&group) >= version);
}
