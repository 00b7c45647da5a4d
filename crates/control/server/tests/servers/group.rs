//! Raft groups: consensus, failover and durability.

use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_api::{ApplyRequest, NodeAction};
use icefield_raft::{DirectoryDisk, Disk, Timings, read_directory};
use icefield_spec::Name;

use crate::harness::{Group, heartbeat, request, wait_until};

#[test]
fn every_server_answers_for_the_group() {
    let group = Group::start_steady(3);
    let leader = group.leader();
    group.block_on(async {
        for at in 0..3 {
            let applied = group.client_of(at).apply(&request(at as u32 + 1)).await.unwrap();
            for other in 0..3 {
                let client = group.client_of(other);
                let spec = client.spec().await.unwrap().unwrap();
                assert_eq!(spec.revision(), applied.revision, "written to server {at}, read from server {other}");
                let status = client.status(None, Duration::ZERO).await.unwrap();
                assert_eq!(status.api, group.url(leader), "the one that leads has answered");
                assert_eq!(status.servers.len(), 3);
                assert_eq!(status.servers.iter().filter(|server| server.leader).count(), 1);
            }
        }
        assert_eq!(group.client().history().await.unwrap().entries.len(), 3);
    });
}

#[test]
fn a_killed_leader_is_replaced_and_takes_nothing_with_it() {
    let mut group = Group::start(3);
    let mut acknowledged = 0;
    for _ in 0..3 {
        let leader = group.leader();
        for _ in 0..5 {
            acknowledged += 1;
            group.block_on(group.client().apply(&request(acknowledged))).unwrap();
        }
        group.kill(leader);
        acknowledged += 1;
        let client = group.client();
        wait_until("a write succeeds", || group.block_on(client.apply(&request(acknowledged))).is_ok());
        let history = group.block_on(group.client().history()).unwrap();
        assert_eq!(history.entries.len(), acknowledged as usize);
        group.restart(leader);
    }
}

#[test]
fn what_was_acknowledged_is_there_after_all_were_killed() {
    let mut group = Group::start(3);
    let client = group.client();
    let last = group.block_on(async {
        for replicas in 1..20 {
            client.apply(&request(replicas)).await.unwrap();
        }
        client.apply(&request(20)).await.unwrap()
    });
    for at in 0..3 {
        group.kill(at);
    }
    for at in 0..3 {
        group.restart(at);
    }
    group.wait_for(|status| status.revision == Some(last.revision));
    let history = group.block_on(group.client().history()).unwrap();
    assert_eq!(history.entries.len(), 20);
    assert_eq!(history.entries[0].version, last.version);
}

#[test]
fn one_server_is_a_group_too() {
    let mut group = Group::start(1);
    let first = group.block_on(group.client().apply(&request(1))).unwrap();
    group.end(0);
    group.restart(0);
    let again = group.block_on(group.client().apply(&request(1))).unwrap();
    assert_eq!(again.version, first.version, "it is in force already");
    group.kill(0);
    group.restart(0);
    let other = group.block_on(group.client().apply(&request(2))).unwrap();
    assert!(other.version > first.version);
}

#[test]
fn a_lagging_server_catches_up_from_a_snapshot() {
    let timings = Timings { snapshot_every: 20, keep_entries: 5, ..Timings::default() };
    let mut group = Group::start_with(3, timings);
    let leader = group.leader();
    let away = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    group.block_on(group.client().apply(&request(1))).unwrap();
    group.kill(away);
    for replicas in 2..80 {
        group.block_on(group.client().apply(&request(replicas))).unwrap();
    }
    group.restart(away);
    // Now the server that was away is needed for a quorum.
    group.kill(other);
    let last = group.block_on(group.client().apply(&request(80))).unwrap();
    assert!(group.data(away).join("snapshot").exists());
    group.restart(other);
    group.wait_for(|status| status.revision == Some(last.revision));
    // Now it may even have to lead.
    group.kill(leader);
    let status = group.wait_for(|status| status.revision == Some(last.revision));
    assert_ne!(status.leader, Some(format!("s{leader}")));
    let history = group.block_on(group.client().history()).unwrap();
    assert_eq!(history.entries.len(), 80);
}

#[test]
fn a_server_that_lost_its_directory_is_filled_from_the_others() {
    let mut group = Group::start(3);
    let lost = (group.leader() + 1) % 3;
    group.block_on(group.client().apply(&request(1))).unwrap();
    group.kill(lost);
    let disk: Arc<dyn Disk> = Arc::new(DirectoryDisk::open(group.data(lost)).unwrap());
    wait_until("its directory is unlocked", || {
        !read_directory(&disk).is_err_and(|error| error.to_string().contains("in use"))
    });
    std::fs::remove_dir_all(group.data(lost)).unwrap();
    group.restart(lost);
    let last = group.block_on(group.client().apply(&request(2))).unwrap();
    let other = (0..3).find(|at| *at != lost && *at != group.leader()).unwrap();
    group.kill(other);
    group.wait_for(|status| status.revision == Some(last.revision));
    group.block_on(group.client().apply(&request(3))).unwrap();
}

