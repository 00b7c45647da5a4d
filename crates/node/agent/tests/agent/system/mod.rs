//! Tests that need root or cgroups.

pub(crate) mod exec_context;
pub(crate) mod limits;
pub(crate) mod users;
