//! Restores of volumes from their backups.

use icefield_api::{
    BackupCause, BackupKind, ClusterSnapshot, ConditionKind, OrphanReason, RestorePhase, RestoreRequest, VolumeChoice,
};
use icefield_cluster::reconcile::plan_restore;
use icefield_cluster::state::{Author, BackupStep, DisasterRecoveryStep, VolumeRecord, VolumeStep};
use icefield_cluster::{Applied, Command, view};
use icefield_plan::SnapshotId;
use icefield_spec::{BackupPolicy, Cpu, Job, Name, Service, Volume};

use crate::agent::Agent;
use crate::backups::{
    back_up, backups, conditions, database, holder, lose, one_database, owner, request, step, to_directory,
};
use crate::declare::{members, name, spec, store};
use crate::volumes::{self, assert_condition, assert_refused, data_of};
use crate::world::World;

pub(crate) fn latest(of: &str) -> RestoreRequest {
    RestoreRequest { owner: owner(of), from: None, snapshot: None, at: None, node: None }
}

fn begin(world: &mut World, request: RestoreRequest) {
    let plan = plan_restore(&world.state, request, world.time()).unwrap();
    assert!(matches!(step(world, BackupStep::Restore(Box::new(plan))), Applied::Done(_)));
}

#[track_caller]
fn assert_impossible(world: &World, request: RestoreRequest, reason: &str) {
    let error = plan_restore(&world.state, request, world.time()).unwrap_err();
    assert!(error.message.contains(reason), "{error:?}");
}

fn phase(world: &World, of: &str) -> RestorePhase {
    backups(world, of).restores.remove(0).phase
}

pub(crate) fn restore(world: &mut World, request: RestoreRequest) -> Result<(), BackupCause> {
    let of = request.owner.to_string();
    begin(world, request);
    world.until(10_000, |world| phase(world, &of).is_finished());
    if let RestorePhase::Failed(failure) = phase(world, &of) {
        return Err(failure.cause);
    }
    world.until(30_000, World::is_settled);
    Ok(())
}

/// Returns the snapshots that the volumes of a running replica were restored from.
fn origins(world: &World, replica: &str) -> Vec<SnapshotId> {
    data_of(world, replica).iter().filter_map(|id| world.restic.restored.get(id).cloned()).collect()
}

fn orphans(world: &World, of: &str) -> Vec<OrphanReason> {
    world.state.volumes.of(&owner(of)).iter().filter_map(VolumeRecord::orphan_reason).collect()
}

fn other_node(world: &World, replica: &str) -> Name {
    world.agents.keys().find(|node| world.node_of(replica).as_ref() != Some(*node)).unwrap().clone()
}

#[test]
fn the_previous_volume_is_kept_and_can_be_reattached() {
    let mut world = World::settled(&one_database(2, BackupPolicy::default()));
    let node = world.node_of("db/0").unwrap();
    let before = data_of(&world, "db/0");
    assert_impossible(&world, latest("db/0"), "db/0 has no backups");
    let first = back_up(&mut world, "db/0").unwrap();
    back_up(&mut world, "db/0").unwrap();
    let at = |prefix: &str| RestoreRequest { snapshot: Some(prefix.into()), ..latest("db/0") };
    for unknown_or_ambiguous in ["ff", "00"] {
        assert_eq!(restore(&mut world, at(unknown_or_ambiguous)), Err(BackupCause::SnapshotMissing));
    }
    assert_eq!(conditions(&world), [ConditionKind::RestoreFailed]);
    restore(&mut world, at(first.short())).unwrap();
    assert_eq!(origins(&world, "db/0"), [first]);
    assert_eq!(orphans(&world, "db/0"), [OrphanReason::Replaced]);
    assert!(!conditions(&world).contains(&ConditionKind::RestoreFailed));

    world.apply(&spec(2, &[("db", database(0, BackupPolicy::default()))]));
    world.run(2_000);
    let choice = VolumeChoice { owner: owner("db/0"), node, id: Some(before[0]), allow_outdated: false };
    volumes::step(&mut world, VolumeStep::Use(choice));
    world.apply(&one_database(2, BackupPolicy::default()));
    world.until(30_000, World::is_settled);
    assert_eq!(data_of(&world, "db/0"), before);
}

