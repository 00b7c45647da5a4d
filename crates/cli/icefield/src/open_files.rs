//! The file descriptors of this process.

use rustix::process::{Resource, getrlimit, setrlimit};

/// Raises this process's limit of open files to the maximum that the system allows: each connection needs some.
pub fn raise_file_limit() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, files) {
        tracing::warn!(%error, "cannot raise the open file limit; many clients may exhaust it");
    }
}

/// Keeps the files that this process was started with from the programs that it starts, apart from the standard streams. The
/// starter may have forgotten to close some, and would wait for them, or keep a port or a lock, as long as such a program runs.
pub(crate) fn keep_open_files() {
    close_fds::set_fds_cloexec(3, &[]);
}
