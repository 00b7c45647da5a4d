use icefield_api::ConditionKind;
use icefield_plan::Preparation;
use icefield_spec::{BackupPolicy, BackupTarget, Schedule, Spec, Volume, VolumeSource};

use super::*;
use crate::Command;
use crate::state::sample::{Sample, name, replica, spec, time};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

/// Returns a spec with hourly backups to `path`, and a test restore at 05:00.
fn backed_up(path: &str, release: &str) -> Spec {
    let schedule = |cron: &str| Schedule { cron: cron.into(), ..BackupPolicy::default().schedule };
    let policy = BackupPolicy {
        schedule: schedule("0 * * * *"),
        verify: Some(schedule("0 5 * * *")),
        target: Some(BackupTarget::Directory { path: path.into() }),
        ..BackupPolicy::default()
    };
    Spec { backup: Some(policy.into()), ..spec(&["n1"], &[("web", release, 1)]) }
}

fn apply_step(sample: &mut Sample, at: u64, step: DisasterRecoveryStep) {
    sample.command(Command::DisasterRecovery { at: time(at), step });
}

fn finish(sample: &mut Sample, at: u64, run: ClusterBackupRun, error: Option<&str>) {
    let is_taken = run.kind == ClusterBackupKind::Backup && error.is_none();
    let snapshot =
        is_taken.then(|| ClusterSnapshot { id: "0123abcd".into(), time: time(at), bytes: 1, missing_packages: 0 });
    let error = error.map(|error| error.to_owned().into());
    apply_step(sample, at, DisasterRecoveryStep::Finish { run, snapshot, error });
}

/// Finishes the run that is due, and returns it.
fn run_due(sample: &mut Sample, at: u64, error: Option<&str>) -> Option<ClusterBackupRun> {
    let run = sample.state.due_cluster_backup(time(at))?;
    finish(sample, at, run.clone(), error);
    Some(run)
}

fn conditions(sample: &Sample, at: u64) -> Vec<ConditionKind> {
    sample.state.disaster_recovery_conditions(time(at)).iter().map(|condition| condition.kind).collect()
}

#[test]
fn backups_follow_the_schedule_and_changes() {
    let mut sample = Sample::with(&["n1"], &backed_up("/a", "1"));
    assert!(run_due(&mut sample, MINUTE, None).is_some());
    assert_eq!(run_due(&mut sample, HOUR - 1, None), None);
    assert!(run_due(&mut sample, HOUR, None).unwrap().applies_retention);
    sample.apply(&backed_up("/a", "2"));
    assert_eq!(run_due(&mut sample, HOUR + 1, None), None, "changes are batched");
    assert!(!run_due(&mut sample, HOUR + MINUTE, None).unwrap().applies_retention);
    let kinds: Vec<_> = (0..3).filter_map(|_| run_due(&mut sample, 5 * HOUR, None)).map(|run| run.kind).collect();
    assert_eq!(kinds, [ClusterBackupKind::Verify, ClusterBackupKind::Backup]);
}

#[test]
fn a_run_does_not_cover_what_happens_after_it_began() {
    let changes: [fn(&mut Sample); 3] = [
        |sample| apply_step(sample, MINUTE, DisasterRecoveryStep::Request(ClusterBackupKind::Backup)),
        |sample| sample.apply(&backed_up("/a", "2")),
        |sample| sample.apply(&backed_up("/b", "1")),
    ];
    for change in changes {
        let mut sample = Sample::with(&["n1"], &backed_up("/a", "1"));
        let run = sample.state.due_cluster_backup(time(MINUTE)).unwrap();
        change(&mut sample);
        finish(&mut sample, MINUTE, run, None);
        assert!(run_due(&mut sample, 2 * MINUTE, None).is_some());
        assert_eq!(run_due(&mut sample, 3 * MINUTE, None), None);
    }
}

