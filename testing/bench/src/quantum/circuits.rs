//! The circuits that are timed, in OpenQASM 2.

use std::fmt::Write as _;
use std::path::Path;

use icefield_optimizer::Random;
use icefield_quantum::{Program, QasmFile, Settings, Task};

use crate::Failure;

/// A kind of circuit: its name, and its gates for a number of qubits.
pub(super) type CircuitKind = (&'static str, fn(u32) -> String);

pub(super) const KINDS: [CircuitKind; 2] = [("random", random), ("qft", fourier)];

/// The number of shots, which every simulator draws within its time.
pub(super) const SHOTS: u32 = 1_000;

/// Writes a circuit to `path`, and reads it as a task.
pub(super) fn task(path: &Path, (_, gates): CircuitKind, qubits: u32, amplitudes: u32) -> Result<Task, Failure> {
    let declarations = format!("OPENQASM 2.0;\ninclude \"qelib1.inc\";\nqreg q[{qubits}];\ncreg c[{qubits}];\n");
    std::fs::write(path, declarations + &gates(qubits) + "measure q -> c;\n")?;
    let program = Program::read(&QasmFile { path: path.into(), ..QasmFile::default() })?;
    Ok(Task::new(program, Settings { shots: SHOTS, amplitudes, ..Settings::default() })?)
}

fn rotate_all(text: &mut String, qubits: u32, random: &mut Random) {
    for qubit in 0..qubits {
        let [a, b, c] = [(); 3].map(|()| random.fraction() * std::f64::consts::TAU);
        let _ = writeln!(text, "u3({a}, {b}, {c}) q[{qubit}];");
    }
}

/// Returns ten layers, each of random rotations of all qubits and of CNOTs on random pairs.
fn random(qubits: u32) -> String {
    let mut text = String::new();
    let mut random = Random::new(1);
    for _ in 0..10 {
        rotate_all(&mut text, qubits, &mut random);
        let mut order: Vec<u32> = (0..qubits).collect();
        order.sort_by_cached_key(|_| random.bits());
        for [control, target] in order.as_chunks().0 {
            let _ = writeln!(text, "cx q[{control}], q[{target}];");
        }
    }
    text
}

/// Returns the quantum Fourier transform of a random product state.
fn fourier(qubits: u32) -> String {
    let mut text = String::new();
    rotate_all(&mut text, qubits, &mut Random::new(1));
    for target in (0..qubits).rev() {
        let _ = writeln!(text, "h q[{target}];");
        for control in (0..target).rev() {
            let _ = writeln!(text, "cu1(pi / {}) q[{control}], q[{target}];", 1_u64 << (target - control));
        }
    }
    for low in 0..qubits / 2 {
        let _ = writeln!(text, "swap q[{low}], q[{}];", qubits - 1 - low);
    }
    text
}
