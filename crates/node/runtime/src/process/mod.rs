//! Process tracking and signalling that is safe against PID reuse.

mod credentials;
mod identity;
mod listeners;
mod lock;
mod pidfd;
mod signal;
mod sweep;
pub(crate) mod table;

pub use identity::{Process, boot_id};
pub use lock::{RunLock, lock_holder};
pub use pidfd::pidfd;
pub use signal::signal_number;
pub(crate) use sweep::{
    descendants, first_descendant, kill_descendants, signal_descendants, signal_descendants_of, signal_threads,
};
pub use sweep::{kill_session, pid_with_ancestors, signal_group, signal_pgid, signal_pid, signal_process};
pub use table::read_kernel_file;
