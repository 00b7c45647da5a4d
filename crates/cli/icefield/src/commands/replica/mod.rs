//! Commands that reach into running replicas, through a session with the agent of their node.

pub(crate) mod cp;
pub(crate) mod exec;
pub(crate) mod port_forward;
mod target;
mod streams;
pub(super) mod terminal;
pub(crate) mod top;
pub(crate) mod volumes;
