//! Runs fixed and fresh seeds, and checks that runs with a planted fault fail.

use std::collections::BTreeSet;
use std::ops::Range;
use std::thread::available_parallelism;

use icefield_sim::warnings::{self, Reaction, Scenario};
use icefield_sim::{Outcome, Setup, Tally, restores, run};

fn threads() -> usize {
    available_parallelism().map_or(1, usize::from)
}

#[expect(clippy::print_stdout, reason = "the log of a run shows what it has covered")]
fn assert_invariants_hold(seeds: Range<u64>) {
    let tally = Tally::of(seeds.clone(), Setup::default(), threads());
    let hours = tally.virtual_ms as f64 / 3_600e3;
    println!("seeds {seeds:?}: {hours:.1} virtual hours, {} commits, {:?}", tally.commits, tally.faults);
    assert_eq!(tally.seeds, seeds.end - seeds.start);
    let failures: Vec<String> = tally.failures.iter().map(ToString::to_string).collect();
    assert!(failures.is_empty(), "{} seeds failed\n{}", failures.len(), failures.join("\n\n"));
}

#[test]
fn whatever_fails_no_invariant_is_broken() {
    assert_invariants_hold(0..20);
}

#[test]
fn a_failover_from_a_draining_node_is_not_blamed_on_the_drain() {
    assert_invariants_hold(1_798_750_504_101..1_798_750_504_102);
}

