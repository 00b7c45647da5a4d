//! The schedule of backups, and the choice of their targets.

use icefield_api::{
    BackupCause, BackupKind, BackupRequest, BackupSnapshot, Backups, ConditionKind, NodeAction, VolumeOwner,
    VolumeRemoval,
};
use icefield_cluster::state::{BackupStep, VolumeStep};
use icefield_cluster::{Applied, Command, State, view};
use icefield_plan::{RepositoryAccess, SnapshotId};
use icefield_spec::{BackupPolicy, BackupTarget, Name, NamedVolume, Quota, Retention, Service, Spec, Timestamp};

use crate::declare::{name, spec, store};
use crate::volumes::{self, assert_condition, assert_refused};
use crate::world::World;

const HOUR: u64 = 60;

pub(crate) fn owner(text: &str) -> VolumeOwner {
    text.parse().unwrap()
}

pub(crate) fn to_directory(path: &str) -> BackupPolicy {
    BackupPolicy { target: Some(BackupTarget::Directory { path: path.into() }), ..BackupPolicy::default() }
}

pub(crate) fn database(replicas: u32, policy: BackupPolicy) -> Service {
    Service { backups: [(name("data"), Some(policy))].into(), ..store("v1", replicas) }
}

pub(crate) fn one_database(nodes: u32, policy: BackupPolicy) -> Spec {
    spec(nodes, &[("db", database(1, policy))])
}

pub(crate) fn step(world: &mut World, step: BackupStep) -> Applied {
    world.propose(Command::Backup { at: world.time(), step })
}

pub(crate) fn request(world: &mut World, of: &str, kind: BackupKind) -> Applied {
    step(world, BackupStep::Request(BackupRequest { owner: owner(of), kind }))
}

pub(crate) fn backups(world: &World, of: &str) -> Backups {
    view::backups(&world.state, Some(&world.seen), Some(&owner(of)))
}

#[test]
fn a_target_of_the_cluster_backs_up_all_volumes_that_do_not_opt_out() {
    let mut app = store("v1", 1);
    app.unit.volumes.insert(name("cache"), icefield_spec::Volume::default());
    app.unit.volumes.insert(name("media"), icefield_spec::Volume { shared: Some(name("media")), ..Default::default() });
    app.backups.insert(name("cache"), None);
    let mut declared = spec(2, &[("app", app), ("scratch", Service { skips_backups: true, ..store("v1", 1) })]);
    let mut world = World::settled(&declared);
    let scheduled = |world: &World| {
        let volumes = view::backups(&world.state, Some(&world.seen), None).volumes.into_iter();
        volumes.filter(|one| one.schedule.is_some()).map(|one| format!("{} {}", one.owner, one.key)).collect::<Vec<_>>()
    };
    assert!(scheduled(&world).is_empty());
    declared.backup = Some(Box::new(to_directory("/a")));
    world.apply(&declared);
    assert_eq!(scheduled(&world), ["app/0 data", "shared:media media"]);
}

/// Starts a database that keeps its last two snapshots, and requests three backups. Returns them, oldest first.
fn with_three_snapshots() -> (World, [SnapshotId; 3]) {
    let policy = BackupPolicy { keep: Retention { last: 2, ..Retention::NONE }, verify: None, ..to_directory("/a") };
    let mut world = World::settled(&one_database(2, policy));
    let snapshots = [(); 3].map(|()| back_up(&mut world, "db/0").unwrap());
    (world, snapshots)
}

fn stored(world: &mut World) -> &mut Vec<BackupSnapshot> {
    world.restic.repositories.values_mut().next().unwrap()
}

fn is_stored(world: &mut World, id: &SnapshotId) -> bool {
    stored(world).iter().any(|snapshot| snapshot.id == *id)
}

