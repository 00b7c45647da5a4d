//! Circuits from their files to their results, and the QAOA solver.

#[path = "../../../../crates/scheduler/ising/tests/ising/contract.rs"]
mod contract;
mod gangs;
mod language;
mod methods;
#[path = "../../../../crates/scheduler/optimizer/src/sample.rs"]
mod sample;
mod solvers;

use std::collections::BTreeMap;

use icefield_quantum::{Outcome, Program, QasmError, QasmFile, Settings, Task, simulate};
// The generator of problems is the search's own, and imports these names from the root of its crate.
use icefield_optimizer::{
    Balance, BitSet, Even, Gain, Kind, Label, Limit, Link, MinDomains, Moves, NO_DOMAIN, Node, Problem, Replica,
    Resource, Service, Skew, Traffic,
};

/// Reads `source` as the file `main.qasm`, beside `others`. Places in errors are given without the directory.
fn read_with(source: &str, others: &[(&str, &str)], file: QasmFile) -> Result<Program, QasmError> {
    let directory = tempfile::tempdir().unwrap();
    let inner = directory.path().join("circuit");
    std::fs::create_dir_all(inner.join("lib")).unwrap();
    for (name, text) in others.iter().chain(&[("main.qasm", source)]) {
        std::fs::write(inner.join(name), text).unwrap();
    }
    let short = |text: &str| text.replace(&format!("{}/", inner.display()), "");
    Program::read(&QasmFile { path: inner.join("main.qasm"), ..file }).map_err(|error| QasmError {
        place: short(&error.place),
        message: short(&error.message),
        ..error
    })
}

#[track_caller]
fn program(source: &str) -> Program {
    read_with(source, &[], QasmFile::default()).unwrap()
}

#[track_caller]
fn outcome(source: &str, settings: Settings) -> Outcome {
    simulate(&Task::new(program(source), settings).unwrap()).unwrap()
}

#[track_caller]
fn counts(source: &str) -> BTreeMap<String, u64> {
    outcome(source, Settings { shots: 200, ..Settings::default() }).results.counts
}

/// Returns the result of a program that has only one.
#[track_caller]
fn certain(source: &str) -> String {
    let counts = counts(source);
    assert_eq!(counts.len(), 1, "{counts:?}");
    counts.into_keys().next().unwrap()
}
