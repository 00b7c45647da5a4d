use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::members::Member;
use super::rpc::Rpc;

/// Carries messages to the other servers: over HTTP, or through a simulated network.
pub trait Transport: Debug + Send + Sync + 'static {
    /// Sends a message and waits at most `timeout` for its response.
    fn send_rpc(&self, message: Message, timeout: Duration) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}

/// A message from one server to another.
#[derive(Debug, Clone)]
pub struct Message {
    /// The name and URL of the server that the message is for.
    pub to: Member,
    /// The group of both servers.
    pub group: Arc<str>,
    /// The kind of message.
    pub rpc: Rpc,
    /// The content, in parts that are sent one after the other.
    pub body: Vec<Bytes>,
}

/// The reason why a message got no response.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{to}: {reason}")]
pub struct TransportError {
    /// The URL of the server that the message was for.
    pub to: String,
    /// The cause.
    pub reason: String,
}
