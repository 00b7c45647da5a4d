use std::fs::File;
use std::io;
use std::pin::pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use icefield_client::SessionError;
use icefield_command::CommandError;
use tokio::sync::mpsc;

/// The read buffer size in bytes.
const CHUNK_SIZE: usize = 32 << 10;

/// Returns stdin as a stream.
///
/// A dedicated thread reads it, so that a blocked read cannot prevent this process from exiting.
pub(super) fn standard_input() -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    read_from(|| io::stdin().lock())
}

/// Returns the content of a file as a stream.
pub(super) fn file(file: File) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    read_from(|| file)
}

fn read_from<R: io::Read>(
    open: impl FnOnce() -> R + Send + 'static,
) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    let (sender, receiver) = mpsc::channel(2);
    std::thread::spawn(move || {
        let mut input = open();
        let mut buffer = vec![0; CHUNK_SIZE];
        loop {
            let read = match input.read(&mut buffer) {
                Ok(0) => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.map(|length| Bytes::copy_from_slice(&buffer[..length])),
            };
            if sender.blocking_send(read).is_err() {
                return;
            }
        }
    });
    received(receiver)
}

/// Writes a stream to stdout or stderr, unchanged.
pub(super) async fn copy<W: io::Write + 'static>(
    from: impl Stream<Item = Result<Bytes, SessionError>>,
    to: fn() -> W,
) -> Result<(), CommandError> {
    let mut from = pin!(from);
    while let Some(chunk) = from.next().await {
        let chunk = chunk.map_err(session_error)?;
        let write = move || {
            let mut to = to();
            to.write_all(&chunk).and_then(|()| to.flush())
        };
        // This process must keep responding to the agent's pings while its output is blocked.
        tokio::task::spawn_blocking(write).await.map_err(io::Error::other)??;
    }
    Ok(())
}

/// Returns the beginning of a short stream as text.
pub(super) async fn text(from: impl Stream<Item = Result<Bytes, SessionError>>) -> Result<String, CommandError> {
    const MAX_LENGTH: usize = 4 << 10;
    let mut from = pin!(from);
    let mut kept = Vec::new();
    while let Some(chunk) = from.next().await {
        let chunk = chunk.map_err(session_error)?;
        kept.extend_from_slice(&chunk[..chunk.len().min(MAX_LENGTH - kept.len())]);
    }
    Ok(String::from_utf8_lossy(&kept).trim_end().to_owned())
}

/// Adapts blocking writes to an async stream.
pub(super) struct StreamWriter(pub(super) mpsc::Sender<io::Result<Bytes>>);

impl io::Write for StreamWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(CHUNK_SIZE)];
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(piece)));
        sent.map(|()| piece.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Adapts an async stream to blocking reads.
pub(super) struct StreamSource {
    pub(super) chunks: mpsc::Receiver<io::Result<Bytes>>,
    pub(super) rest: Bytes,
}

impl io::Read for StreamSource {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.rest = chunk?,
                None => return Ok(0),
            }
        }
        let length = buffer.len().min(self.rest.len());
        buffer[..length].copy_from_slice(&self.rest.split_to(length));
        Ok(length)
    }
}

/// Wraps a channel receiver in a stream.
pub(super) fn received(
    chunks: mpsc::Receiver<io::Result<Bytes>>,
) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    futures_util::stream::unfold(chunks, async |mut chunks| Some((chunks.recv().await?, chunks)))
}

/// Converts the error of a session.
pub(super) fn session_error(error: SessionError) -> CommandError {
    match &error {
        SessionError::Rejected(message) => CommandError::new(message.clone()),
        SessionError::Lost(source) => CommandError::caused_by(error.to_string(), source),
    }
}
