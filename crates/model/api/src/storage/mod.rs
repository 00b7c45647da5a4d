//! Volumes and their copies.

pub(crate) mod backup;
pub(crate) mod backup_report;
pub(crate) mod recovery;
pub(crate) mod standby;
pub(crate) mod volume;
pub(crate) mod volume_copy;
pub(crate) mod volume_inventory;
