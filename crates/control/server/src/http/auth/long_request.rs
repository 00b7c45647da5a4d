use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use futures_util::stream::unfold;
use icefield_api::{Operation, RequestKind};
use icefield_cluster::access::{Caller, Credentials, allows};
use icefield_raft::Leader;

use super::guard::token;
use super::sender::Sender;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::reading::is_stale;

/// Reauthorizes a long-running request: a log stream or a watch.
///
/// The sender may lose the permission before the response ends, when its token expires or is revoked, or its machine is
/// removed. Senders with a token are checked again every few seconds. Agents wait by the thousand, but for a minute at
/// most and only for their own data, so they are checked once more when there is a response.
pub(crate) struct LongRequest {
    app: Arc<App>,
    presented: Credentials,
    token: Option<String>,
    operation: &'static Operation,
    node: Option<String>,
    /// True for a stale read, which this server may serve even while partitioned.
    stale: bool,
    is_stream: bool,
}

impl LongRequest {
    /// The interval between two checks of the sender's permission.
    const POLL_INTERVAL: Duration = Duration::from_secs(2);
    /// The number of consecutive checks without contact to a leader (or, as the leader, to a quorum) after which this server can no longer
    /// tell who is authorized.
    const MAX_CHECKS_WITHOUT_QUORUM: u32 = 5;

    /// Starts tracking an authorized request. Returns `None` if it is not long-running.
    pub(crate) fn new(app: &Arc<App>, operation: &'static Operation, parts: &Parts, sender: &Sender) -> Option<Self> {
        let kind = operation.kind_of(parts.uri.query());
        let is_stream = matches!(kind, RequestKind::Stream | RequestKind::Session);
        let lasts = is_stream || matches!(kind, RequestKind::Watch | RequestKind::NodeConfig);
        if !lasts || sender.caller == Caller::Local {
            return None;
        }
        let node = match &sender.caller {
            Caller::Node(name) => Some(name.to_string()),
            _ => None,
        };
        Some(Self {
            app: Arc::clone(app),
            presented: sender.presented.clone(),
            token: token(&parts.headers).map(str::to_owned),
            operation,
            node,
            stale: is_stale(operation, parts),
            is_stream,
        })
    }

    /// Waits for `answer` and returns it, or returns a failure if the sender loses the permission.
    pub(crate) async fn respond(self, answer: impl Future<Output = Response>) -> Response {
        if self.token.is_none() {
            let response = answer.await;
            return match self.check_permission().await {
                Ok(()) => response,
                Err(failure) => failure.into_response(),
            };
        }
        let response = tokio::select! {
            response = answer => response,
            failure = self.permission_lost() => return failure.into_response(),
        };
        if self.is_stream { response.map(|body| self.until_lost(body)) } else { response }
    }

    /// Returns a body that is interrupted when its receiver loses the permission.
    fn until_lost(self, body: Body) -> Body {
        type Lost = Pin<Box<dyn Future<Output = ApiError> + Send>>;
        let lost: Lost = Box::pin(async move { self.permission_lost().await });
        let chunks = unfold(Some((body.into_data_stream(), lost)), |state| async move {
            let (mut chunks, mut lost) = state?;
            tokio::select! {
                chunk = chunks.next() => Some((chunk?.map_err(io::Error::other), Some((chunks, lost)))),
                _ = &mut lost => Some((Err(io::Error::other("the caller is no longer authorized to read this")), None)),
            }
        });
        Body::from_stream(chunks)
    }

    /// Waits until the sender has lost the permission, and returns the reason.
    async fn permission_lost(&self) -> ApiError {
        let mut cut_off = 0;
        loop {
            tokio::time::sleep(Self::POLL_INTERVAL).await;
            if let Err(failure) = self.check_permission().await {
                return failure;
            }
            if !self.stale && self.is_stream {
                cut_off = if self.has_quorum_contact().await { 0 } else { cut_off + 1 };
                if cut_off == Self::MAX_CHECKS_WITHOUT_QUORUM {
                    return ApiError::not_leader();
                }
            }
        }
    }

    async fn check_permission(&self) -> Result<(), ApiError> {
        let state = self.app.group.state().await;
        let caller = Caller::of(&state.trust, &self.presented, self.token.as_deref(), self.app.clock.now());
        Ok(allows(&caller, self.operation.access, self.node.as_deref())?)
    }

    /// True if this server would learn that a token was revoked.
    async fn has_quorum_contact(&self) -> bool {
        let leader = self.app.group.leader().borrow().clone();
        match leader {
            Leader::Other(_) => true,
            Leader::Unknown => false,
            Leader::Me(_) => {
                tokio::time::timeout(Self::POLL_INTERVAL, self.app.state()).await.is_ok_and(|state| state.is_ok())
            }
        }
    }
}
