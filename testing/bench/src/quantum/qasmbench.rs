//! The circuits of QASMBench (Li et al. 2022): all are read, and the small ones are compared with Qiskit Aer.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use icefield_quantum::{ControlFlow, Program, QasmFile, Settings, Task, simulate};
use serde::Serialize;
use serde_json::json;

use super::run_peers;
use crate::Failure;

const MAX_BYTES: u64 = 4_000_000;
const MAX_QUBITS: usize = 20;

/// The files that are read, and the agreement of their results.
#[derive(Debug, Default, Serialize)]
pub(super) struct Agreement {
    files: usize,
    /// The files that are read only with `--lenient`, each with its first error.
    lenient: BTreeMap<String, String>,
    /// The files that are not read, each with its error.
    refused: BTreeMap<String, String>,
    /// The number of files with up to 20 qubits. Their counts are compared, with a tolerance of five standard deviations.
    compared: usize,
    /// The number of those whose largest 4,096 amplitudes are compared too, up to a global phase and 10^-8.
    with_amplitudes: usize,
    /// The files whose results differ, each with the difference.
    different: BTreeMap<String, String>,
    met: bool,
}

pub(super) fn compare(python: &Path, directory: &Path) -> Result<Agreement, Failure> {
    let mut agreement = Agreement::default();
    let mut questions = Vec::new();
    for path in circuits(directory)? {
        agreement.files += 1;
        let name = path.strip_prefix(directory)?.display().to_string();
        let read = |lenient| Program::read(&QasmFile { path: path.clone(), lenient, ..QasmFile::default() });
        let program = match read(false)
            .or_else(|fault| read(true).inspect(|_| drop(agreement.lenient.insert(name.clone(), fault.message))))
        {
            Ok(program) if program.qubits <= MAX_QUBITS => program,
            Ok(_) => continue,
            Err(fault) => {
                agreement.refused.insert(name, fault.to_string());
                continue;
            }
        };
        let amplitudes = if program.flow == ControlFlow::Unitary { 4096 } else { 0 };
        let outcome = simulate(&Task::new(program, Settings { amplitudes, shots: 2_000, ..Settings::default() })?)?;
        agreement.compared += 1;
        agreement.with_amplitudes += usize::from(amplitudes > 0);
        questions.push(
            json!({"name": name, "file": path, "lenient": agreement.lenient.contains_key(&name), "outcome": outcome}),
        );
    }
    agreement.different = run_peers(python, &json!({"compare": questions}))?;
    agreement.met = agreement.files > 0 && agreement.refused.is_empty() && agreement.different.is_empty();
    Ok(agreement)
}

/// Returns the circuits below a directory that are not too large, in order.
fn circuits(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let (path, data) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
        if data.is_dir() {
            found.extend(circuits(&path)?);
        } else if path.extension().is_some_and(|ending| ending == "qasm") && data.len() <= MAX_BYTES {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}
