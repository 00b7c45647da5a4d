use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// The read buffer size, in bytes.
pub(super) const CHUNK_SIZE: usize = 256 << 10;

/// A buffer pool for one body, which avoids allocating and zeroing a buffer per chunk.
#[derive(Debug, Clone, Default)]
pub(super) struct Buffers(Arc<Mutex<Vec<Vec<u8>>>>);

/// A buffer that can be reused once it has been sent.
struct Chunk {
    buffer: Vec<u8>,
    length: usize,
    pool: Buffers,
}

impl Buffers {
    /// Returns a buffer of [`CHUNK_SIZE`] bytes.
    pub(super) fn take(&self) -> Vec<u8> {
        let free = self.0.lock().pop();
        free.unwrap_or_else(|| vec![0; CHUNK_SIZE])
    }

    /// Returns the first `length` bytes of a buffer, ready to be sent.
    pub(super) fn chunk(&self, buffer: Vec<u8>, length: usize) -> Bytes {
        Bytes::from_owner(Chunk { buffer, length, pool: self.clone() })
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.buffer[..self.length]
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let buffer = std::mem::take(&mut self.buffer);
        self.pool.0.lock().push(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_reused() {
        let buffers = Buffers::default();
        let mut first = buffers.take();
        first[..2].copy_from_slice(b"ab");
        let place = first.as_ptr();
        let chunk = buffers.chunk(first, 2);
        assert_eq!(&chunk[..], b"ab");
        let second = buffers.take();
        assert_ne!(second.as_ptr(), place, "it is still to be sent");
        drop(chunk);
        let third = buffers.take();
        assert_eq!(third.as_ptr(), place);
    }
}
