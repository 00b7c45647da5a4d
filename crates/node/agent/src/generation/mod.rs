//! The node's generations: the newest one on disk, the past ones, and the choice of the one to apply.

mod crash_guard;
pub(crate) mod history;
mod rejection;
mod selector;
mod store;

pub(crate) use selector::GenerationSelector;
pub use store::accept_any_generation;