#[test]
fn a_restore_onto_the_target_node_gets_a_new_target_when_the_lost_node_returns() {
    let mut world = World::settled(&one_database(2, BackupPolicy::default()));
    let home = world.node_of("db/0").unwrap();
    let first = back_up(&mut world, "db/0").unwrap();
    lose(&mut world, &home);
    restore(&mut world, latest("db")).unwrap();
    assert_eq!(world.node_of("db/0"), Some(holder(&world)));
    assert_eq!(back_up(&mut world, "db/0"), Err(BackupCause::NoTarget));

    world.agents.get_mut(&home).unwrap().powered = true;
    world.until(30_000, |world| !world.state.nodes[&home].lost && world.is_settled());
    assert_eq!(orphans(&world, "db/0"), [OrphanReason::Replaced]);
    back_up(&mut world, "db/0").unwrap();
    assert_eq!(holder(&world), home);

    lose(&mut world, &home);
    assert_eq!(restore(&mut world, latest("db")), Err(BackupCause::Unreachable), "older data must be asked for");
    restore(&mut world, RestoreRequest { snapshot: Some(first.to_string()), ..latest("db") }).unwrap();
    assert_eq!(origins(&world, "db/0"), [first]);
}

#[test]
fn the_listing_is_skipped_only_if_it_cannot_change_the_choice() {
    let mut world = World::settled(&spec(2, &[("db", database(2, to_directory("/a")))]));
    let snapshot = back_up(&mut world, "db/0").unwrap();
    world.run(1_000);
    back_up(&mut world, "db/1").unwrap();
    for (of, id, expected) in [
        ("db/0", snapshot.as_str(), RestorePhase::Downloading),
        ("db/0", snapshot.short(), RestorePhase::Listing),
        ("db", snapshot.as_str(), RestorePhase::Listing),
    ] {
        begin(&mut world, RestoreRequest { snapshot: Some(id.into()), ..latest(of) });
        assert_eq!(phase(&world, of), expected, "{of} {id}");
        step(&mut world, BackupStep::Cancel(owner(of)));
    }
}

#[test]
fn a_new_target_that_never_worked_does_not_block_a_restore() {
    let mut world = World::settled(&one_database(1, to_directory("/a")));
    let snapshot = back_up(&mut world, "db/0").unwrap();
    world.apply(&one_database(1, to_directory("/b")));
    world.restic.fault = Some(BackupCause::Unreachable);
    back_up(&mut world, "db/0").unwrap_err();
    world.restic.fault = None;
    restore(&mut world, latest("db/0")).unwrap();
    assert_eq!(origins(&world, "db/0"), [snapshot]);
}

#[test]
fn all_members_of_a_store_stop_before_one_starts_on_the_snapshot() {
    let db = Service { backups: [(name("data"), Some(to_directory("/a")))].into(), ..members("v1", 3) };
    let mut world = World::settled(&spec(3, &[("db", db)]));
    let snapshot = back_up(&mut world, "db").unwrap();
    assert_eq!(world.restic.finished, 1);
    assert_impossible(&world, latest("db/1"), "`icefield backup restore db` restores all");
    begin(&mut world, latest("db"));
    world.until(5_000, |world| phase(world, "db") == RestorePhase::Stopping);
    world.agents.get_mut("n3").unwrap().paused = world.now + 650;
    world.run(600);
    assert_eq!((phase(&world, "db"), world.healthy("db")), (RestorePhase::Stopping, 1));
    world.change_leader();
    world.until(30_000, World::is_settled);
    assert_eq!(["db/0", "db/1", "db/2"].map(|replica| origins(&world, replica)), [vec![snapshot], vec![], vec![]]);
    for replica in ["db/0", "db/1", "db/2"] {
        assert_eq!(orphans(&world, replica), [OrphanReason::Replaced]);
    }

    let previous = world.state.volumes.of(&owner("db/1"))[0].clone();
    world.propose(Command::Scale { at: world.time(), service: name("db"), replicas: Some(0) });
    world.run(1_000);
    let mut choice =
        VolumeChoice { owner: owner("db/1"), node: previous.node, id: Some(previous.id), allow_outdated: false };
    assert_refused(
        volumes::step(&mut world, VolumeStep::Use(choice.clone())),
        "older than those of the other replicas",
    );
    choice.allow_outdated = true;
    assert!(matches!(volumes::step(&mut world, VolumeStep::Use(choice)), Applied::Done(_)));
    assert_eq!(world.state.volumes.members(&name("db")).len(), 1, "the restore is undone for all");
}

