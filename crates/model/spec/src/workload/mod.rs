//! Services and jobs, and their life cycle.

pub(crate) mod backup;
pub(crate) mod backup_target;
pub(crate) mod config_file;
pub(crate) mod dependency;
pub(crate) mod http_check;
pub(crate) mod job;
pub(crate) mod memory_limit;
pub(crate) mod probe;
pub(crate) mod restart_policy;
pub(crate) mod schedule;
pub(crate) mod secret_variable;
pub(crate) mod service;
pub(crate) mod standby;
pub(crate) mod stop;
pub(crate) mod store;
pub(crate) mod unit;
pub(crate) mod update;
pub(crate) mod variables;
pub(crate) mod volume;
pub(crate) mod volume_key;
