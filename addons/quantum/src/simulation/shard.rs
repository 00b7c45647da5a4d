use std::io::Read;
use std::sync::Arc;

use bytemuck::cast_slice_mut;
use num_complex::Complex64;
use prism_q::backend::Backend;
use prism_q::circuit::fusion::{FusionProfile, fuse_circuit, fuse_circuit_for_profile};
use prism_q::circuit::{expand_pauli_rotations, recognize_qft_blocks, smallvec};
use prism_q::{Circuit, DistributedContext, DistributedStatevectorBackend, Gate, Instruction, StatevectorBackend};

use super::SimulationError;
use super::transport::Transport;
use crate::gang::Links;

/// One replica's part of a state vector: the amplitudes whose highest qubits spell its rank.
pub(super) enum Shard {
    /// The whole state vector, held by a single replica.
    Whole(Box<StatevectorBackend>),
    Split(Box<DistributedStatevectorBackend>, Arc<Transport>),
}

impl Shard {
    /// Creates a shard that has no state yet.
    pub(super) fn new(links: &Arc<Links>) -> Self {
        // The seeds do not matter, because a shard measures nothing.
        if links.size() == 1 {
            return Self::Whole(Box::new(StatevectorBackend::new(0)));
        }
        let transport = Transport::new(links);
        let mut backend = DistributedStatevectorBackend::new(DistributedContext::from_comm(transport.clone()), 0);
        backend.set_relabel(true);
        Self::Split(Box::new(backend), transport)
    }

    pub(super) fn backend(&mut self) -> &mut dyn Backend {
        match self {
            Self::Whole(backend) => &mut **backend,
            Self::Split(backend, _) => &mut **backend,
        }
    }

    /// Restores the amplitudes produced by [`Self::read`].
    pub(super) fn load(&mut self, qubits: usize, saved: &mut dyn Read) -> Result<(), SimulationError> {
        match self {
            Self::Whole(backend) => {
                let mut amplitudes = vec![Complex64::ZERO; 1 << qubits];
                saved.read_exact(cast_slice_mut(&mut amplitudes))?;
                Ok(backend.init_from_state(amplitudes, 0)?)
            }
            Self::Split(backend, transport) => {
                backend.init(qubits, 0)?;
                let mut result = Ok(());
                visit(backend, transport, &mut |block| {
                    if result.is_ok() {
                        result = saved.read_exact(cast_slice_mut(block));
                    }
                })?;
                Ok(result?)
            }
        }
    }

    /// Fuses and applies gates.
    pub(super) fn apply(&mut self, gates: &Circuit, links: &Links) -> Result<(), SimulationError> {
        let backend = match self {
            Self::Whole(backend) => {
                return Ok(backend.apply_instructions(&fuse_circuit(&recognize_qft_blocks(gates), true).instructions)?);
            }
            Self::Split(backend, _) => backend,
        };
        let gates = expand_pauli_rotations(gates);
        let mut fused = fuse_circuit(&gates, true);
        // The best fusion depends on the size of the CPU's cache, and all replicas must apply the same gates.
        let hashes = links.gather(&[*blake3::hash(format!("{:?}", fused.instructions).as_bytes()).as_bytes()])?;
        if hashes.iter().any(|hash| *hash != hashes[0]) {
            fused = fuse_circuit_for_profile(&gates, true, gates.num_qubits, FusionProfile::Device);
        }
        Ok(backend.apply_instructions(&fused.instructions)?)
    }

    /// Moves the qubits back to their own positions, from which the library moves them to save exchanges. This is collective.
    pub(super) fn sort(&mut self) -> Result<(), SimulationError> {
        if let Self::Split(backend, _) = self {
            // Drawing a sample is the only call that does so without gathering the whole state.
            backend.sample_state_indices(1, 0)?;
        }
        Ok(())
    }

    /// Passes the amplitudes of a sorted shard to `reader`, block by block.
    pub(super) fn read(&mut self, reader: &mut dyn FnMut(&[Complex64])) -> Result<(), SimulationError> {
        match self {
            Self::Whole(backend) => backend.state_vector().chunks(1 << 18).for_each(reader),
            Self::Split(backend, transport) => visit(backend, transport, &mut |block| reader(block))?,
        }
        Ok(())
    }
}

/// Lets `visitor` read and change the amplitudes of a sorted shard, block by block.
///
/// The library gives no access to a shard. But an X on the highest qubit sends all of it to another replica, and replaces it by what
/// comes back. With the visitor in the place of that replica, this needs no memory beyond one block.
fn visit(
    backend: &mut DistributedStatevectorBackend,
    transport: &Transport,
    visitor: &mut dyn FnMut(&mut [Complex64]),
) -> Result<(), SimulationError> {
    let flip = Instruction::Gate { gate: Gate::X, targets: smallvec![backend.num_qubits() - 1] };
    backend.set_relabel(false);
    let flipped = transport.divert(|| backend.apply(&flip), visitor);
    backend.set_relabel(true);
    Ok(flipped?)
}
