//! The state and the observations in the API's words, for users and agents.

mod base;
mod closure_distribution;
mod created;
mod declaration;
mod difference;
mod drain;
mod ended_logs;
mod endpoints;
mod explain;
mod job_status;
mod leftovers;
mod node_status;
mod plan_report;
mod rollout;
mod secrets;
mod service_status;
mod stale;
mod status;
mod volume_changes;
mod volume_move;
mod volumes;

pub use base::{base_history, base_status, node_history};
pub use closure_distribution::ClosureDistribution;
pub use drain::drain_report;
pub use ended_logs::ended_logs;
pub use endpoints::{all_endpoints, changed_endpoints, endpoints, is_heard_of};
pub use explain::explain;
pub use job_status::{job_history, job_statuses};
pub use node_status::{node_status, unseen_node};
pub use plan_report::{offline_report, plan_report, restrict_report};
pub use rollout::{rollout_history, rollout_status};
pub use secrets::{secrets, secrets_of};
pub use stale::stale_status;
pub use status::{Group, status, status_index};
pub use volume_move::{MovableVolumes, movable_volumes};
pub use volumes::volumes;
