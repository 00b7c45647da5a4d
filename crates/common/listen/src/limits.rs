use std::time::Duration;

use rustix::process::{Resource, getrlimit};

/// The number of file descriptors that are reserved for the rest of the process: logs, snapshots, outgoing connections.
const RESERVED_FDS: usize = 256;

/// The maximum number of unauthenticated connections with TLS. An idle connection needs about 30 KiB.
const MAX_UNAUTHENTICATED: usize = 2_048;

/// The limits of a listener and its timeouts for clients.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The maximum number of open connections. It is reduced if the process may not open as many files.
    pub connections: usize,
    /// The time that a client has to authenticate, including the TLS handshake.
    pub authentication_timeout: Duration,
    /// The timeout for reading request headers. Also the idle timeout of HTTP/1.1 connections.
    pub head_timeout: Duration,
    /// The maximum size of the head of an HTTP/2 request, in bytes.
    pub head_bytes: u32,
    /// The maximum number of header lines in an HTTP/1.1 request.
    pub headers: usize,
    /// The size of an HTTP/1.1 connection's receive buffer, in bytes. The head of a request must fit into it.
    pub buffer: usize,
    /// The timeout for a stalled write.
    pub write_timeout: Duration,
    /// The limits for HTTP/2 clients. With `None`, only HTTP/1.1 is served.
    pub http2: Option<Http2>,
}

/// The limits of an HTTP/2 connection.
#[derive(Debug, Clone)]
pub struct Http2 {
    /// The maximum number of requests in progress.
    pub streams: u32,
    /// The flow control window of each request body, in bytes. With `None`, it is adaptive.
    pub window: Option<u32>,
    /// The time without a frame after which the client gets a PING.
    pub ping_interval: Duration,
    /// The PING acknowledgement timeout.
    pub ping_timeout: Duration,
}

/// The limits on concurrent connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlotLimits {
    pub(crate) all: usize,
    /// The maximum number of connections whose clients have not authenticated.
    pub(crate) unauthenticated: usize,
    /// The maximum number of authenticated clients' connections. The sum of both numbers can exceed `all`, because unauthenticated
    /// connections are closed when others need their slots.
    pub(crate) authenticated: usize,
}

impl SlotLimits {
    /// Divides `connections` between authenticated and unauthenticated clients. The total is capped by the open file limit.
    pub(crate) fn new(connections: usize, plain: bool) -> Self {
        let files = getrlimit(Resource::Nofile).current;
        let files = files.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX));
        Self::within(connections.min(files.saturating_sub(RESERVED_FDS).max(files / 2)), plain)
    }

    /// Computes the limits for this number of connections. Without TLS an idle connection needs hardly any memory, so
    /// unauthenticated clients may use all free slots.
    pub(crate) fn within(connections: usize, plain: bool) -> Self {
        let all = connections.max(2);
        let unauthenticated = (all / 4).clamp(1, MAX_UNAUTHENTICATED);
        let authenticated = all - unauthenticated;
        Self { all, unauthenticated: if plain { all } else { unauthenticated }, authenticated }
    }

    /// Returns the maximum number of authenticated connections with the reserve for users: an eighth of the other slots.
    pub(crate) const fn with_reserve(&self) -> usize {
        self.authenticated + (self.all - self.authenticated) / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_slots_are_for_authenticated_clients() {
        assert_eq!(
            SlotLimits::within(16_384, false),
            SlotLimits { all: 16_384, unauthenticated: 2_048, authenticated: 14_336 }
        );
        assert_eq!(SlotLimits::within(344, false), SlotLimits { all: 344, unauthenticated: 86, authenticated: 258 });
        assert_eq!(SlotLimits::within(344, true), SlotLimits { all: 344, unauthenticated: 344, authenticated: 258 });
        assert_eq!(SlotLimits::within(0, false), SlotLimits { all: 2, unauthenticated: 1, authenticated: 1 });
    }
}
