//! The invariants of a run, one in each file. Some must hold at every moment, others at the end. Each is checked
//! against what the servers, agents and clients have seen, and shares no code with what it checks.

pub(crate) mod acknowledged;
pub(crate) mod agreement;
pub(crate) mod availability;
pub(crate) mod base_rollback;
pub(crate) mod canary;
pub(crate) mod config_hashes;
pub(crate) mod contact;
pub(crate) mod convergence;
pub(crate) mod drains;
pub(crate) mod generations;
pub(crate) mod holders;
pub(crate) mod jobs;
pub(crate) mod mixed_revisions;
pub(crate) mod reads;
pub(crate) mod reboots;
pub(crate) mod rules;
#[cfg(test)]
mod sample;
pub(crate) mod secrets;
pub(crate) mod service_rollback;
pub(crate) mod surge;
pub(crate) mod versions;
pub(crate) mod volumes;
pub(crate) mod votes;
pub(crate) mod waves;
pub(crate) mod zones;
