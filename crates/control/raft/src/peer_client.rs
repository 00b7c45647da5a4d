use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::AnyError;
use serde::de::DeserializeOwned;

use super::members::Member;
use super::rpc::Rpc;
use super::transport::{Message, Transport};

/// A client that sends messages to one server of the group.
#[derive(Debug, Clone)]
pub(super) struct PeerClient {
    transport: Arc<dyn Transport>,
    group: Arc<str>,
    to: Member,
}

impl PeerClient {
    pub(super) fn new(transport: Arc<dyn Transport>, group: Arc<str>, to: Member) -> Self {
        Self { transport, group, to }
    }

    /// Sends a message, whose body may be in parts, and returns the parsed response, which must arrive within `timeout`.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        rpc: Rpc,
        body: Vec<Bytes>,
        timeout: Duration,
    ) -> Result<T, AnyError> {
        let message = Message { to: self.to.clone(), group: Arc::clone(&self.group), rpc, body };
        let response = self.transport.send_rpc(message, timeout).await.map_err(|error| AnyError::new(&error))?;
        serde_json::from_slice(&response).map_err(|error| AnyError::new(&error))
    }
}

/// Encodes the body of a message.
pub(super) fn encode(request: &impl serde::Serialize) -> Result<Bytes, AnyError> {
    serde_json::to_vec(request).map(Bytes::from).map_err(|error| AnyError::new(&error))
}
