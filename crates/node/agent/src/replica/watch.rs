use std::io;

use icefield_runtime::process::pidfd;
use tokio::io::unix::AsyncFd;
use tokio::process::Child;

/// A handle for waiting until a run exits.
pub(crate) enum RunWatch {
    /// A supervisor that this agent started, and so must reap.
    Own(Child),
    /// A supervisor that a previous agent started.
    Adopted(AsyncFd<std::os::fd::OwnedFd>),
}

impl RunWatch {
    /// Watches the supervisor with the PID `pid`; `None` if it has just exited.
    pub(crate) fn adopt(pid: u32) -> io::Result<Option<Self>> {
        Ok(pidfd(pid)?.map(Self::Adopted))
    }

    /// Waits until the run has exited.
    pub(crate) async fn exited(&mut self) -> io::Result<()> {
        match self {
            Self::Own(child) => child.wait().await.map(drop),
            Self::Adopted(fd) => fd.readable().await.map(drop),
        }
    }
}
