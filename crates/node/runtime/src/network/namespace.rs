//! Creating and entering Linux namespaces.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;

use rustix::thread::{UnshareFlags, move_into_link_name_space};

use crate::context::Context as _;
use crate::process::Process;

/// Opens a namespace of a running process. `kind` is a file name in `/proc/PID/ns`.
pub(crate) fn open(process: &Process, kind: &str) -> io::Result<File> {
    let opened = File::open(format!("/proc/{}/ns/{kind}", process.pid()));
    // Checking afterwards proves that the PID had not been reused.
    if !process.is_alive() {
        return Err(io::Error::other("the process that held it has exited"));
    }
    opened
}

/// True if the calling thread is in `namespace`.
pub(crate) fn is_current(namespace: &File, kind: &str) -> io::Result<bool> {
    Ok(fs::metadata(format!("/proc/thread-self/ns/{kind}"))?.ino() == namespace.metadata()?.ino())
}

/// Moves the calling thread into `namespace`.
pub(crate) fn enter(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), None)?)
}

/// Joins a namespace of `process`, unless the caller is in it. For `user` and `mnt`, the caller must have only one thread.
pub(crate) fn join(process: &Process, kind: &str) -> io::Result<()> {
    let namespace = open(process, kind)?;
    if is_current(&namespace, kind)? {
        return Ok(());
    }
    enter(&namespace)
}

/// Creates a network namespace without entering it.
pub(crate) fn create() -> io::Result<File> {
    in_thread(|| {
        unshare(UnshareFlags::NEWNET).context("create a network namespace")?;
        File::open("/proc/thread-self/ns/net")
    })
}

/// Runs `work` in a thread that may change its network namespace. Without root, no thread can return to that of the host.
pub(crate) fn in_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[expect(
    deprecated,
    reason = "the new function is unsafe for the sake of file descriptors, which are not unshared here"
)]
pub(super) fn unshare(namespaces: UnshareFlags) -> io::Result<()> {
    Ok(rustix::thread::unshare(namespaces)?)
}
