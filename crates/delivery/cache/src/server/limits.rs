use std::time::Duration;

/// The limits and timeouts of a cache server.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The maximum number of open connections.
    pub connections: usize,
    /// The maximum number of concurrent NAR transfers. Further requests are told to retry.
    pub nar_transfers: usize,
    /// The maximum number of reader threads that may block on clients; further requests are queued. Keep it well below the 512 threads of
    /// the blocking pool, because each NAR may need a second thread.
    pub reader_threads: usize,
    /// True if metadata of the store is dropped from memory when the last connection ends. It suits caches that are
    /// rarely used.
    pub clear_when_idle: bool,
    /// The timeout for a client that stops reading a response, sending a body or acknowledging PINGs.
    pub stall_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 4096,
            nar_transfers: 1 << 20,
            reader_threads: 256,
            clear_when_idle: false,
            stall_timeout: Duration::from_secs(30),
        }
    }
}

/// The timeout for acquiring a reader permit.
pub(super) const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// One client may use 1/N of the transfer permits and of the reader threads.
pub(super) const CLIENT_SHARE_DIVISOR: usize = 4;
/// The timeout for request headers, which is also the keep-alive idle timeout.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for the first request, including the TLS handshake.
pub(super) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of the request headers, in bytes.
pub(super) const MAX_HEADER_BYTES: usize = 32 << 10;
/// The size of a connection's receive buffer, in bytes.
pub(super) const READ_BUFFER_SIZE: usize = 128 << 10;
/// The number of concurrent requests on an HTTP/2 connection.
pub(super) const MAX_CONCURRENT_STREAMS: u32 = 32;
/// The maximum number of header lines.
pub(super) const MAX_HEADERS: usize = 64;
