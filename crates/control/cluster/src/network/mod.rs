//! The topology of the cluster network: who may call whom, and which nodes must be connected for that.
//!
//! It follows from the replicated state alone, so every server computes it for its own agents. They learn from the endpoints which
//! replicas are ready.

mod conditions;
mod policy;
#[cfg(test)]
mod tests;
mod topology;
mod view;

pub(crate) use conditions::conditions;
pub use topology::Topology;
