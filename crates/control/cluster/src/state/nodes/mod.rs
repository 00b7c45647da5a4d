//! Nodes: their registration, leases, conditions and configs.

pub(super) mod clocks;
pub(super) mod conditions;
pub(super) mod evacuation;
mod floating_ips;
pub(super) mod gateways;
pub(super) mod generation;
pub(super) mod lease;
pub(super) mod lifecycle;
pub(super) mod register;
pub(super) mod risks;