fn assert_deterministic(seeds: Range<u64>) {
    let mut previous = None;
    for seed in seeds {
        let outcome = run(seed, Setup::default());
        assert_eq!(outcome, run(seed, Setup::default()));
        assert_ne!(previous.as_ref(), Some(&outcome.trace), "another seed gives another run");
        previous = Some(outcome.trace);
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    assert_deterministic(0..2);
}

#[test]
fn replicas_leave_machines_that_report_errors_before_they_fail() {
    let scenario = Scenario { seed: 1, failures: 8, announced: 1.0, false_alarms: 0.0 };
    let [ignored, avoided] =
        [Reaction::Ignore, Reaction::Avoid].map(|reaction| warnings::run(&scenario, reaction).unwrap());
    assert!(ignored.interrupted > 20 && ignored.moves >= ignored.interrupted, "{ignored:?}");
    assert!(avoided.interrupted < ignored.interrupted / 2, "{avoided:?}, {ignored:?}");
}

fn assert_data_survives_restores(seeds: Range<u64>) {
    let mut faults = BTreeSet::new();
    let failures: Vec<String> =
        seeds.filter_map(|seed| restores::run(seed).map(|had| faults.extend(had)).err()).collect();
    assert!(failures.is_empty(), "{} seeds failed\n{}", failures.len(), failures.join("\n\n"));
    for fault in ["restore", "move", "move cancelled", "service dropped", "node dropped", "disk missing"] {
        assert!(faults.contains(fault), "no seed had this fault: {fault}");
    }
}

#[test]
fn a_database_never_runs_on_older_data_whatever_is_restored_or_applied() {
    assert_data_survives_restores(0..100);
    // In these, the node with the data is absent and undeclared after a restore.
    for seed in [973, 1_857, 3_481, 3_636, 3_882] {
        restores::run(seed).unwrap();
    }
    // In these, a second restore goes back to the history that the first one has abandoned.
    for seed in [474, 2_212] {
        restores::run(seed).unwrap();
    }
}

fn assert_volumes_are_restored_exactly(seeds: Range<u64>) {
    let faults: BTreeSet<_> = seeds.flat_map(|seed| restores::volume_backups::run(seed).unwrap()).collect();
    for fault in ["restore", "restore elsewhere", "cancelled", "move", "power cut", "partition", "new leader"] {
        assert!(faults.contains(fault), "no seed had this fault: {fault}");
    }
}

#[test]
fn a_replica_has_all_its_writes_or_exactly_a_restored_snapshot() {
    assert_volumes_are_restored_exactly(0..12);
}

#[test]
fn a_replica_whose_move_was_aborted_counts_as_available_only_once_it_is_reported_again() {
    restores::stores::run(65).unwrap();
}

#[test]
fn a_store_does_not_shrink_to_a_primary_that_has_just_died() {
    restores::stores::run(546).unwrap();
}

fn assert_stores_keep_their_writes(seeds: Range<u64>) {
    let faults: BTreeSet<_> = seeds.flat_map(|seed| restores::stores::run(seed).unwrap()).collect();
    for fault in ["one replica", "three replicas", "drain", "restart of one", "move", "power cut", "release"] {
        assert!(faults.contains(fault), "no seed had this fault: {fault}");
    }
}

#[test]
fn a_store_keeps_one_lineage_and_its_disruption_budget() {
    assert_stores_keep_their_writes(0..12);
    // An undo while the store was stopped.
    restores::stores::run(53).unwrap();
}

/// These run hundreds of seeds each, so they are built with optimisation.
mod platforms {
    use super::*;

    #[test]
    fn data_survives_five_thousand_seeds_of_restores() {
        assert_data_survives_restores(0..5_000);
    }

    #[test]
    fn a_thousand_seeds_restore_volumes_exactly() {
        assert_volumes_are_restored_exactly(0..1_000);
    }

    #[test]
    fn a_thousand_seeds_keep_the_writes_of_a_store() {
        assert_stores_keep_their_writes(0..1_000);
    }

    #[test]
    fn a_thousand_fixed_seeds_break_no_invariant() {
        assert_invariants_hold(0..1_000);
    }

    #[test]
    fn five_thousand_fresh_seeds_break_no_invariant() {
        let first = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() * 5_000;
        assert_invariants_hold(first..first + 5_000);
    }

    #[test]
    fn two_lagging_servers_learn_of_a_leader_that_joined_meanwhile() {
        for seed in [8_993_859_971_111, 8_993_859_971_992] {
            assert_invariants_hold(seed..seed + 1);
        }
    }

    #[test]
    fn a_server_that_restarts_while_it_joins_finds_the_successors_of_the_founders() {
        assert_invariants_hold(8_995_292_091_826..8_995_292_091_827);
    }

    #[test]
    fn a_blue_green_rollout_drops_the_unplaced_stand_in_of_a_restart() {
        assert_invariants_hold(8_993_859_971_064..8_993_859_971_065);
    }

    #[test]
    fn a_new_leader_replaces_the_replicas_that_the_last_one_advanced() {
        assert_invariants_hold(8_995_409_017_027..8_995_409_017_028);
    }

    #[test]
    fn a_move_to_a_node_with_the_copy_of_a_cancelled_move_is_aborted() {
        for seed in [8_993_987_862_441, 8_993_987_864_301] {
            assert_invariants_hold(seed..seed + 1);
        }
    }

    #[test]
    fn a_node_is_not_rebooted_on_an_outdated_report() {
        assert_invariants_hold(8_997_511_485_672..8_997_511_485_673);
    }

    #[test]
    fn ten_seeds_replay_identically() {
        assert_deterministic(0..10);
    }

    /// Runs seeds until this invariant is broken, and then repeats the failing seed.
    fn breaks(setup: Setup, invariant: &str) {
        let batches = (0..40).map(|number| Tally::of(number * 25..(number + 1) * 25, setup, threads()));
        let is_it =
            |outcome: &Outcome| outcome.failure.as_ref().is_some_and(|failure| failure.invariant.contains(invariant));
        let found = batches.flat_map(|tally| tally.failures).find(is_it);
        let found = found.expect("a broken world is seen to be broken");
        assert_eq!(found, run(found.seed, setup), "it replays identically");
        assert!(found.to_string().contains(&format!("--from {}", found.seed)), "{found}");
    }

    #[test]
    fn disks_that_sync_nothing_are_detected() {
        // The first broken invariant depends on the lost data.
        breaks(Setup { honest_disks: false, ..Setup::default() }, "");
    }

    #[test]
    fn reads_without_a_leadership_check_are_detected() {
        breaks(Setup { confirmed_reads: false, ..Setup::default() }, "reads are linearizable");
    }

    #[test]
    fn servers_that_promise_longer_leases_than_they_wait_for_are_detected() {
        breaks(Setup { kept_promises: false, ..Setup::default() }, "one holder of a singleton's lease");
    }

    #[test]
    fn premature_health_reports_are_detected() {
        breaks(Setup { honest_agents: false, ..Setup::default() }, "base rollouts respect max_unavailable");
    }

    #[test]
    fn agents_that_never_learn_of_other_servers_are_detected() {
        breaks(Setup { learning_agents: false, ..Setup::default() }, "no agent loses the cluster");
    }

    #[test]
    fn servers_that_believe_their_own_old_list_alone_are_detected() {
        breaks(Setup { learning_servers: false, ..Setup::default() }, "every joined server eventually becomes a voter");
    }
}