#[test]
fn no_snapshot_is_deleted_by_a_requested_backup_or_in_a_damaged_repository() {
    let (mut world, _) = with_three_snapshots();
    assert_eq!(stored(&mut world).len(), 3);
    assert_eq!(tasks_after(&mut world, 24 * HOUR), 1);
    assert_eq!(stored(&mut world).len(), 2);
    assert_eq!(backups(&world, "db/0").repositories[0].snapshots.len(), 2);

    world.restic.fault = Some(BackupCause::Damaged);
    request(&mut world, "db", BackupKind::Verify);
    world.until(5_000, |world| world.status().backups[0].damaged);
    world.restic.fault = None;
    assert_eq!(tasks_after(&mut world, 24 * HOUR), 1);
    assert_eq!(stored(&mut world).len(), 3);
}

#[test]
fn the_last_snapshot_of_a_former_volume_expires_when_the_policy_no_longer_reaches_it() {
    let policy = BackupPolicy { keep: Retention { daily: 2, ..Retention::NONE }, verify: None, ..to_directory("/a") };
    let mut world = World::settled(&one_database(2, policy));
    let former = back_up(&mut world, "db/0").unwrap();
    crate::backup_restores::restore(&mut world, crate::backup_restores::latest("db/0")).unwrap();
    let is_kept = [3 * HOUR, 24 * HOUR, 24 * HOUR].map(|minutes| {
        assert_eq!(tasks_after(&mut world, minutes), 1);
        is_stored(&mut world, &former)
    });
    assert_eq!(is_kept, [true, true, false]);
}

#[test]
fn forged_and_vanished_snapshots_expire_no_real_one() {
    let (mut world, [first, second, third]) = with_three_snapshots();
    let real = stored(&mut world).remove(0);
    assert_eq!(real.id, third);
    let forge = |number: u64| BackupSnapshot {
        id: format!("{number:064x}").parse().unwrap(),
        time: Timestamp::from_millis(u64::from(u32::MAX) * 1_000 + number),
        ..real.clone()
    };
    stored(&mut world).splice(..0, (0..5).map(forge));
    assert_eq!(tasks_after(&mut world, 24 * HOUR), 1);
    assert_eq!([&first, &second].map(|id| is_stored(&mut world, id)), [false, true]);
    assert_eq!(stored(&mut world).len(), 7, "only those that the cluster has asked for are deleted");

    *stored(&mut world) = (0..BackupSnapshot::MAX as u64).map(forge).collect();
    request(&mut world, "db/0", BackupKind::List);
    world.run(2_000);
    let listed = backups(&world, "db/0").repositories.remove(0).snapshots;
    assert!(listed.len() > BackupSnapshot::MAX && listed.iter().any(|one| one.id == second), "a flood hides none");
}

#[test]
fn the_retention_runs_without_the_node_survives_a_new_leader_and_earns_no_retry() {
    let (mut world, [first, ..]) = with_three_snapshots();
    world.restic.is_pruning_slowly = true;
    assert_eq!(tasks_after(&mut world, 24 * HOUR), 1);
    let home = world.node_of("db/0").unwrap();
    let id = world.state.retention_tasks()[0].repository.id;
    assert!(world.state.task_repository(&home, id).is_none());
    assert!(world.state.node_config(&home).unwrap().config.backups.is_empty());
    world.change_leader();
    assert_eq!(tasks_after(&mut world, 10), 0);
    assert_eq!(world.state.retention_tasks().len(), 1);
    assert!(world.state.awaits_retention(world.state.retention_tasks()[0].id));

    world.restic.cannot_prune = true;
    world.restic.is_pruning_slowly = false;
    world.run(1_000);
    assert_condition(&world, "the snapshot is saved, but old ones cannot be deleted");
    world.restic.cannot_prune = false;
    assert_eq!(tasks_after(&mut world, 10), 0);
    assert_eq!(tasks_after(&mut world, 24 * HOUR), 1);
    assert!(!is_stored(&mut world, &first));
    assert_eq!(conditions(&world), [ConditionKind::RecoveryKeyNotExported]);
}

#[test]
fn a_backup_on_a_lost_node_is_not_good() {
    let mut world = World::settled(&one_database(2, BackupPolicy::default()));
    back_up(&mut world, "db/0").unwrap();
    let other = world.agents.keys().find(|node| world.node_of("db/0").as_ref() != Some(*node)).unwrap().clone();
    lose(&mut world, &other);
    assert_condition(&world, &format!("cannot be restored: it is on {other}"));
}

