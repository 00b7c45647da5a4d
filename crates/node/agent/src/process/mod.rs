//! Processes of this machine, which are never confused with others that have the same process id.

mod credentials;
mod identity;
mod lock;
mod sweep;
mod table;

pub(crate) use identity::{Process, boot_id};
pub(crate) use lock::{RunLock, lock_holder};
pub(crate) use sweep::{
    first_descendant, kill_descendants, kill_session, lineage, signal_alone, signal_descendants, signal_descendants_of,
    signal_group,
};
pub(crate) use table::read_kernel_file;
