//! Machines, their systems, and the policies of their operator.

pub(crate) mod base;
pub(crate) mod machine;
pub(crate) mod machine_facts;
pub(crate) mod privilege;
pub(crate) mod push_policy;
pub(crate) mod quota;
pub(crate) mod systems;
pub(crate) mod time_sync;
