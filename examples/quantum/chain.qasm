// A chain of spins in a magnetic field, over `steps` steps of time.
OPENQASM 3;
include "stdgates.inc";

input int spins;
input int steps;
qubit[spins] q;

for int step in [1:steps] {
    rx(0.2) q;
    for int i in [1:spins - 1] {
        rzz(0.4) q[i - 1], q[i];
    }
}