#[test]
fn missing_packages_alert_until_a_backup_is_complete() {
    let mut sample = Sample::with(&["n1"], &backed_up("/a", "1"));
    let run = sample.state.due_cluster_backup(time(MINUTE)).unwrap();
    let snapshot = Some(ClusterSnapshot { id: "0123abcd".into(), time: time(MINUTE), bytes: 1, missing_packages: 2 });
    apply_step(&mut sample, MINUTE, DisasterRecoveryStep::Finish { run, snapshot, error: None });
    assert!(conditions(&sample, MINUTE).contains(&ConditionKind::BackupFailed));
    assert_eq!(run_due(&mut sample, HOUR - 1, None), None, "retries would push out complete snapshots");
    run_due(&mut sample, HOUR, None);
    assert!(!conditions(&sample, HOUR).contains(&ConditionKind::BackupFailed));
}

#[test]
fn failures_alert_and_are_retried_with_backoff() {
    use ConditionKind::{BackupFailed, BackupOverdue, RecoveryKeyNotExported};
    let mut sample = Sample::with(&["n1"], &backed_up("/a", "1"));
    run_due(&mut sample, MINUTE, None);
    let attempts: Vec<_> =
        (60..90).filter(|minute| run_due(&mut sample, minute * MINUTE, Some("full")).is_some()).collect();
    assert_eq!(attempts, [60, 61, 62, 64, 68, 76]);
    assert_eq!(conditions(&sample, 2 * HOUR - 1), [RecoveryKeyNotExported, BackupFailed]);
    assert_eq!(conditions(&sample, 2 * HOUR), [RecoveryKeyNotExported, BackupFailed, BackupOverdue]);
    run_due(&mut sample, 2 * HOUR, None);
    assert_eq!(conditions(&sample, 2 * HOUR), [RecoveryKeyNotExported]);
}

fn with_volume(source: VolumeSource) -> Sample {
    let mut spec = backed_up("/a", "1");
    spec.services.get_mut("web").unwrap().unit.volumes.insert(name("data"), Volume { source, ..Volume::default() });
    let mut sample = Sample::with(&["n1"], &spec);
    sample.place("web/0", "n1");
    sample
}

fn restore_on_new_machine(sample: &mut Sample) {
    sample.state.abandon_machines(time(MINUTE));
    sample.state.reset_after_restore("s1", time(MINUTE));
    sample.register("n1", "10.9.9.9");
}

#[test]
fn a_volume_that_was_new_at_the_backup_is_not_created_again() {
    let preparation = |sample: &Sample| {
        let config = sample.state.node_config(&name("n1")).unwrap().config;
        config.replicas[&replica("web/0")].volumes["data"].preparation
    };
    let mut sample = with_volume(VolumeSource::Host);
    assert_eq!(preparation(&sample), Some(Preparation::Create));
    restore_on_new_machine(&mut sample);
    assert_eq!(preparation(&sample), None);
}

#[test]
fn a_standby_writes_to_neither_backups_nor_shared_storage() {
    let replicas = |sample: &Sample| sample.state.node_config(&name("n1")).unwrap().config.replicas.len();
    let mut sample = with_volume(VolumeSource::Nfs {
        server: "nas".into(),
        path: "/data".into(),
        options: String::new(),
        shared: true,
    });
    restore_on_new_machine(&mut sample);
    apply_step(&mut sample, MINUTE, DisasterRecoveryStep::Request(ClusterBackupKind::Backup));
    assert_eq!(run_due(&mut sample, 9 * HOUR, None), None);
    assert_eq!(replicas(&sample), 0);
    assert_eq!(conditions(&sample, 9 * HOUR), [ConditionKind::Standby]);

    let generation = sample.generation("n1");
    apply_step(&mut sample, 9 * HOUR, DisasterRecoveryStep::Promote);
    assert!(run_due(&mut sample, 9 * HOUR, None).is_some());
    assert_eq!(replicas(&sample), 1);
    assert!(sample.generation("n1") > generation);
}
