//! Servers and nodes: membership, heartbeats and conditions.

pub(crate) mod agent_url;
pub(crate) mod base;
pub(crate) mod clock;
pub(crate) mod drain;
pub(crate) mod driver;
pub(crate) mod floating_ip;
pub(crate) mod heartbeat;
pub(crate) mod heartbeat_lines;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod node_condition;
pub(crate) mod node_info;
pub(crate) mod node_problem;
pub(crate) mod past_generation;
pub(crate) mod reachability;
pub(crate) mod relay;
pub(crate) mod risk;
pub(crate) mod server;
