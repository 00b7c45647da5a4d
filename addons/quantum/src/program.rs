use std::collections::{BTreeMap, BTreeSet};

use prism_q::circuit::openqasm::parse_dynamic;
use prism_q::{Circuit, DynamicProgram, Instruction, PrismError};
use serde::{Deserialize, Serialize};

use crate::qasm::{Lowered, lower};
use crate::{QasmError, QasmFile};

/// The maximum number of qubits, and the maximum number of bits, that a program may declare.
const MAX_WIDTH: usize = 1 << 20;

/// A checked OpenQASM program that needs no other file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    text: String,
    /// The location of each `while` in the files, by its line in the text.
    loops: BTreeMap<usize, String>,
    /// The number of qubits.
    pub qubits: usize,
    /// The number of gates, measurements and resets, with `for` loops unrolled.
    pub operations: usize,
    /// The registers that make up the result of a shot, in the order of their declarations. A program that measures nothing has
    /// one for all its qubits.
    pub registers: Vec<Register>,
    /// The role of its measurements.
    pub flow: ControlFlow,
    /// True if all its gates are Clifford gates.
    pub is_clifford: bool,
    /// The lines that were omitted, and those that look like errors.
    pub warnings: Vec<QasmError>,
}

/// A register of classical bits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Register {
    /// The register's name.
    pub name: String,
    /// The index of its first bit among all bits of the program.
    pub offset: usize,
    /// The width in bits.
    pub width: usize,
}

/// The role of measurements in a program, which decides how it can be simulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ControlFlow {
    /// Measurements come last. All shots are drawn from one final state.
    Unitary,
    /// Measurements or resets change what follows, so shots can differ in their states.
    MidCircuit,
    /// There are also `while` loops or classical computations on measured bits.
    Dynamic,
}

/// A program compiled for `prism-q`.
#[derive(Debug)]
pub(crate) enum Compiled {
    Circuit(Circuit),
    Dynamic(DynamicProgram),
}

impl Program {
    /// Reads and checks a file. A few lines can take minutes and gigabytes, so read untrusted files in a process with limits.
    ///
    /// # Errors
    /// The file cannot be read, is not OpenQASM, or uses something that cannot be simulated.
    pub fn read(file: &QasmFile) -> Result<Self, QasmError> {
        let lowered = lower(file)?;
        let parsed = lowered.parse()?;
        let qubits = parsed.num_qubits();
        if qubits == 0 {
            return Err(lowered.error("the program has no qubits").hint("declare some: qubit[2] q;"));
        }
        if qubits.max(parsed.num_classical_bits()) > MAX_WIDTH {
            return Err(lowered.error(format!("a program may have at most {MAX_WIDTH} qubits and as many bits")));
        }
        let mut operations = 0;
        for block in parsed.blocks() {
            operations += count_checked(&block.circuit.instructions, &lowered)? + block.actions.len();
        }
        let registers = match parsed.static_circuit() {
            Some(circuit) if !measures(&circuit.instructions) => {
                vec![Register { name: "qubits".into(), offset: 0, width: qubits }]
            }
            _ => lowered.results()?,
        };
        let is_clifford = parsed.blocks().iter().all(|block| {
            let rotates = |action| matches!(action, &prism_q::circuit::dynamic::Action::Rotation { .. });
            block.circuit.is_clifford_only() && !block.actions.iter().any(rotates)
        });
        let flow = match Compiled::of(parsed) {
            Compiled::Circuit(circuit) if measures_last(&circuit) => ControlFlow::Unitary,
            Compiled::Circuit(_) => ControlFlow::MidCircuit,
            Compiled::Dynamic(_) => ControlFlow::Dynamic,
        };
        let loops = lowered.loops();
        let Lowered { text, warnings, .. } = lowered;
        Ok(Self { text, loops, qubits, operations, registers, flow, is_clifford, warnings })
    }

    pub(crate) fn compile(&self) -> Result<Compiled, PrismError> {
        parse_dynamic(&self.text).map(Compiled::of)
    }

    /// Returns the length of the text in bytes.
    pub(crate) fn len(&self) -> usize {
        self.text.len()
    }

    /// Returns the location of the loop that the library calls `region`.
    pub(crate) fn loop_location(&self, region: &str) -> Option<&str> {
        let line = region.split(|c: char| !c.is_ascii_digit()).find_map(|digits| digits.parse().ok())?;
        self.loops.get(&line).map(String::as_str)
    }

    /// Returns the result of a shot as Qiskit writes it: the last register first, and the highest bit of each first.
    pub(crate) fn label(&self, bit: impl Fn(usize) -> bool) -> String {
        let digits = |register: &Register| -> String {
            (register.offset..register.offset + register.width)
                .rev()
                .map(|at| if bit(at) { '1' } else { '0' })
                .collect()
        };
        self.registers.iter().rev().map(digits).collect::<Vec<_>>().join(" ")
    }
}

impl Compiled {
    fn of(program: DynamicProgram) -> Self {
        let Some(mut circuit) = program.static_circuit().cloned() else { return Self::Dynamic(program) };
        drop_first_resets(&mut circuit);
        if !measures(&circuit.instructions) {
            circuit.num_classical_bits = circuit.num_classical_bits.max(circuit.num_qubits);
            (0..circuit.num_qubits).for_each(|qubit| circuit.add_measure(qubit, qubit));
        }
        Self::Circuit(circuit)
    }
}

/// Counts the operations. Fails for a gate that gets one qubit twice, which the library would apply with a meaningless result.
fn count_checked(instructions: &[Instruction], lowered: &Lowered) -> Result<usize, QasmError> {
    let mut count = 0;
    for instruction in instructions {
        count += match instruction {
            Instruction::Region(region) => count_checked(region.body(), lowered)?,
            Instruction::Barrier { .. } => 0,
            Instruction::Gate { gate, targets } | Instruction::Conditional { gate, targets, .. } => {
                if let Some(at) = (1..targets.len()).find(|at| targets[..*at].contains(&targets[*at])) {
                    let name = gate.name();
                    let qubit = targets[at];
                    return Err(lowered.error(format!("a gate `{name}` on qubit {qubit} and itself is not unitary")));
                }
                1
            }
            _ => 1,
        };
    }
    Ok(count)
}

fn measures(instructions: &[Instruction]) -> bool {
    instructions.iter().any(|instruction| match instruction {
        Instruction::Region(region) => measures(region.body()),
        other => matches!(other, Instruction::Measure { .. }),
    })
}

/// Removes the resets of qubits that are still in their first state. OpenQASM 3 programs begin with them.
fn drop_first_resets(circuit: &mut Circuit) {
    let mut used = vec![false; circuit.num_qubits];
    circuit.instructions.retain(|instruction| {
        let changed = match instruction {
            Instruction::Reset { qubit } => return used[*qubit],
            Instruction::Gate { targets, .. } | Instruction::Conditional { targets, .. } => &targets[..],
            Instruction::Region(region) => region.qubits(),
            _ => &[],
        };
        changed.iter().for_each(|qubit| used[*qubit] = true);
        true
    });
}

/// True if the circuit has only gates and measurements, and no gate follows a measurement of its qubits.
fn measures_last(circuit: &Circuit) -> bool {
    let mut measured = BTreeSet::new();
    circuit.instructions.iter().all(|instruction| match instruction {
        Instruction::Gate { targets, .. } => !targets.iter().any(|qubit| measured.contains(qubit)),
        Instruction::Measure { qubit, .. } => {
            measured.insert(*qubit);
            true
        }
        other => matches!(other, Instruction::Barrier { .. }),
    })
}
