//! Tests that need root, cgroups or systemd.

pub(crate) mod exec_context;
pub(crate) mod limits;
pub(crate) mod units;
pub(crate) mod users;
