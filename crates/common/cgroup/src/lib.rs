//! Memory and CPU limits with cgroups, where this process may create them. They limit replicas on agents, and builds on git endpoints.
//!
//! Cgroups are created beneath the agent's own, so that limits of the agent also apply to its replicas: `OWN/icefield/INSTANCE/REPLICA`.
//! Cgroup v2 is used if its controllers are delegated there, else cgroup v1.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod group;
mod hierarchy;
mod oom;
mod orphans;
mod runtime;
mod setting;
mod tasks;

pub use group::Cgroups;
pub use hierarchy::groups_of;
pub use oom::{cgroups_without_group_oom, last_oom_victim, oom_kills, oom_score_adjustment};
pub use orphans::OrphanProcesses;
pub use runtime::{
    cgroups_with_descendants, container_cgroups, delegate_to_container, group_for_monitor, has_cgroup_v1,
    path_for_runtime, prepare_for_runtime,
};
pub use tasks::max_tasks;