/// Backs up the volumes of an owner, and returns the first one's snapshot.
pub(crate) fn back_up(world: &mut World, of: &str) -> Result<SnapshotId, BackupCause> {
    assert!(matches!(request(world, of, BackupKind::Backup), Applied::Done(_)));
    world.until(10_000, |world| backups(world, of).volumes.iter().all(|volume| volume.tasks.is_empty()));
    let volume = backups(world, of).volumes.remove(0);
    match &volume.outcomes[&BackupKind::Backup].failure {
        Some(failure) => Err(failure.cause),
        None => Ok(volume.latest.unwrap().id),
    }
}

/// Returns the node that stores the backups of `db/0`.
pub(crate) fn holder(world: &World) -> Name {
    name(backups(world, "db/0").repositories[0].target.strip_prefix("node ").unwrap())
}

pub(crate) fn lose(world: &mut World, node: &Name) {
    world.agents.get_mut(node).unwrap().lose_power();
    world.until(30_000, |world| world.state.nodes[node].lost);
}

pub(crate) fn conditions(world: &World) -> Vec<ConditionKind> {
    world.status().conditions.iter().map(|condition| condition.kind).collect()
}

/// Skips some minutes, and returns the number of tasks that then run.
pub(crate) fn tasks_after(world: &mut World, minutes: u64) -> u32 {
    let before = world.restic.finished;
    world.stall(minutes * 60_000);
    world.run(2_000);
    world.restic.finished - before
}

#[test]
fn backups_and_test_restores_follow_their_schedules_without_placement_decisions() {
    // The model begins on a Thursday, at 00:16.
    let mut world = World::settled(&one_database(2, BackupPolicy::default()));
    let decisions = world.decisions();
    assert_eq!(world.status().backups[0].latest, None);
    assert_eq!([9, 1, 2 * HOUR, HOUR, 20 * HOUR].map(|minutes| tasks_after(&mut world, minutes)), [0, 1, 0, 1, 0]);
    assert_eq!(
        tasks_after(&mut world, 72 * HOUR),
        2,
        "missed backups are made up for once, and Sunday has a test restore"
    );
    assert_eq!(world.status().backups[0].outcomes[&BackupKind::Verify].failure, None);
    assert_eq!(world.decisions(), decisions);
    assert_eq!(conditions(&world), []);
    let stored: State = serde_json::from_str(&serde_json::to_string(&world.state).unwrap()).unwrap();
    assert_eq!(stored.backups, world.state.backups);
}

#[test]
fn failures_alert_and_are_retried_with_backoff() {
    let mut world = World::settled(&one_database(2, BackupPolicy::default()));
    world.restic.fault = Some(BackupCause::TargetFull);
    assert_eq!([10, 1, 1, 1, 3, 1].map(|minutes| tasks_after(&mut world, minutes)), [1, 1, 0, 1, 0, 1]);
    assert_condition(&world, "the backup of the volume \"data\" of db/0 failed: the target is full");
    tasks_after(&mut world, HOUR);
    assert_eq!(conditions(&world), [ConditionKind::BackupOverdue, ConditionKind::BackupFailed]);
    world.restic.fault = None;
    tasks_after(&mut world, HOUR);
    assert_eq!(conditions(&world), []);

    world.restic.fault = Some(BackupCause::Damaged);
    request(&mut world, "db", BackupKind::Verify);
    world.until(5_000, |world| conditions(world) == [ConditionKind::BackupVerifyFailed]);
    request(&mut world, "db", BackupKind::Verify);
    step(&mut world, BackupStep::Cancel(owner("db")));
    assert_eq!(conditions(&world), [ConditionKind::BackupVerifyFailed], "a cancellation has repaired nothing");

    world.restic.fault = None;
    back_up(&mut world, "db").unwrap();
    assert!(world.status().backups[0].damaged, "nor has a backup");
    request(&mut world, "db", BackupKind::Verify);
    world.until(5_000, |world| !world.status().backups[0].damaged);
}

