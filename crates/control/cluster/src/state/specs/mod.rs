//! Applied specs: their preconditions, their history, and the artifacts that they reference.

pub(super) mod apply;
pub(super) mod closures;
pub(super) mod history;
pub(super) mod names;
pub(super) mod packages;
pub(super) mod precondition;
pub(super) mod releases;
