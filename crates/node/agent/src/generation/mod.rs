//! The node's generations: the newest one on disk, the past ones, and the choice of the one to apply.

mod choice;
mod crash_guard;
pub(crate) mod past;
mod refusal;
mod store;

pub(crate) use choice::GenerationChoice;
pub use store::accept_any_generation;
