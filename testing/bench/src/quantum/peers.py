"""Times a circuit on qulacs or Qiskit Aer, or compares results with Aer's. The question and the answer are JSON."""

import json
import math
import sys
import time

import numpy
from qiskit import qasm2, transpile
from qiskit_aer import AerSimulator


def load(file, lenient=False):
    lines = open(file).read().splitlines()
    # The faulty files of QASMBench that are small enough measure a register that they do not declare.
    text = "\n".join(line for line in lines if not (lenient and line.startswith("measure")))
    return qasm2.loads(text, custom_instructions=qasm2.LEGACY_CUSTOM_INSTRUCTIONS)


def time_aer(circuit, shots):
    simulator = AerSimulator(method="statevector", precision="double")
    start = time.perf_counter()
    simulator.run(circuit, shots=shots).result().get_counts()
    return time.perf_counter() - start


def time_qulacs(circuit, shots, fused):
    from qulacs import QuantumCircuit, QuantumState, gate
    from qulacs.circuit import QuantumCircuitOptimizer

    def controlled_phase(control, target, angle):
        phase = gate.to_matrix_gate(gate.U1(target, angle))
        phase.add_control_qubit(control, 1)
        return phase

    gates = {"u3": gate.U3, "h": gate.H, "cx": gate.CNOT, "swap": gate.SWAP, "cu1": controlled_phase}
    own = QuantumCircuit(circuit.num_qubits)
    for step in circuit.data:
        if step.name != "measure":
            own.add_gate(gates[step.name](*(circuit.find_bit(qubit).index for qubit in step.qubits), *step.params))
    start = time.perf_counter()
    if fused:
        QuantumCircuitOptimizer().optimize(own, 2)
    state = QuantumState(circuit.num_qubits)
    own.update_quantum_state(state)
    state.sampling(shots)
    return time.perf_counter() - start


def difference(file, lenient, outcome, **_):
    """Returns the first difference between an outcome and Aer's results, or None."""
    circuit = load(file, lenient)
    simulator = AerSimulator(method="statevector", shot_branching_enable=True, seed_simulator=1)

    def run(circuit, shots):
        return simulator.run(transpile(circuit, simulator, optimization_level=0), shots=shots).result()

    results, shots = outcome["results"], outcome["shots"]
    if results["amplitudes"]:
        gates = circuit.copy_empty_like()
        for step in circuit.data:
            if step.name != "measure":
                gates.append(step)
        gates.save_statevector()
        vector = numpy.asarray(run(gates, 1).get_statevector())
        theirs = numpy.array([vector[int(own["state"], 2)] for own in results["amplitudes"]])
        ours = numpy.array([complex(own["re"], own["im"]) for own in results["amplitudes"]])
        phase = numpy.exp(1j * numpy.angle(numpy.vdot(ours, theirs)))
        if (error := numpy.abs(ours * phase - theirs).max()) > 1e-8:
            return f"an amplitude differs by {error:.1e}"
    if "measure" not in circuit.count_ops():
        circuit.remove_final_measurements()
        circuit.measure_all()
    counts = run(circuit, shots).get_counts()
    if outcome["registers"] == ["qubits"]:
        counts = {key.split()[0]: number for key, number in counts.items()}
    for key in counts.keys() | results["counts"].keys():
        ours, theirs = results["counts"].get(key, 0), counts.get(key, 0)
        if abs(ours - theirs) > 5 * math.sqrt(ours + theirs):
            return f"{key} has {ours} shots instead of {theirs}"
    return None


question = json.load(sys.stdin)
if "compare" in question:
    answer = {own["name"]: found for own in question["compare"] if (found := difference(**own))}
elif question["time"] == "aer":
    answer = time_aer(load(question["file"]), question["shots"])
else:
    answer = time_qulacs(load(question["file"]), question["shots"], question["time"] == "qulacs-fused")
print(json.dumps(answer))
