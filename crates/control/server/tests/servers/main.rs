//! Tests with real servers, used as agents and users do.

mod api;
mod consistency;
mod corruption;
mod group;
mod harness;
mod heartbeats;
mod load;
mod membership;
mod relay;
mod start;
mod system;