#[test]
fn a_change_too_large_for_one_heartbeat_is_agreed_on_without_an_election() {
    let group = Group::start(3);
    let leader = group.leader();
    let mut spec = crate::harness::spec(1);
    let service = spec.services.values_mut().next().unwrap();
    for number in 0..60 {
        service.unit.env.insert(format!("LARGE_{number}"), "x".repeat(100_000));
    }
    let revision = spec.revision();
    let follower = group.client_of((leader + 1) % 3);
    let applied = group.block_on(follower.apply(&ApplyRequest::unconditional(spec))).unwrap();
    assert_eq!(applied.revision, revision);
    let status = group.wait_for(|status| status.revision == Some(revision));
    assert_eq!(status.leader, Some(format!("s{leader}")));
}

#[test]
fn a_restart_of_a_follower_does_not_unseat_the_leader() {
    let mut group = Group::start(3);
    let leader = group.leader();
    for at in (0..3).filter(|at| *at != leader) {
        group.kill(at);
        group.restart(at);
        let until = Instant::now() + Duration::from_secs(1);
        while Instant::now() < until {
            assert_eq!(group.leader(), leader);
        }
    }
}

#[test]
fn many_writers_at_once_are_all_answered() {
    let group = Group::start(3);
    let node = Name::new("n1").unwrap();
    group.block_on(group.client().heartbeat(&node, &heartbeat())).unwrap();
    group.block_on(async {
        let mut writers = tokio::task::JoinSet::new();
        for writer in 0..50 {
            let client = group.client_of(writer % 3);
            let node = node.clone();
            writers.spawn(async move {
                for action in [NodeAction::Cordon, NodeAction::Uncordon] {
                    client.node(&node, action).await.unwrap();
                }
            });
        }
        while let Some(done) = writers.join_next().await {
            done.unwrap();
        }
    });
}

#[test]
fn large_changes_do_not_pile_up_in_the_log() {
    let group = Group::start_with(1, Timings { snapshot_bytes: 100_000, keep_entries: 0, ..Timings::default() });
    let mut spec = crate::harness::spec(0);
    for number in 0..20 {
        let service = spec.services.values_mut().next().unwrap();
        service.unit.env.insert("LARGE".into(), number.to_string().repeat(30_000));
        let request = ApplyRequest::unconditional(spec.clone());
        group.block_on(group.client().apply(&request)).unwrap();
    }
    let snapshot = group.data(0).join("snapshot");
    wait_until("there is a snapshot", || snapshot.exists());
}

#[test]
fn a_leader_that_is_stuck_is_replaced_and_comes_back_as_a_follower() {
    let group = Group::start(3);
    let stuck = group.leader();
    group.block_on(group.client().apply(&request(1))).unwrap();
    let stall = group.stall(stuck);
    // The other servers still believe that it leads when they are asked.
    let client = group.client_of((stuck + 1) % 3);
    wait_until("a write succeeds", || group.block_on(client.apply(&request(2))).is_ok());
    let last = group.block_on(client.apply(&request(3))).unwrap();
    drop(stall);
    let status = group.block_on(group.client_of(stuck).status(None, Duration::ZERO)).unwrap();
    assert_eq!(status.revision, Some(last.revision), "the one that was stuck tells what is true now");
    assert_ne!(status.leader, Some(format!("s{stuck}")));
}

#[test]
fn a_group_may_move_to_other_addresses() {
    let mut group = Group::start(3);
    let first = group.block_on(group.client().apply(&request(1))).unwrap();
    for at in 0..3 {
        group.end(at);
    }
    group.take_new_ports();
    for at in 0..3 {
        group.restart(at);
    }
    let status = group.wait_for(|status| status.revision == Some(first.revision));
    let moved: Vec<String> = (0..3).map(|at| group.url(at)).collect();
    assert_eq!(status.servers.iter().map(|server| server.api.clone()).collect::<Vec<_>>(), moved);
    group.block_on(group.client().apply(&request(2))).unwrap();
}

#[test]
fn reads_and_writes_fail_without_a_quorum() {
    let mut group = Group::start(3);
    let leader = group.leader();
    for at in (0..3).filter(|at| *at != leader) {
        group.kill(at);
    }
    group.block_on(async {
        let client = group.client_of(leader).retry_for(Duration::ZERO);
        let error = client.status(None, Duration::ZERO).await.unwrap_err();
        assert!(error.to_string().contains("without a quorum"), "{error}");
        let error = client.apply(&request(1)).await.unwrap_err();
        assert!(error.to_string().contains("without a quorum"), "{error}");
    });
    group.restart((leader + 1) % 3);
    group.wait_for(|status| status.leader.is_some() && status.revision.is_none());
}
