//! Backups and restores of the database under load; see docs/backups.md.

use std::thread;

use icefield_lab::S3Server;

use super::{Disruption, Expected, Victim};
use crate::fleet::Fleet;
use crate::{Scenario, wait_for};

const CREATE: &str = "icefield backup create shop/db";
const VERIFY: &str = "icefield backup verify shop/db";
const RESTORE: &str = "icefield backup restore shop/db --yes";

/// A reason for a backup or a restore to fail.
#[derive(Debug, Clone, Copy)]
pub enum BackupFault {
    /// restic is killed in the middle of an upload.
    KilledBackup,
    /// restic is killed in the middle of a download.
    KilledRestore,
    /// The bucket exceeds its quota.
    FullTarget,
    /// The S3 server is down.
    UnreachableTarget,
    /// The cluster has a wrong secret key for the bucket.
    WrongCredentials,
    /// The repository's password was changed.
    WrongKey,
    /// The repository's pack files are corrupt.
    DamagedRepository,
}

pub(super) fn back_up(fleet: &Fleet) -> Expected {
    fleet.operator().run(CREATE);
    fleet.operator().run(VERIFY);
    restic(fleet, "restic check --read-data --no-lock");
    Disruption::None.without_event()
}

pub(super) fn restore_database(scenario: &mut Scenario, victim: Victim<'_>) -> Expected {
    let name = victim.name;
    let before_backup = scenario.client.acknowledged().last().copied().unwrap();
    scenario.fleet.operator().run(CREATE);
    scenario.fleet.machine(name).power_off();
    scenario.fleet.wait_for_status("the loss of the node", |status| status.check_node(name, "lost"));
    scenario.client.forget_writes_after(before_backup);

    let operator = scenario.fleet.operator();
    let output = operator.run(RESTORE);
    assert!(output.contains(" ago"), "the age of the data is missing: {output}");
    let amcheck = "/opt/run pg_amcheck --all --install-missing --heapallindexed";
    wait_for("pg_amcheck", || operator.try_run(&format!("icefield exec shop/reports -- {amcheck}")));

    // If the stale copy got any traffic, the writes that it acknowledged would be missing afterwards.
    scenario.fleet.machine(name).power_on();
    scenario.settle();
    scenario.fleet.machines[name].shell().run("ls /var/lib/icefield/agent/volumes/*/data/PG_VERSION");
    operator.run(&format!("icefield volume remove shop/db/0 {name} --yes"));
    Disruption::AllRequests.with_node_event(victim)
}

pub(super) fn inject(scenario: &mut Scenario, fault: BackupFault, victim: Victim<'_>) -> Expected {
    let operator = scenario.fleet.operator();
    operator.run(CREATE);
    match fault {
        BackupFault::KilledBackup => {
            operator.run("icefield exec shop/db -- sh -c 'head -c 8M /dev/urandom > $VOLUME_DATA/new-data'");
            kill_during_transfer(scenario, victim, CREATE, "backup-failed");
        }
        BackupFault::KilledRestore => kill_during_transfer(scenario, victim, RESTORE, "restore-failed"),
        BackupFault::FullTarget => {
            scenario.fleet.s3.set_full(true);
            expect_failure(scenario, CREATE, "full", "backup-failed");
            scenario.fleet.s3.set_full(false);
        }
        BackupFault::UnreachableTarget => {
            scenario.fleet.s3.stop();
            expect_failure(scenario, CREATE, "the target is unreachable", "backup-failed");
            scenario.fleet.s3.restart();
        }
        BackupFault::WrongCredentials => {
            scenario.fleet.set_secret("s3-key", "wrong");
            expect_failure(scenario, CREATE, "access to the target was denied", "backup-failed");
            scenario.fleet.set_secret("s3-key", S3Server::SECRET_KEY);
        }
        BackupFault::WrongKey => change_password(scenario),
        BackupFault::DamagedRepository => corrupt_packs(scenario),
    }
    // The snapshot from before the fault must still be restorable.
    operator.run(&format!("icefield backup cancel shop/db || true; {VERIFY}; {CREATE}; icefield cluster backup"));
    scenario.watchdog.wait_for_resolution(&["backup-failed", "backup-verify-failed", "restore-failed"]);
    Disruption::None.without_event()
}

/// Checks that `command` fails with `cause`, and that the status and an alert report it as `condition`.
fn expect_failure(Scenario { fleet, watchdog, .. }: &Scenario, command: &str, cause: &str, condition: &str) {
    let error = fleet.operator().try_run(command).expect_err("the fault was not noticed");
    eprintln!("  {error}");
    assert!(error.contains(cause), "the error does not say {cause:?}");
    fleet.wait_for_status("the condition", |status| status.check_condition(condition, cause));
    watchdog.wait_for_alert(condition);
}

fn kill_during_transfer(scenario: &Scenario, victim: Victim<'_>, command: &str, condition: &str) {
    let shell = scenario.fleet.machines[victim.name].shell();
    // The transfer between restic and its agent hangs after its first half megabyte, so it cannot finish before the signal.
    shell.run(
        "nft 'table ip stall {
            chain loopback {
                type filter hook output priority 0;
                ip daddr 127.0.0.1 tcp sport >= 32768 tcp dport >= 32768 quota over 512 kbytes counter drop;
            }
        }'",
    );
    thread::scope(|scope| {
        let kill = "nft list table ip stall | grep 'packets [1-9]'; pkill -KILL --exact restic";
        scope.spawn(move || wait_for("the transfer to hang", || shell.try_run(kill)));
        expect_failure(scenario, command, "interrupted", condition);
    });
    shell.run("nft delete table ip stall");
}

fn change_password(scenario: &Scenario) {
    let change = "restic key passwd --new-password-file password";
    restic(&scenario.fleet, &format!("echo other > password; {change}"));
    expect_failure(scenario, CREATE, "wrong key", "backup-failed");
    expect_failure(scenario, RESTORE, "wrong key", "restore-failed");
    restic(&scenario.fleet, &format!("echo $RESTIC_PASSWORD > password; RESTIC_PASSWORD=other {change}"));
}

fn corrupt_packs(scenario: &Scenario) {
    let fleet = &scenario.fleet;
    let repository = restic(fleet, "basename $RESTIC_REPOSITORY");
    let packs = restic(fleet, "restic list packs --quiet --no-lock");
    let invert_all_bits = || {
        for pack in packs.lines() {
            let key = format!("{}/data/{}/{pack}", repository.trim(), &pack[..2]);
            let inverted: Vec<u8> = fleet.s3.get(&key).iter().map(|byte| !byte).collect();
            fleet.s3.put(&key, &inverted);
        }
    };
    invert_all_bits();
    expect_failure(scenario, VERIFY, "the repository is damaged", "backup-verify-failed");
    expect_failure(scenario, RESTORE, "the repository is damaged", "restore-failed");
    invert_all_bits();
}

/// Runs a script on the laptop with restic's variables for the database's repository.
fn restic(fleet: &Fleet, script: &str) -> String {
    fleet.operator().run(&format!("eval \"$(icefield backup credentials shop/db)\"; {script}"))
}