#[test]
fn a_lost_node_interrupts_its_backup_and_makes_the_next_overdue() {
    let mut world = World::settled(&one_database(3, BackupPolicy::default()));
    let home = world.node_of("db/0").unwrap();
    world.restic.is_slow = true;
    tasks_after(&mut world, 10);
    lose(&mut world, &home);
    assert_condition(&world, &format!("failed: interrupted: node {home} is unavailable"));
    tasks_after(&mut world, 2 * HOUR);
    assert_condition(&world, &format!("is overdue (it has none): node {home} is unavailable"));
}

#[test]
fn only_the_node_with_a_task_has_access_and_only_while_it_runs() {
    let mut world = World::settled(&one_database(3, BackupPolicy::default()));
    world.restic.is_slow = true;
    request(&mut world, "db/0", BackupKind::Backup);
    world.run(1_000);
    world.change_leader();
    world.run(1_000);
    let home = world.node_of("db/0").unwrap();
    let holder = holder(&world);
    let id = backups(&world, "db/0").repositories[0].id;
    let grants = |world: &World| world.state.node_config(&holder).unwrap().config.backups.grants;
    assert_eq!(grants(&world)[&id], [(home.clone(), RepositoryAccess::Append)].into());
    assert!(world.state.task_repository(&home, id).is_some());
    assert!(world.state.task_repository(&holder, id).is_none());

    step(&mut world, BackupStep::Cancel(owner("db")));
    assert!(grants(&world).is_empty() && world.state.task_repository(&home, id).is_none());
    assert_eq!(conditions(&world), []);
    assert_refused(step(&mut world, BackupStep::Cancel(owner("db"))), "no backup or restore of db is in progress");
}

#[test]
fn snapshots_stay_in_their_repository_when_the_target_changes() {
    let mut world = World::settled(&one_database(1, to_directory("/a")));
    let old = back_up(&mut world, "db/0").unwrap();
    world.apply(&one_database(1, to_directory("/b")));
    let new = back_up(&mut world, "db/0").unwrap();
    let repositories = backups(&world, "db/0").repositories;
    let targets_of = |id: &SnapshotId| -> Vec<&str> {
        let holders = repositories.iter().filter(|one| one.snapshots.iter().any(|snapshot| snapshot.id == *id));
        holders.map(|one| one.target.as_str()).collect()
    };
    assert_eq!((targets_of(&old), targets_of(&new)), (vec!["/a"], vec!["/b"]));
}

#[test]
fn only_a_target_that_a_team_has_chosen_is_marked_for_the_sandbox() {
    let of_team = Service { namespace: Some(name("shop")), ..database(1, to_directory("/a")) };
    let mut world = World::settled(&spec(1, &[("db", database(1, to_directory("/a"))), ("shop/db", of_team)]));
    world.restic.is_slow = true;
    for of in ["db/0", "shop/db/0"] {
        request(&mut world, of, BackupKind::Backup);
    }
    world.run(1_000);
    let tasks = world.state.node_config(&name("n1")).unwrap().config.backups.tasks;
    let is_marked = |of| tasks.values().find(|task| task.owner == owner(of)).unwrap().repository.is_tenant_target;
    assert_eq!(["db/0", "shop/db/0"].map(is_marked), [false, true]);
}

#[test]
fn a_node_runs_two_backups_at_a_time() {
    let mut world = World::settled(&spec(1, &[("db", database(5, to_directory("/a")))]));
    world.restic.is_slow = true;
    tasks_after(&mut world, 10);
    assert_eq!(world.state.node_config(&name("n1")).unwrap().config.backups.tasks.len(), 2);
    world.restic.is_slow = false;
    world.until(5_000, |world| world.status().backups.iter().all(|volume| volume.latest.is_some()));
}

