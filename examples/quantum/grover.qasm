// Grover's search for 101 among the eight values of three qubits.
OPENQASM 3;
include "stdgates.inc";

qubit[3] q;
bit[3] found;

h q;
for int round in [1:2] {
    // The oracle turns the sign of 101.
    ctrl @ negctrl @ z q[0], q[1], q[2];
    // The reflection about the mean makes that value more likely.
    h q;
    x q;
    ctrl(2) @ z q[0], q[1], q[2];
    x q;
    h q;
}
found = measure q;
