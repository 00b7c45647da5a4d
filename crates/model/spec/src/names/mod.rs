//! Validated names and identifiers.

pub(crate) mod name;
pub(crate) mod qualified;
pub(crate) mod replica_index;
pub(crate) mod revision;
pub(crate) mod secret_name;
pub(crate) mod secret_version;
pub(crate) mod service_name;
pub(crate) mod service_pattern;
pub(crate) mod service_ref;
pub(crate) mod stack_name;
pub(crate) mod system_group;
pub(crate) mod system_user;