#[test]
fn a_lost_target_node_is_replaced_after_three_failures() {
    let mut world = World::settled(&one_database(3, BackupPolicy::default()));
    back_up(&mut world, "db/0").unwrap();
    let first = holder(&world);
    lose(&mut world, &first);
    for _ in 0..3 {
        assert_eq!(back_up(&mut world, "db/0"), Err(BackupCause::Unreachable));
    }
    back_up(&mut world, "db/0").unwrap();
    world.agents.get_mut(&first).unwrap().powered = true;
    world.until(30_000, |world| !world.state.nodes[&first].lost);
    back_up(&mut world, "db/0").unwrap();
    let counts: Vec<usize> = backups(&world, "db/0").repositories.iter().map(|one| one.snapshots.len()).collect();
    assert_eq!(counts, [2, 1]);
}

#[test]
fn backups_on_a_removed_node_are_replaced_at_once() {
    let mut world = World::settled(&one_database(3, BackupPolicy::default()));
    back_up(&mut world, "db/0").unwrap();
    let node = holder(&world);
    world.run(1_000);
    world.propose(Command::Node { at: world.time(), node, action: NodeAction::ForceRemove });
    assert_eq!(world.status().backups[0].latest, None);
    world.until(5_000, |world| world.status().backups[0].latest.is_some());
}

#[test]
fn a_repository_that_has_vanished_is_not_created_again() {
    let mut world = World::settled(&one_database(1, to_directory("/a")));
    back_up(&mut world, "db/0").unwrap();
    let unmounted = std::mem::take(&mut world.restic.repositories);
    for _ in 0..5 {
        assert_eq!(back_up(&mut world, "db/0"), Err(BackupCause::RepositoryMissing));
    }
    assert_eq!(world.status().backups[0].latest, None);
    world.restic.repositories = unmounted;
    back_up(&mut world, "db/0").unwrap();
    assert_eq!(backups(&world, "db/0").repositories[0].snapshots.len(), 2);
}

#[test]
fn a_repository_follows_a_rename_and_outlives_its_service() {
    let mut named = database(1, BackupPolicy::default());
    named.named_volume = Some(NamedVolume { volume: name("data"), name: name("orders") });
    let mut world = World::settled(&spec(2, &[("db", named.clone())]));
    back_up(&mut world, "db/0").unwrap();
    world.apply(&spec(2, &[("postgres", named)]));
    world.until(30_000, World::is_settled);
    back_up(&mut world, "postgres/0").unwrap();
    world.apply(&spec(2, &[]));
    assert_eq!(tasks_after(&mut world, 48 * HOUR), 0);
    assert_eq!(conditions(&world), []);
    assert_eq!(backups(&world, "postgres").repositories[0].snapshots.len(), 2);
    assert_refused(request(&mut world, "postgres", BackupKind::Backup), "no volume with a backup policy");
}

#[test]
fn the_endless_backups_of_one_team_block_no_other() {
    let mut slow = Service { namespace: Some(name("slow")), ..database(3, BackupPolicy::default()) };
    for key in ["a", "b", "c", "d"] {
        slow.unit.volumes.insert(name(key), icefield_spec::Volume::default());
        slow.backups.insert(name(key), Some(BackupPolicy::default()));
    }
    let mut declared = spec(1, &[("slow/db", slow), ("db", database(1, BackupPolicy::default()))]);
    declared.backup = Some(Box::new(to_directory("/a")));
    let mut world = World::settled(&declared);
    world.restic.is_slow = true;
    for (of, kind) in [("slow/db", BackupKind::Backup), ("db", BackupKind::Backup), ("db", BackupKind::List)] {
        request(&mut world, of, kind);
        world.run(1_000);
    }
    let tasks = backups(&world, "db").volumes.remove(0).tasks;
    assert_eq!(tasks.iter().filter(|task| task.node.is_some()).count(), 2, "{tasks:?}");
}

