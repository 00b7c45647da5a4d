//! Quantum-inspired solvers: placement as an Ising model.
//!
//! An [`Ising`] model, built directly or from a [`Qubo`], assigns an energy to each spin configuration. A [`Sampler`] searches for
//! low-energy configurations: [`SimulatedBifurcation`] or [`SpinAnnealing`].
//!
//! The solver [`Bifurcation`] improves a layout by large neighbourhood search (Shaw 1998), in [`Rounds`]:
//!
//! 1. `neighbourhood` draws a few nodes and some of their replicas. All other replicas stay where they are.
//! 2. `encoding` writes the choice of a node for each of these replicas as a QUBO.
//! 3. The sampler returns a few settings.
//! 4. `repair` turns each setting into moves that the rules admit.
//! 5. `rounds` keeps the best of them, unless it is worse than the layout before.
//!
//! Steps 1 and 4 ignore costs, so only the sampler selects good moves. [`Control`] runs the same rounds with random samples, to measure the
//! sampler's contribution.
//!
//! Like `icefield-optimizer`, the crate knows only numbers: no names, no clock, no I/O.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod bifurcation;
mod encoding;
mod model;
mod neighbourhood;
mod qubo;
mod repair;
mod rounds;
mod sampler;
mod solvers;
mod spin_annealing;

pub use bifurcation::{Dynamics, SimulatedBifurcation};
pub use model::{Coupling, InvalidModel, Ising};
pub use neighbourhood::NeighbourhoodSize;
pub use qubo::Qubo;
pub use rounds::Rounds;
pub use sampler::{Sampler, Spins};
pub use solvers::{Bifurcation, Control};
pub use spin_annealing::SpinAnnealing;
