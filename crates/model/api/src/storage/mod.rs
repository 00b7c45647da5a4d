//! Volumes and their copies.

pub(crate) mod volume;
pub(crate) mod volume_copy;
pub(crate) mod volume_inventory;