#[test]
fn a_renamed_service_does_not_inherit_the_last_backup_of_its_namesake() {
    let mut named = database(1, BackupPolicy::default());
    named.named_volume = Some(NamedVolume { volume: name("data"), name: name("orders") });
    let mut world = World::settled(&spec(2, &[("db", database(1, BackupPolicy::default())), ("next", named.clone())]));
    let own = back_up(&mut world, "next/0").unwrap();
    back_up(&mut world, "db/0").unwrap();
    let removal = VolumeRemoval { owner: owner("db/0"), node: world.node_of("db/0").unwrap(), id: None };
    world.apply(&spec(2, &[("next", named.clone())]));
    world.run(5_000);
    assert!(matches!(volumes::step(&mut world, VolumeStep::Remove(removal)), Applied::Done(_)));
    assert!(matches!(world.apply(&spec(2, &[("db", named)])), Applied::Done(_)));
    assert_eq!(backups(&world, "db/0").volumes.remove(0).latest.unwrap().id, own);
}

#[test]
fn the_endless_backups_of_a_branch_do_not_block_its_team() {
    let db = |namespace: &str, replicas| Service {
        namespace: Some(name(namespace)),
        ..database(replicas, BackupPolicy::default())
    };
    let mut declared = spec(1, &[("shop/db", db("shop", 1)), ("shop-b/db", db("shop-b", 2))]);
    declared.namespaces.insert(name("shop"), Quota::default());
    declared.namespaces.insert(name("shop-b"), Quota { team: Some(name("shop")), ..Quota::default() });
    declared.backup = Some(Box::new(to_directory("/a")));
    let mut world = World::settled(&declared);
    world.restic.is_slow = true;
    for of in ["shop-b/db", "shop/db"] {
        request(&mut world, of, BackupKind::Backup);
        world.run(1_000);
    }
    assert!(backups(&world, "shop/db").volumes[0].tasks[0].node.is_some());
    let queued = backups(&world, "shop-b/db/1").volumes.remove(0).tasks.remove(0);
    assert_eq!(queued.waits_for.unwrap(), "other backup tasks of its team's branches are running");
}

#[test]
fn the_backups_of_all_volumes_of_a_replica_start_together() {
    let with_volumes = |count: usize| {
        let mut db = database(3, to_directory("/a"));
        for key in (1..count).map(|number| format!("v{number}")) {
            db.unit.volumes.insert(name(&key), icefield_spec::Volume::default());
            db.backups.insert(name(&key), Some(to_directory("/a")));
        }
        spec(1, &[("db", db)])
    };
    let mut world = World::settled(&with_volumes(BackupPolicy::MAX_VOLUMES));
    world.restic.is_slow = true;
    tasks_after(&mut world, 10);
    let running = |of| backups(&world, of).volumes.iter().filter(|volume| !volume.tasks.is_empty()).count();
    assert_eq!(["db/0", "db/1", "db/2"].map(running), [BackupPolicy::MAX_VOLUMES, BackupPolicy::MAX_VOLUMES, 0]);
    let problems = format!("{:?}", with_volumes(BackupPolicy::MAX_VOLUMES + 1).validate());
    assert!(problems.contains("17 volumes have backups"), "{problems}");
}

#[test]
fn a_backup_stays_overdue_when_its_policy_changes() {
    let mut world = World::settled(&one_database(1, to_directory("/a")));
    world.restic.fault = Some(BackupCause::TargetFull);
    tasks_after(&mut world, 2 * HOUR);
    for path in ["/b", "/c"] {
        world.apply(&one_database(1, to_directory(path)));
        assert_condition(&world, "is overdue");
    }
    world.restic.fault = None;
    back_up(&mut world, "db").unwrap();
    assert!(!conditions(&world).contains(&ConditionKind::BackupOverdue));
}

#[test]
fn a_lock_alerts_only_if_it_outlasts_that_of_a_dead_machine() {
    let mut world = World::settled(&one_database(2, BackupPolicy::default()));
    back_up(&mut world, "db").unwrap();
    world.restic.fault = Some(BackupCause::Locked);
    request(&mut world, "db", BackupKind::Verify);
    world.run(2_000);
    for minutes in [1, 2, 4, 8, 16] {
        assert_eq!(conditions(&world), []);
        assert_eq!(tasks_after(&mut world, minutes), 1);
    }
    assert_eq!(conditions(&world), [ConditionKind::BackupVerifyFailed]);
}
