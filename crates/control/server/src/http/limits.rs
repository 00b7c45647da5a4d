//! A server's concurrency limits, and its timeouts for slow clients. Excess requests are shed immediately, so that those in flight stay
//! fast.

use std::time::Duration;

use icefield_api::{BodySize, FilePart, RequestKind};

/// The maximum number of open connections, unless the system allows fewer open files: one for each of 50,000 agents, and
/// some more.
pub(crate) const MAX_CONNECTIONS: usize = 65_536;

/// The time within which a client must authenticate, by certificate or by a request with a token.
pub(crate) const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for a client to send the head of a request. It is also the timeout for an idle connection.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of a request's head, in bytes. A connection buffers no more than that of the data that it has
/// received.
pub(crate) const HEAD_BYTES: usize = 32 << 10;

/// The maximum number of header lines.
pub(crate) const MAX_HEADERS: usize = 64;

/// The idle timeout within a request body.
pub(crate) const BODY_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for a whole body.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the maximum size of a body of this class, in bytes.
pub(crate) const fn body_limit(size: BodySize) -> usize {
    match size {
        BodySize::Small => 64 << 10,
        BodySize::Heartbeat => 8 << 20,
        BodySize::Part => FilePart::MAX_BYTES,
        BodySize::Large => 64 << 20,
    }
}

/// The maximum size of a message between servers, in bytes: it may be a snapshot of the largest state.
pub(crate) const PEER_BODY: usize = 4 << 30;

/// The timeout for a client that stops reading a response.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The memory for unread responses, in bytes. As it fills, the clients that hold the most are rejected first.
pub(crate) const RESPONSE_MEMORY: usize = 512 << 20;

/// The memory for unread responses that each client is guaranteed, in bytes.
pub(crate) const RESPONSE_MEMORY_PER_CLIENT: usize = 8 << 20;

/// The minimum charge for an unread response, in bytes.
pub(crate) const MIN_RESPONSE_CHARGE: usize = 4 << 10;

/// The maximum size of a response, in bytes, that is read from another server to its end before it is forwarded, so that the connection to
/// that server is free again.
pub(crate) const MAX_BUFFERED_RESPONSE: u64 = 256 << 10;

/// The concurrency limit for one kind of request.
pub(crate) struct RequestLimit {
    /// The maximum number of concurrent requests of this kind.
    pub(crate) total: usize,
    /// One requester may take this fraction (1/N) of the free slots. A node needs only a few, and there are thousands of nodes.
    pub(crate) divisor: usize,
    /// A noun for these requests, for messages.
    pub(crate) noun: &'static str,
}

/// Returns the limit on the requests of a kind.
pub(crate) const fn request_limit(kind: RequestKind) -> RequestLimit {
    let (total, divisor, noun) = match kind {
        RequestKind::Heartbeat => (65_536, 256, "heartbeats"),
        RequestKind::NodeConfig => (163_840, 640, "agent long polls"),
        RequestKind::Watch => (1_024, 4, "watches"),
        RequestKind::Read => (256, 4, "reads"),
        RequestKind::Write => (4_096, 4, "changes"),
        RequestKind::Compute => (8, 4, "plans and applies"),
        RequestKind::Stream => (512, 4, "logs"),
        RequestKind::Session => (256, 4, "sessions"),
        RequestKind::Backup => (1_024, 4, "backup transfers"),
    };
    RequestLimit { total, divisor, noun }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use icefield_api::OPERATIONS;

    use super::*;

    /// Lists who may use each operation, and which limits it has.
    #[test]
    fn table() {
        let mut table = String::new();
        for operation in OPERATIONS {
            let path = operation.path;
            let access = operation.access.as_str();
            let kinds = format!("{:?}, {:?} with after", operation.kind_of(None), operation.kind_of(Some("after=1")));
            let body = body_limit(operation.body) >> 10;
            let key = if operation.is_write { ", with a key" } else { "" };
            let _ = writeln!(
                table,
                "{:<17} {:<6} {path:<48} {access:<15} {kinds:<30} {body:>5} KiB{key}",
                operation.id,
                operation.method.as_str()
            );
        }
        insta::assert_snapshot!(table);
    }
}
