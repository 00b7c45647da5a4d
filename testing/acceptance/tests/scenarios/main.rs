//! The scenarios of the acceptance suite, and tests of its machines.

mod compose;
mod conditions;
mod debian;
mod floating_ip;
mod frameworks;
mod library;
mod network;
mod nixos;
mod recovery;
mod standby;
mod tutorial;
mod vps;

use icefield_acceptance::{Machine, Network, Operation, Scenario, Target, wait_for};

fn run(operations: impl IntoIterator<Item = Operation>) {
    let mut scenario = Scenario::start();
    for operation in operations {
        scenario.perform(operation);
    }
}

/// The tier `platforms` runs all operations.
#[test]
fn an_application_survives_power_cuts() {
    run([Operation::PowerCut(Target::Database), Operation::Blackout]);
}

#[test]
fn a_power_cut_loses_what_was_not_flushed() {
    let mut machine = Machine::new(&Network::new(), "one");
    // Anybody on the host may flush all disks at the wrong moment.
    wait_for("a power cut that loses data", || {
        machine.shell().run("rm -f flushed cached; echo data > flushed; sync flushed .; echo data > cached");
        machine.power_off();
        machine.power_on();
        assert_eq!(machine.shell().run("cat flushed"), "data\n");
        machine.shell().try_run("! grep data cached")
    });
}

mod platforms {
    use icefield_acceptance::BackupFault;

    use super::*;

    #[test]
    fn a_database_is_backed_up_under_load_and_outlives_its_machine() {
        run([
            Operation::BackUpDatabase,
            Operation::RestoreDatabase,
            Operation::MoveDatabase,
            Operation::BackUpDatabase,
        ]);
    }

    #[test]
    fn failed_backups_and_restores_alert_and_lose_nothing() {
        let faults = [
            BackupFault::KilledBackup,
            BackupFault::KilledRestore,
            BackupFault::WrongCredentials,
            BackupFault::WrongKey,
            BackupFault::DamagedRepository,
            BackupFault::FullTarget,
            BackupFault::UnreachableTarget,
        ];
        run(faults.map(Operation::BreakBackups).into_iter().chain([Operation::RestoreDatabase]));
    }

    #[test]
    fn a_database_keeps_its_writes_through_operator_errors_and_gray_failures() {
        run([
            Operation::RenameVolume,
            Operation::RestoreAfterMove,
            Operation::ChangeAddress(Target::Leader),
            Operation::StallLeaderDisk,
            Operation::HideVolumes,
            Operation::SuspendAgent,
            Operation::UndeclareDatabaseNode,
            Operation::LoseQuorum(Target::Other),
            Operation::LateCrash,
            Operation::Rollback,
        ]);
    }

    #[test]
    fn an_application_survives_an_upgrade_to_the_next_release_and_back() {
        run([Operation::UpgradeTo(icefield_acceptance::build_next_release().leak())]);
    }

    #[test]
    fn an_application_survives_all_operations_with_seed_1() {
        run(Operation::shuffled(1));
    }

    #[test]
    fn an_application_survives_all_operations_with_seed_2() {
        run(Operation::shuffled(2));
    }

    #[test]
    fn an_application_survives_all_operations_with_seed_3() {
        run(Operation::shuffled(3));
    }
}
