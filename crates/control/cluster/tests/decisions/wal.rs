//! The archiving of PostgreSQL's WAL, and restores to a point in time.

use icefield_api::{BackupKind, RestoreRequest, WalRange, WalReport, WalSegment};
use icefield_cluster::reconcile::plan_restore;
use icefield_cluster::view::restore_preview;
use icefield_plan::{RecoveryTarget, RepositoryAccess, SnapshotId};
use icefield_spec::{BackupPolicy, Dump, DumpFormat, Millis, Retention, Timestamp};

use crate::backup_restores::latest;
use crate::backups::{back_up, one_database, request, tasks_after};
use crate::volumes::assert_condition;
use crate::world::World;

const HOUR: Millis = Millis::new(3_600_000);

fn postgres(keep: Retention) -> World {
    let dump = Some(Dump { command: vec!["pg_basebackup".into()], format: DumpFormat::Postgres });
    World::settled(&one_database(2, BackupPolicy { dump, keep, verify: None, ..BackupPolicy::default() }))
}

/// Makes the next base backup end with the segment `number`, and have an hour of WAL after it.
fn expect_base(world: &mut World, number: u64) {
    let (base, from) = (WalSegment { lineage: 1, number, timeline: 1 }, world.time());
    world.restic.wal = Some(WalRange { base, from, until: Some(from + HOUR) });
}

fn report(world: &mut World, change: impl FnOnce(&mut WalReport)) {
    let node = world.node_of("db/0").unwrap();
    let mut report =
        WalReport::new(*world.state.node_config(&node).unwrap().config.backups.archives.keys().next().unwrap());
    change(&mut report);
    world.agents.get_mut(&node).unwrap().archives = vec![report];
    world.run(2_000);
}

#[test]
fn a_node_may_add_only_wal_between_backups() {
    let mut world = postgres(Retention::DEFAULT);
    let home = world.node_of("db/0").unwrap();
    let planned = |world: &World, node| world.state.node_config(node).unwrap().config.backups.clone();
    assert!(planned(&world, &home).is_empty());
    back_up(&mut world, "db/0").unwrap();
    let id = planned(&world, &home).archives.into_values().next().unwrap().id;
    let holder = world.agents.keys().find(|node| **node != home).unwrap();
    assert_eq!(planned(&world, holder).grants[&id], [(home.clone(), RepositoryAccess::Archive)].into());
    assert!(world.state.task_repository(holder, id).is_none());

    world.apply(&one_database(2, BackupPolicy::default()));
    assert!(world.agents.keys().all(|node| world.state.node_config(node).unwrap().config.backups.is_empty()));
}

#[test]
fn a_gap_alerts_and_like_a_new_lineage_brings_one_base_backup() {
    let mut world = postgres(Retention::DEFAULT);
    expect_base(&mut world, 1);
    back_up(&mut world, "db/0").unwrap();
    let since = world.time();
    report(&mut world, |report| report.waiting_since = Some(since));
    assert_eq!(tasks_after(&mut world, 15), 0);
    assert_condition(&world, "the WAL of db/0 has been waiting");

    let now = world.time();
    report(&mut world, |report| report.dropped_at = Some(now));
    assert_condition(&world, "was dropped");
    assert_eq!([5, 6, 15].map(|minutes| tasks_after(&mut world, minutes)), [0, 1, 0]);
    assert!(world.status().conditions.is_empty());

    let now = world.time();
    report(&mut world, |report| report.lineage = Some(now.millis()));
    assert_eq!([5, 6, 15].map(|minutes| tasks_after(&mut world, minutes)), [0, 1, 0]);
}

#[test]
fn a_time_gets_the_base_backup_before_it_unless_it_is_out_of_range() {
    let mut world = postgres(Retention::DEFAULT);
    let [(first, start), (second, later)] = [1, 2].map(|number| {
        expect_base(&mut world, number);
        let taken = (back_up(&mut world, "db/0").unwrap(), world.time());
        tasks_after(&mut world, 70);
        taken
    });
    request(&mut world, "db/0", BackupKind::List);
    world.run(2_000);
    let choose = |time: Timestamp| -> Result<SnapshotId, String> {
        let wanted = RestoreRequest { at: Some(RecoveryTarget::Time(time)), ..latest("db/0") };
        let plan = plan_restore(&world.state, wanted, world.time()).map_err(|error| error.message)?;
        Ok(restore_preview(&world.state, &plan)
            .map_err(|error| error.to_string())?
            .volumes
            .remove(0)
            .snapshot
            .unwrap()
            .id)
    };
    assert_eq!([start, later].map(|time| choose(time + HOUR / 2)), [Ok(first), Ok(second)]);
    for (time, error) in
        [(Timestamp::EPOCH, "it is before snapshot"), (start + HOUR, "has a gap"), (later + HOUR * 9, "future")]
    {
        assert!(choose(time).unwrap_err().contains(error), "{error}");
    }
}

#[test]
fn wal_is_kept_for_as_long_as_daily_snapshots() {
    let mut world = postgres(Retention { daily: 2, monthly: 3, ..Retention::NONE });
    world.restic.is_pruning_slowly = true;
    for number in 1..=3 {
        expect_base(&mut world, number);
        assert_eq!(tasks_after(&mut world, 24 * 60), 1);
    }
    assert_eq!(world.state.retention_tasks()[0].oldest_base(|_| true).unwrap().number, 2);
}
