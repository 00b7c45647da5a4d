//! Benchmarks that double as tests: `icefield-bench` runs them on the real binary. Only behaviour counts here, not speed or memory.

use std::process::Command;

use icefield_lab::require;
use serde_json::Value;

/// Runs a subcommand of `icefield-bench` and returns its report, even if it misses a goal.
fn measure(arguments: &[&str]) -> Value {
    // While the disk writes what was just built, a server can wait seconds for its log.
    assert!(Command::new("sync").status().unwrap().success());
    let mut command = Command::new(env!("CARGO_BIN_EXE_icefield-bench"));
    if arguments[0] == "abuse" {
        // The legitimate clients do not retry, so any disk stall would be blamed on the attackers.
        command.env("TMPDIR", "/dev/shm");
    }
    let output = command.args(arguments).arg("--json").output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    serde_json::from_str(&out).unwrap_or_else(|reason| panic!("{reason}: {}\n{error}\n{out}", output.status))
}

/// Runs a smaller version of the benchmark `abuse`: attackers must not harm servers or legitimate clients.
#[test]
fn malicious_clients_do_not_affect_legitimate_ones() {
    let report = measure(&["abuse", "--requests", "1000", "--seed", "7"]);
    let missed = report["missed"].as_array().unwrap();
    assert!(missed.iter().all(|goal| goal.as_str().unwrap().ends_with("memory_after_mib")), "{report:#}");
    for kind in ["status", "notes", "heartbeats"] {
        let stats = &report["clients"][kind];
        assert!(stats["requests"].as_u64().unwrap() > 0 && stats["failed"] == 0, "{kind}: {report:#}");
    }
}

/// Kills agents and cuts the power of machines while their nodes change from one system to another.
#[test]
fn activation_is_atomic_under_kills_and_power_cuts() {
    require::program("nix");
    let report = measure(&["activation-kill", "--kills", "12", "--seed", "7"]);
    assert_eq!(report["broken"], Value::Array(Vec::new()), "{report:#}");
    assert!(
        report["kills"].as_u64() >= Some(12) && report["by_step"].as_object().is_some_and(|steps| steps.len() >= 5),
        "{report:#}"
    );
}

#[test]
fn error_bounds_contain_the_true_time() {
    require::program("chronyd");
    let report = measure(&["time", "--only", "bounds", "--samples", "1000"]);
    let scenarios = report["bounds"].as_array().unwrap();
    assert!(scenarios.iter().all(|scenario| scenario["outside"] == 0), "{report:#}");
    // The bounds are tight, too. In the later scenarios the true error is so small that scheduling delays decide their width.
    assert!(scenarios[..3].iter().all(|scenario| scenario["closest"].as_f64() > Some(0.2)), "{report:#}");
}

#[test]
fn a_state_that_is_split_over_processes_gives_equal_results() {
    let report = measure(&["quantum", "--only", "split", "--qubits", "12", "--runs", "1"]);
    let runs = report["split"].as_array().unwrap();
    assert!(runs.len() == 6 && runs.iter().all(|run| run["equal"] == true), "{report:#}");
}

/// This depends on sub-second windows, and needs a quiet machine.
mod platforms {
    use super::*;

    #[test]
    fn a_link_failure_is_distinguished_from_a_stalled_agent() {
        require::root();
        require::programs(&["ip", "nft"]);
        let report = measure(&["failover", "--cuts", "3", "--stalls", "5"]);
        assert!(report["false_alarms"] == 0 && report["disturbed_by_stalls"] == 0, "{report:#}");
        // A short link failure may be over before the witnesses are queried, but not all three are.
        assert!(report["readopted"].as_u64() > Some(0), "{report:#}");
    }
}
