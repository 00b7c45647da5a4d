use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinHandle;

use super::buffers::{Buffers, CHUNK_SIZE};
use crate::blocking_permit::ReadProgress;
use crate::store::Part;

/// The body of a response.
pub(crate) enum Body {
    /// Bytes in memory.
    Whole(Bytes),
    /// A byte range of a file.
    File(FilePart),
    /// A NAR that is read from a store.
    Store(StoreNar),
    /// Chunks from another task, with the number of bytes that are left, if that is known.
    Chunks(mpsc::Receiver<io::Result<Bytes>>, Option<u64>),
    /// Another body, with the permits that it holds while it is sent.
    Counted { body: Box<Self>, _permits: [OwnedSemaphorePermit; 2] },
}

/// A NAR, or a part of one, that is being read from a store.
pub(crate) struct StoreNar {
    parts: mpsc::Receiver<io::Result<Part>>,
    /// The number of bytes that are left.
    remaining: u64,
    progress: ReadProgress,
    /// The file that is being sent.
    file: Option<FilePart>,
    buffers: Buffers,
}

/// A byte range of a file.
pub(crate) struct FilePart {
    file: Arc<File>,
    at: u64,
    end: u64,
    buffers: Buffers,
    reading: Option<JoinHandle<io::Result<Bytes>>>,
}

impl Body {
    pub(super) fn file(file: File, from: u64, to: u64) -> Self {
        Self::File(FilePart::new(file, from..to, Buffers::default()))
    }

    pub(super) fn store(parts: mpsc::Receiver<io::Result<Part>>, length: u64, progress: ReadProgress) -> Self {
        Self::Store(StoreNar { parts, remaining: length, progress, file: None, buffers: Buffers::default() })
    }
}

impl StoreNar {
    /// Returns the next chunk, or `None` at the end.
    fn next(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        loop {
            if let Some(file) = self.file.as_mut().filter(|file| file.at < file.end) {
                return file.next(context).map(|chunk| Some(self.counted(chunk)));
            }
            match ready!(self.parts.poll_recv(context)) {
                Some(Ok(Part::File(file, range))) => {
                    self.file = Some(FilePart::new(file, range, self.buffers.clone()));
                }
                Some(Ok(Part::Bytes(bytes))) => return Poll::Ready(Some(self.counted(Ok(bytes)))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None if self.remaining > 0 => return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into()))),
                None => return Poll::Ready(None),
            }
        }
    }

    fn counted(&mut self, chunk: io::Result<Bytes>) -> io::Result<Bytes> {
        if let Ok(chunk) = &chunk {
            self.remaining = self.remaining.saturating_sub(chunk.len() as u64);
            self.progress.note();
        }
        chunk
    }
}

impl FilePart {
    fn new(file: File, range: Range<u64>, buffers: Buffers) -> Self {
        Self { file: Arc::new(file), at: range.start, end: range.end, buffers, reading: None }
    }

    /// Returns the next chunk: immediately if it is in the page cache, otherwise via a blocking thread.
    fn next(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        let remaining = self.end - self.at;
        let wanted = usize::try_from(remaining).unwrap_or(CHUNK_SIZE).min(CHUNK_SIZE);
        if self.reading.is_none() {
            let mut chunk = self.buffers.take();
            match read_cached(&self.file, &mut chunk[..wanted], self.at) {
                Ok(read) if read > 0 => {
                    self.at += read as u64;
                    return Poll::Ready(Ok(self.buffers.chunk(chunk, read)));
                }
                // If this was an error, the other thread gets it as well.
                _ => {
                    let file = Arc::clone(&self.file);
                    let at = self.at;
                    let buffers = self.buffers.clone();
                    self.reading = Some(tokio::task::spawn_blocking(move || {
                        file.read_exact_at(&mut chunk[..wanted], at)?;
                        Ok(buffers.chunk(chunk, wanted))
                    }));
                }
            }
        }
        let Some(reading) = &mut self.reading else { return Poll::Pending };
        let read = ready!(Pin::new(reading).poll(context));
        self.reading = None;
        let chunk = read.unwrap_or_else(|_| Err(io::Error::other("read was cancelled")))?;
        self.at += chunk.len() as u64;
        Poll::Ready(Ok(chunk))
    }
}

/// Reads from the page cache, and fails rather than waiting for the disk.
#[cfg(target_os = "linux")]
fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    Ok(rustix::io::preadv2(file, &mut [io::IoSliceMut::new(buffer)], offset, rustix::io::ReadWriteFlags::NOWAIT)?)
}

#[cfg(not(target_os = "linux"))]
fn read_cached(_: &File, _: &mut [u8], _: u64) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let chunk = match self.get_mut() {
            Self::Counted { body, .. } => return Pin::new(&mut **body).poll_frame(context),
            Self::Whole(bytes) if bytes.is_empty() => return Poll::Ready(None),
            Self::Whole(bytes) => Ok(std::mem::take(bytes)),
            Self::File(part) if part.at >= part.end => return Poll::Ready(None),
            Self::File(part) => ready!(part.next(context)),
            Self::Store(nar) => match ready!(nar.next(context)) {
                Some(chunk) => chunk,
                None => return Poll::Ready(None),
            },
            Self::Chunks(chunks, remaining) => match ready!(chunks.poll_recv(context)) {
                Some(chunk) => {
                    if let (Some(remaining), Ok(chunk)) = (remaining, &chunk) {
                        *remaining = remaining.saturating_sub(chunk.len() as u64);
                    }
                    chunk
                }
                // The sender stopped early. The client must not mistake this for the end of the body.
                None if remaining.is_some_and(|remaining| remaining > 0) => Err(io::ErrorKind::UnexpectedEof.into()),
                None => return Poll::Ready(None),
            },
        };
        Poll::Ready(Some(chunk.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::File(part) => part.at >= part.end,
            Self::Store(nar) => nar.remaining == 0,
            Self::Chunks(_, remaining) => *remaining == Some(0),
            Self::Counted { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::File(part) => SizeHint::with_exact(part.end - part.at),
            Self::Store(nar) => SizeHint::with_exact(nar.remaining),
            Self::Chunks(_, Some(remaining)) => SizeHint::with_exact(*remaining),
            Self::Chunks(_, None) => SizeHint::default(),
            Self::Counted { body, .. } => body.size_hint(),
        }
    }
}