#[test]
fn a_store_is_restored_while_a_node_is_lost_but_not_with_other_immutable_settings() {
    let backed_up = |service| Service { backups: [(name("data"), Some(to_directory("/a")))].into(), ..service };
    let mut other = backed_up(members("v1", 1));
    other.unit.store.as_mut().unwrap().immutable.insert("format".into(), "2".into());
    let mut world = World::settled(&spec(3, &[("db", backed_up(members("v1", 3))), ("other", other)]));
    let snapshot = back_up(&mut world, "db").unwrap();
    assert_impossible(&world, RestoreRequest { from: Some(owner("db")), ..latest("other") }, r#"format = "1""#);
    let node = world.node_of("db/0").unwrap();
    lose(&mut world, &node);
    begin(&mut world, latest("db"));
    world.until(10_000, |world| phase(world, "db") == RestorePhase::Done && world.healthy("db") >= 2);
    assert_eq!(origins(&world, "db/1"), [snapshot]);
}

#[test]
fn several_volumes_return_to_one_instant_and_those_without_backups_are_named() {
    let mut db = database(1, to_directory("/a"));
    db.unit.volumes.extend(["index", "tmp", "wal"].map(|key| (name(key), Volume::default())));
    db.backups.extend(["index", "wal"].map(|key| (name(key), Some(to_directory("/a")))));
    let mut world = World::settled(&spec(2, &[("db", db)]));
    let first = back_up(&mut world, "db/0").unwrap();
    back_up(&mut world, "db/0").unwrap();
    let node = other_node(&world, "db/0");
    let wanted = RestoreRequest { snapshot: Some(first.to_string()), node: Some(node.clone()), ..latest("db/0") };
    let plan = plan_restore(&world.state, wanted.clone(), world.time()).unwrap();
    let preview = view::restore_preview(&world.state, &plan).unwrap();
    assert_eq!(preview.emptied, [(owner("db/0"), name("tmp"))]);
    let snapshots: Vec<_> = preview.volumes.into_iter().map(|volume| volume.snapshot.unwrap()).collect();
    assert!(snapshots.iter().all(|snapshot| snapshot.time == snapshots[0].time));
    restore(&mut world, wanted).unwrap();
    assert_eq!(origins(&world, "db/0"), [first, snapshots[1].id.clone(), snapshots[2].id.clone()]);
    assert_eq!((world.node_of("db/0"), orphans(&world, "db/0").len()), (Some(node), 4));
}

#[test]
fn a_cancelled_restore_changes_nothing_even_if_its_volume_is_complete() {
    let mut world = World::settled(&one_database(2, BackupPolicy::default()));
    let before = data_of(&world, "db/0");
    back_up(&mut world, "db/0").unwrap();
    begin(&mut world, latest("db/0"));
    world.until(5_000, |world| world.healthy("db") == 0);
    step(&mut world, BackupStep::Cancel(owner("db/0")));
    world.run(5_000);
    assert_eq!(data_of(&world, "db/0"), before);
    assert_eq!(orphans(&world, "db/0"), [OrphanReason::RestoreAborted]);
    assert_eq!(conditions(&world), []);
}

#[test]
fn a_restore_excludes_moves_and_fails_with_its_node() {
    let mut declared = one_database(3, BackupPolicy::default());
    declared.nodes.get_mut("n3").unwrap().machine.cpu = Cpu::from_millis(100);
    let mut world = World::settled(&declared);
    back_up(&mut world, "db/0").unwrap();
    assert_impossible(&world, RestoreRequest { node: Some(name("n3")), ..latest("db/0") }, "db/0 cannot run on");
    let node = other_node(&world, "db/0");
    world.restic.is_slow = true;
    begin(&mut world, RestoreRequest { node: Some(node.clone()), ..latest("db/0") });
    let move_to = |node: &Name| VolumeStep::Move { owner: owner("db/0"), node: node.clone() };
    assert_refused(volumes::step(&mut world, move_to(&node)), "is being restored");
    assert_impossible(&world, latest("db"), "is being restored");
    lose(&mut world, &node);
    assert_condition(&world, "the restore of db/0 failed, and its volumes are unchanged");
    assert_eq!(world.healthy("db"), 1);
    step(&mut world, BackupStep::Cancel(owner("db")));
    assert!(!conditions(&world).contains(&ConditionKind::RestoreFailed));
    volumes::step(&mut world, move_to(&name("n3")));
    assert_impossible(&world, latest("db"), "n3");
}

#[test]
fn a_cancel_that_names_the_service_ends_the_restore_of_its_replica() {
    let mut world = World::settled(&one_database(1, to_directory("/a")));
    back_up(&mut world, "db/0").unwrap();
    world.restic.is_slow = true;
    begin(&mut world, latest("db/0"));
    world.run(1_000);
    assert!(matches!(step(&mut world, BackupStep::Cancel(owner("db"))), Applied::Done(_)));
    world.restic.is_slow = false;
    world.run(5_000);
    assert_eq!(origins(&world, "db/0"), []);
}

#[test]
fn a_restore_into_another_namespace_needs_access_to_both() {
    let in_namespace = |namespace, service| Service { namespace: Some(name(namespace)), ..service };
    let source = in_namespace("shop", database(1, BackupPolicy::default()));
    let mut world = World::settled(&spec(2, &[("shop/db", source), ("lab/copy", in_namespace("lab", store("v1", 1)))]));
    let snapshot = back_up(&mut world, "shop/db").unwrap();
    let wanted = RestoreRequest { from: Some(owner("shop/db")), ..latest("lab/copy") };
    let at = world.time();
    let plan = plan_restore(&world.state, wanted.clone(), at).unwrap();
    let command = Command::Backup { at, step: BackupStep::Restore(Box::new(plan)) };
    let is_allowed = |namespaces: &[&str]| {
        let namespaces = namespaces.iter().map(|namespace| name(namespace)).collect();
        let text = String::new;
        let author = Author { at, actor: text(), from: text(), operation: text(), subject: text(), namespaces };
        world.state.check_author(&command, &author).is_ok()
    };
    assert!(!is_allowed(&["shop"]) && !is_allowed(&["lab"]) && is_allowed(&["shop", "lab"]));
    restore(&mut world, wanted).unwrap();
    assert_eq!(origins(&world, "lab/copy/0"), [snapshot]);
    assert_eq!(origins(&world, "shop/db/0"), []);
    assert_eq!(backups(&world, "lab/copy").repositories, []);
}

#[test]
fn a_group_leaves_a_lost_node_together() {
    let media = Volume { shared: Some(name("media")), ..Volume::default() };
    let mut db = database(1, to_directory("/a"));
    db.unit.volumes.insert(name("media"), media.clone());
    let mut web = database(2, to_directory("/a"));
    web.unit.volumes.insert(name("data"), media);
    let mut world = World::settled(&spec(3, &[("db", db), ("web", web)]));
    let own = back_up(&mut world, "db/0").unwrap();
    let shared = back_up(&mut world, "shared:media").unwrap();
    let elsewhere = RestoreRequest { node: Some(other_node(&world, "db/0")), ..latest("shared:media") };
    assert_impossible(&world, elsewhere, "must stay on");
    restore(&mut world, latest("shared:media")).unwrap();
    assert_eq!(origins(&world, "db/0"), std::slice::from_ref(&shared));

    let home = world.node_of("db/0").unwrap();
    lose(&mut world, &home);
    restore(&mut world, latest("shared:media")).unwrap();
    assert_eq!(origins(&world, "db/0"), [own, shared.clone()]);
    assert_eq!(origins(&world, "web/1"), [shared]);
}

#[test]
fn an_idle_job_is_restored_on_another_node() {
    let mut declared = one_database(3, to_directory("/a"));
    let Service { unit, backups, .. } = database(1, to_directory("/a"));
    let schedule = Some(BackupPolicy::default().schedule);
    declared.jobs.insert(name("report"), Job { backups, schedule, ..Job::new(unit) });
    let mut world = World::settled(&declared);
    back_up(&mut world, "db/0").unwrap();
    let node = other_node(&world, "db/0");
    restore(&mut world, RestoreRequest { from: Some(owner("db")), node: Some(node.clone()), ..latest("report") })
        .unwrap();
    let snapshot = back_up(&mut world, "report").unwrap();
    lose(&mut world, &node);
    restore(&mut world, latest("report")).unwrap();
    let volume = world.state.volumes.attached(&owner("report")).next().unwrap();
    assert_ne!(volume.node, node);
    assert_eq!(world.restic.restored[&volume.id], snapshot);
}

#[test]
fn a_restored_cluster_finds_snapshots_that_its_state_lacks() {
    let mut world = World::settled(&one_database(1, to_directory("/a")));
    back_up(&mut world, "db/0").unwrap();
    let mut stale = world.state.clone();
    let newest = back_up(&mut world, "db/0").unwrap();
    stale.reset_after_restore("s1", world.time());
    world.state = stale;
    world.change_leader();
    assert_refused(request(&mut world, "db", BackupKind::Backup), "backups are paused");
    assert_impossible(&world, latest("db"), "`icefield volume resume`");
    world.agents.insert(name("n1"), Agent::new());
    world.until(10_000, |world| world.status().backups[0].lost);
    assert!(world.state.recovery.is_some());
    restore(&mut world, latest("db")).unwrap();
    assert_eq!(origins(&world, "db/0"), [newest]);
}

#[test]
fn a_volume_without_backups_keeps_its_data_on_the_same_node() {
    let mut db = database(1, to_directory("/a"));
    db.unit.volumes.insert(name("tmp"), Volume::default());
    let mut world = World::settled(&spec(1, &[("db", db)]));
    let before = data_of(&world, "db/0");
    back_up(&mut world, "db/0").unwrap();
    restore(&mut world, latest("db/0")).unwrap();
    let after = data_of(&world, "db/0");
    assert!(after[0] != before[0] && after[1] == before[1], "{before:?} {after:?}");
}

#[test]
fn a_lost_disk_is_restored_to_the_last_instant_that_all_backups_have() {
    let mut db = database(1, to_directory("/a"));
    db.unit.volumes.extend(["tmp", "wal"].map(|key| (name(key), Volume::default())));
    db.backups.insert(name("wal"), Some(to_directory("/a")));
    let mut world = World::settled(&spec(1, &[("db", db)]));
    let complete = back_up(&mut world, "db/0").unwrap();
    back_up(&mut world, "db/0").unwrap();
    let wal = backups(&world, "db/0").repositories[1].id;
    world.restic.repositories.get_mut(&wal).unwrap().remove(0);
    let preview = |world: &World| {
        let plan = plan_restore(&world.state, latest("db"), world.time()).unwrap();
        view::restore_preview(&world.state, &plan).unwrap()
    };
    assert_eq!(preview(&world).unchanged, [(owner("db/0"), name("tmp"))]);

    world.agents.get_mut("n1").unwrap().disk.clear();
    world.until(10_000, |world| world.status().backups.iter().all(|volume| volume.lost));
    assert_condition(&world, "`icefield backup restore db/0` restores its last backup");
    assert_eq!(preview(&world).emptied, [(owner("db/0"), name("tmp"))]);
    restore(&mut world, latest("db")).unwrap();
    assert_eq!(origins(&world, "db/0")[0], complete);
}

#[test]
fn a_volume_beside_its_backups_is_soon_backed_up_elsewhere() {
    let mut world = World::settled(&one_database(2, BackupPolicy::default()));
    back_up(&mut world, "db/0").unwrap();
    let node = holder(&world);
    restore(&mut world, RestoreRequest { node: Some(node.clone()), ..latest("db") }).unwrap();
    world.stall(600_000);
    world.until(5_000, |world| holder(world) != node);
}

/// Finishes the backup of the control plane, which must be due.
fn back_up_control_plane(world: &mut World, error: Option<&str>) {
    let at = world.time();
    let run = world.state.due_cluster_backup(at).unwrap();
    let snapshot =
        error.is_none().then(|| ClusterSnapshot { id: "0123abcd".into(), time: at, bytes: 1, missing_packages: 0 });
    let error = error.map(|error| error.to_owned().into());
    world.propose(Command::DisasterRecovery { at, step: DisasterRecoveryStep::Finish { run, snapshot, error } });
}

#[test]
fn a_backup_is_confirmed_only_once_a_restored_cluster_would_find_it() {
    let mut declared = one_database(1, BackupPolicy::default());
    declared.backup = Some(Box::new(to_directory("/a")));
    let mut world = World::settled(&declared);
    back_up_control_plane(&mut world, None);
    request(&mut world, "db", BackupKind::Backup);
    world.until(5_000, |world| backups(world, "db").volumes[0].latest.is_some());
    assert!(backups(&world, "db").volumes[0].tasks[0].waits_for.as_ref().unwrap().contains("control plane"));

    back_up_control_plane(&mut world, Some("full"));
    assert_eq!(back_up(&mut world, "db"), Err(BackupCause::Other));
    assert_eq!(backups(&world, "db").repositories[0].snapshots.len(), 2, "the volume's backups continue");

    world.stall(60_000);
    back_up_control_plane(&mut world, None);
    back_up(&mut world, "db").unwrap();
    assert_eq!(world.state.due_cluster_backup(world.time()), None);
}

#[test]
fn a_move_onto_the_target_node_starts_a_backup_and_leaves_a_copy_to_return_to() {
    const HINT: &str = "--allow-outdated` continues with an older copy";
    let mut world = World::settled(&one_database(2, BackupPolicy::default()));
    back_up(&mut world, "db/0").unwrap();
    let node = holder(&world);
    world.restic.is_slow = true;
    volumes::move_volumes(&mut world, "db/0", &node);
    world.until(30_000, |world| holder(world) != node && world.healthy("db") == 1);

    lose(&mut world, &node);
    assert_condition(&world, HINT);
    assert!(world.status().conditions.iter().all(|condition| !condition.to_string().contains("backup restore")));
    let plan = plan_restore(&world.state, latest("db"), world.time()).unwrap();
    assert!(view::restore_preview(&world.state, &plan).unwrap_err().to_string().contains(HINT));
}

#[test]
fn the_hints_for_a_lost_node_name_the_restore() {
    const HINT: &str = "`icefield backup restore db/0` restores its last backup";
    let mut declared = one_database(2, to_directory("/a"));
    let mut world = World::settled(&declared);
    back_up(&mut world, "db/0").unwrap();
    let home = world.node_of("db/0").unwrap();
    lose(&mut world, &home);
    assert_condition(&world, "`icefield backup restore OWNER`");
    assert_condition(&world, HINT);
    declared.nodes.remove(&home);
    let unplaced = format!("{:?}", view::plan_report(&world.state, &declared.resolve()).unplaced);
    assert!(unplaced.contains(HINT) && !unplaced.contains("give up"), "{unplaced}");
}
