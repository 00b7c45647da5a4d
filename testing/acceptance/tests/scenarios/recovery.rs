//! The drill of docs/disaster-recovery.md.

mod platforms {
    use icefield_acceptance::{Operation, Scenario};

    #[test]
    fn the_application_comes_back_after_all_machines_are_destroyed() {
        let mut scenario = Scenario::start();
        // The recovery key was exported before.
        scenario.perform(Operation::RotateCa);
        scenario.rehearse_recovery();
        scenario.recover_from_total_loss();
    }
}
