//! Commands that access running replicas, through a session with their node's agent.

pub(crate) mod cp;
pub(crate) mod exec;
pub(crate) mod port_forward;
pub(crate) mod run;
mod streams;
mod target;
pub(super) mod terminal;
pub(crate) mod top;
pub(crate) mod volumes;
