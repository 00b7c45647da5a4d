use std::time::Duration;

/// The limits of a server, and its patience with slow clients.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The largest accepted NAR, in bytes without compression.
    pub max_nar_size: u64,
    /// The largest number of open connections.
    pub connections: usize,
    /// The number of uploads that are checked at a time. Others wait.
    pub uploads: usize,
    /// The number of NARs that are sent at a time. Further requests are told to try again.
    pub sending: usize,
    /// The number of NARs that are read at a time by threads which wait for their clients. Others wait. It must be far
    /// less than the 512 threads for blocking work, because each NAR may need a second one.
    pub reading: usize,
    /// True if metadata of the store is dropped from memory when the last connection ends. It suits caches that are
    /// rarely used.
    pub clear_when_idle: bool,
    /// The longest time for which a client may read nothing of a response, send nothing of a body, or not answer a PING.
    pub stall_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_nar_size: 16 << 30,
            connections: 4096,
            uploads: 4,
            sending: 1 << 20,
            reading: 256,
            clear_when_idle: false,
            stall_timeout: Duration::from_secs(30),
        }
    }
}

/// The longest time that a request waits until its NAR may be read.
pub(super) const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Each client may use one part in this many of the NARs that are sent at a time, and of the threads that wait for
/// clients.
pub(super) const CLIENT_SHARE_DIVISOR: usize = 4;
/// The longest time that a client may take to send the head of a request, and that a connection may be idle.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest time until a client's first request, including the TLS handshake.
pub(super) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest size of a request's head, in bytes.
pub(super) const MAX_HEADER_BYTES: usize = 32 << 10;
/// The size of a connection's receive buffer, in bytes.
pub(super) const READ_BUFFER_SIZE: usize = 128 << 10;
/// The number of concurrent requests on an HTTP/2 connection.
pub(super) const MAX_CONCURRENT_STREAMS: u32 = 32;
/// The flow-control window of a request's body over HTTP/2, in bytes.
pub(super) const STREAM_WINDOW: u32 = 512 << 10;
/// The largest number of header lines.
pub(super) const MAX_HEADERS: usize = 64;
/// The largest size of an uploaded file that is not a NAR, such as a build log or a realisation, in bytes.
pub(super) const MAX_EXTRA_FILE_SIZE: usize = 16 << 20;
/// The number of bytes that must stay free on the disk after an upload.
pub(super) const MIN_FREE_DISK: u64 = 16 << 20;
