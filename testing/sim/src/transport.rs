use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use icefield_raft::{Message, Rpc, Transport, TransportError};
use icefield_spec::Name;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::hub::Hub;

/// Carries the Raft messages of one server to the others.
#[derive(Debug, Clone)]
pub(crate) struct SimTransport {
    pub(crate) hub: Arc<Hub>,
    /// The number of the sender.
    pub(crate) from: usize,
    /// The number of the sender's start. After a crash, its old tasks can send nothing more.
    pub(crate) incarnation: u64,
    /// The sender's name.
    pub(crate) name: Name,
}

impl Transport for SimTransport {
    fn send_rpc(&self, message: Message, patience: Duration) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let until = Instant::now() + patience;
        let transport = self.clone();
        let (reply, answer) = oneshot::channel();
        let name = message.to.name.clone();
        let failed = move |reason: &str| TransportError { to: name, reason: reason.to_owned() };
        if let Some(to) = self.hub.find(&message.to.api) {
            // The message is sent at once, and stays in flight even if the caller stops waiting.
            if matches!(message.rpc, Rpc::Append | Rpc::PreVote | Rpc::Vote | Rpc::TransferLeader)
                && self.hub.network.duplicates()
            {
                let twice = transport.clone();
                let again = message.clone();
                tokio::spawn(async move { drop(twice.deliver(to, again).await) });
            }
            tokio::spawn(async move {
                if let Some(answer) = transport.deliver(to, message).await {
                    let _ = reply.send(answer);
                }
            });
        }
        Box::pin(async move {
            match timeout_at(until, answer).await {
                Ok(Ok(Ok(answer))) => Ok(answer),
                Ok(Ok(Err(reason))) => Err(failed(&reason)),
                Ok(Err(_)) => {
                    sleep_until(until).await;
                    Err(failed("no response"))
                }
                Err(_) => Err(failed("timed out")),
            }
        })
    }
}

impl SimTransport {
    /// Carries a message to a server and returns its response, or `None` if one of them is lost.
    async fn deliver(&self, to: usize, message: Message) -> Option<Result<Bytes, String>> {
        let Self { hub, from, .. } = self;
        if !self.is_there() || !hub.network.carry(*from, to).await {
            return None;
        }
        let answer = match hub.server(to) {
            None => Err("connection refused".to_owned()),
            Some(server) => {
                let body = message.body.concat();
                hub.trace.mark([*from as u64, to as u64, message.rpc as u64], &body);
                let answer = server.answer(&self.name, &message, body.into()).await;
                if !hub.is_current(to, server.incarnation) {
                    return None;
                }
                answer
            }
        };
        (hub.network.carry(to, *from).await && self.is_there()).then_some(answer)
    }

    fn is_there(&self) -> bool {
        self.hub.is_current(self.from, self.incarnation)
    }
}
