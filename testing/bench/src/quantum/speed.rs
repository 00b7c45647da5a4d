use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use serde::Serialize;
use serde_json::json;

use super::circuits::{KINDS, SHOTS, task};
use super::run_peers;
use crate::Failure;

const OWN: &str = "icefield";
const PEERS: [&str; 3] = ["aer", "qulacs", "qulacs-fused"];

/// The times for one circuit, from its gates to its shots, with all CPUs and in double precision.
#[derive(Debug, Serialize)]
pub(super) struct CircuitTimes {
    circuit: &'static str,
    qubits: u32,
    /// The shortest time of each simulator.
    seconds: BTreeMap<&'static str, f64>,
    /// The time of the fastest peer over that of Icefield.
    ratio: f64,
    met: bool,
}

/// Runs each circuit on all simulators alternately.
pub(super) fn compare(python: &Path, sizes: &[u32], runs: u32) -> Result<Vec<CircuitTimes>, Failure> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("circuit.qasm");
    let mut reports = Vec::new();
    for (qubits, kind) in sizes.iter().flat_map(|qubits| KINDS.map(|kind| (*qubits, kind))) {
        let task = task(&path, kind, qubits, 0)?;
        let mut seconds: BTreeMap<_, f64> = BTreeMap::new();
        for simulator in (0..runs).flat_map(|_| [OWN].into_iter().chain(PEERS)) {
            let start = Instant::now();
            let time = match simulator {
                OWN => icefield_quantum::simulate(&task).map(|_| start.elapsed().as_secs_f64())?,
                peer => run_peers(python, &json!({"time": peer, "file": path, "shots": SHOTS}))?,
            };
            seconds.entry(simulator).and_modify(|least| *least = least.min(time)).or_insert(time);
        }
        let ratio = PEERS.iter().map(|peer| seconds[peer]).fold(f64::INFINITY, f64::min) / seconds[OWN];
        reports.push(CircuitTimes { circuit: kind.0, qubits, seconds, ratio, met: ratio >= 1.0 });
    }
    Ok(reports)
}
