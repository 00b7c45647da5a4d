//! The file descriptors of this process.

use rustix::process::{Resource, getrlimit, setrlimit};

/// Raises the soft `RLIMIT_NOFILE` to the hard limit, since every connection uses file descriptors.
pub fn raise_file_limit() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, files) {
        tracing::warn!(%error, "cannot raise the open file limit; many clients may exhaust it");
    }
}

/// Prevents inherited file descriptors, except the standard streams, from leaking into child processes. Otherwise a long-running child
/// could hold a pipe, port or lock that our parent forgot to close.
#[cfg(feature = "linux")]
pub(crate) fn set_cloexec_on_inherited_fds() {
    close_fds::set_fds_cloexec(3, &[]);
}
