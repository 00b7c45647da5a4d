//! Sessions with running replicas: exec, file copy and port forwarding.
//!
//! A session is one request whose body and whose response go on until either side ends it. Its first line is a [`SessionRequest`]. The
//! leader checks the permission, writes the session into the audit log, and then passes all bytes between the client and the agent, which
//! speak HTTP/2 with each other. That protocol never stops reading, so a client that is slow does not block a server.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use futures_util::StreamExt;
use icefield_api::{BuildSessionRequest, ErrorCode, SessionRequest};
use icefield_cluster::access::check_session;
use icefield_cluster::reconcile::{check_stop, choose_builder};
use icefield_cluster::state::{Author, Rejection};
use icefield_placement::ReplicaId;
use icefield_spec::{Name, ReplicaIndex};
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use crate::context::AgentClient;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::names::named;
use crate::http::peer::duplex::RequestLines;

/// The timeout for the start of the agent's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// Connects a git endpoint with a node that is reserved for the team whose code it must build.
pub(crate) async fn open_build(State(app): State<Arc<App>>, sender: Sender, body: Body) -> Result<Response, ApiError> {
    let mut body = RequestLines::new(body);
    let BuildSessionRequest { team } = serde_json::from_slice(&body.next(SessionRequest::MAX_BYTES).await?)
        .map_err(|error| ApiError::invalid(format!("invalid request in the first line of the body: {error}")))?;
    let state = app.state().await?;
    let node = choose_builder(&state, &team).map_err(|error| ApiError::new(ErrorCode::Conflict, error.to_string()));
    let mut facts = sender.author.facts(None, if node.is_ok() { "begun" } else { "rejected: no node" }.into());
    facts.subject = node.as_ref().map_or_else(|_| team.to_string(), |node| format!("{team} on {node}"));
    app.audit(facts).await?;
    let body = reqwest::Body::wrap_stream(ReaderStream::new(body.into_rest()));
    AgentClient::of(&app, &state, &node?)?.session("/v1/builds", body, RESPONSE_TIMEOUT).await
}

/// Connects the client with the agent that runs the replica.
pub(crate) async fn open(
    State(app): State<Arc<App>>,
    Path((service, index)): Path<(String, String)>,
    sender: Sender,
    body: Body,
) -> Result<Response, ApiError> {
    let target = SessionTarget::find(&app, (&service, &index), sender).await?;
    let mut body = RequestLines::new(body);
    let line = body.next(SessionRequest::MAX_BYTES).await?;
    let request: SessionRequest = serde_json::from_slice(&line).map_err(|error| {
        ApiError::invalid(format!("invalid session request in the first line of the body: {error}"))
    })?;
    target.open(&app, &request, body.into_rest()).await
}

/// A replica with which the sender may open a session.
pub(super) struct SessionTarget {
    replica: ReplicaId,
    node: Name,
    agent: AgentClient,
    author: Author,
}

impl SessionTarget {
    /// Finds a replica by the parameters of a path, and checks the sender's permission.
    pub(super) async fn find(app: &App, (service, index): (&str, &str), sender: Sender) -> Result<Self, ApiError> {
        let index: ReplicaIndex =
            index.parse().map_err(|_| ApiError::invalid(format!("invalid replica index {index:?}")))?;
        let state = app.state().await?;
        let author = sender.author;
        let replica = ReplicaId::new(named(&state, service, &author.namespaces)?, index);
        if let Err(rejection) = state.check_session_access(&replica.service, &author) {
            return Err(Rejection::from(rejection).into());
        }
        check_session(&state, &replica.service, &author.namespaces)?;
        let Some(node) = state.placed.get(&replica).map(|assignment| assignment.node.clone()) else {
            return Err(ApiError::not_found(format!("replica {replica} is not placed on any node")));
        };
        Ok(Self { agent: AgentClient::of(app, &state, &node)?, replica, node, author })
    }

    /// Audits the session and opens it. `input` goes to the agent, whose output is the body of the response.
    pub(super) async fn open(
        self,
        app: &App,
        request: &SessionRequest,
        input: impl AsyncRead + Send + 'static,
    ) -> Result<Response, ApiError> {
        let Self { replica, node, agent, author } = self;
        if let SessionRequest::ExportVolumes { force: false } | SessionRequest::ImportVolumes { force: false, .. } =
            request
        {
            let state = app.state().await?;
            if let Err(wait) = app.leader_state.inspect(|seen| check_stop(&state, seen, &replica)).await? {
                let message = format!("{replica} cannot stop now: {wait}; try again later, or use --force");
                return Err(ApiError::new(ErrorCode::Conflict, message));
            }
        }
        let mut facts = author.facts(None, "begun".into());
        facts.subject = format!("{replica} on {node}: {request}");
        // Fail closed: no session without an audit entry.
        app.audit(facts).await?;

        let path = format!("/v1/replicas/{}/{}/session", replica.service.file_name(), replica.index);
        let line = serde_json::to_string(request).map_err(|error| ApiError::invalid(error.to_string()))? + "\n";
        let body = futures_util::stream::iter([Ok(line.into())]).chain(ReaderStream::new(input));
        agent.session(&path, reqwest::Body::wrap_stream(body), RESPONSE_TIMEOUT).await
    }
}
