use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use axum::body::Bytes;
use rustix::io::{Errno, ioctl_fionbio};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The read buffer size, in bytes.
const CHUNK_SIZE: usize = 32 << 10;

/// The agent's end of a pipe or of a terminal.
#[derive(Debug)]
pub(super) struct Channel(AsyncFd<OwnedFd>);

impl Channel {
    /// Wraps one end of a pipe.
    pub(super) fn pipe(end: OwnedFd, interest: Interest) -> io::Result<Self> {
        ioctl_fionbio(&end, true)?;
        #[expect(deprecated, reason = "sound for an OwnedFd, which stays what it is; the replacement is unsafe")]
        Ok(Self(AsyncFd::with_interest(end, interest)?))
    }

    /// Wraps the master side of a PTY.
    pub(super) fn terminal(end: OwnedFd) -> io::Result<Self> {
        Self::pipe(end, Interest::READABLE | Interest::WRITABLE)
    }

    /// Returns the next chunk of output; empty at EOF.
    pub(super) async fn read(&self) -> io::Result<Bytes> {
        let mut buffer = vec![0; CHUNK_SIZE];
        let read = self.0.async_io(Interest::READABLE, |end| Ok(rustix::io::read(end, &mut buffer[..])?)).await;
        let length = match read {
            // A PTY returns EIO once no process has it open.
            Err(error) if error.raw_os_error() == Some(Errno::IO.raw_os_error()) => 0,
            length => length?,
        };
        buffer.truncate(length);
        Ok(buffer.into())
    }

    /// Writes all of `bytes`, with backpressure.
    pub(super) async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = self.0.async_io(Interest::WRITABLE, |end| Ok(rustix::io::write(end, bytes)?)).await?;
            bytes = &bytes[written..];
        }
        Ok(())
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.get_ref().as_fd()
    }
}
