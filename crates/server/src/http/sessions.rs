//! Sessions with running replicas: commands beside them, and what builds on that.
//!
//! A session is one request whose body and whose answer go on until either side ends it. Its first line is a [`SessionRequest`].
//! The leader checks the permission, writes the session into the audit log, and then passes all bytes between the client and the
//! agent, which speak HTTP/2 with each other. That protocol never stops reading, so a client that is slow does not hold up a server.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, TryStreamExt};
use icefield_api::SessionRequest;
use icefield_cluster::state::Refusal;
use icefield_placement::ReplicaId;
use icefield_raft::Leader;
use icefield_spec::{Name, Port, ReplicaIndex, ServiceName};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio_util::io::{ReaderStream, StreamReader};

use super::admission::BodyBudget;
use super::agents::AgentClient;
use super::app::App;
use super::failure::Failure;
use super::forward::{self, ForwardError};
use super::guard::guard;
use super::handler::Route;
use super::headers::FORWARDED;
use super::limits::BODY_PAUSE;
use super::names::named;
use super::requester::Requester;
use super::sender::Sender;

/// Has the leader answer a request whose body is a stream. Such a request cannot be repeated, so it is sent only once.
pub(super) async fn dispatch(app: &Arc<App>, route: &Route, request: Request, requester: &Arc<Requester>) -> Response {
    let operation = route.operation;
    let admitted = requester.claim_place(request.extensions()).and_then(|()| {
        app.admission.check(operation.kind, requester)?;
        app.admission.admit(operation.kind, app.admission.body(BodyBudget::Known, requester))
    });
    let admitted = match admitted {
        Ok(admitted) => admitted,
        Err(failure) => return failure.into_response(),
    };
    let answer = leaders_answer(app, route, request).await.unwrap_or_else(IntoResponse::into_response);
    app.admission.charge_until_sent(admitted, operation.kind, answer)
}

async fn leaders_answer(app: &Arc<App>, route: &Route, request: Request) -> Result<Response, Failure> {
    let mut leader = app.group.leader();
    let known = leader.wait_for(|leader| *leader != Leader::Nobody);
    let leader = match tokio::time::timeout(app.timings.leader_timeout, known).await {
        Ok(Ok(leader)) => leader.clone(),
        Ok(Err(_)) | Err(_) => Leader::Nobody,
    };
    match leader {
        Leader::Me(_) => Ok(guard(app, route, request).await),
        _ if request.headers().contains_key(FORWARDED) => Err(Failure::not_leader()),
        Leader::Nobody => Err(Failure::leaderless(&app.peer_reports.silent())),
        Leader::Other(member) => {
            let (parts, body) = request.into_parts();
            let body = reqwest::Body::wrap_stream(body.into_data_stream());
            let answer = forward::forward(app, &member, route.operation, &parts, body).await;
            answer.map_err(|(ForwardError::NotSent | ForwardError::Lost)| Failure::not_leader())
        }
    }
}

/// Connects the client with the agent that runs the replica.
pub(crate) async fn open(
    State(app): State<Arc<App>>,
    Path((service, index)): Path<(String, String)>,
    sender: Sender,
    body: Body,
) -> Result<Response, Failure> {
    /// The timeout for the start of the agent's answer.
    const ANSWER: Duration = Duration::from_secs(8);
    let index: ReplicaIndex =
        index.parse().map_err(|_| Failure::invalid(format!("{index:?} is not the index of a replica")))?;
    let state = app.state().await?;
    let author = sender.author;
    let replica = ReplicaId::new(named(&state, &service, &author.namespaces)?, index);
    if let Err(refusal) = state.check_reach(&replica.service, &author) {
        return Err(Refusal::from(refusal).into());
    }
    let Some(node) = state.placed.get(&replica).map(|assignment| assignment.node.clone()) else {
        return Err(Failure::not_found(format!("replica {replica} is on no node")));
    };
    let agent = AgentClient::of(&app, &state, &node)?;

    let mut body = StreamReader::new(body.into_data_stream().map_err(std::io::Error::other));
    let mut line = Vec::new();
    let mut start = (&mut body).take(SessionRequest::LONGEST as u64);
    let read = tokio::time::timeout(BODY_PAUSE, start.read_until(b'\n', &mut line)).await;
    if !matches!(read, Ok(Ok(_))) || !line.ends_with(b"\n") {
        let most = SessionRequest::LONGEST >> 10;
        return Err(Failure::invalid(format!("the body must begin with a line of JSON of at most {most} KiB")));
    }
    let request: SessionRequest = serde_json::from_slice(&line).map_err(|error| {
        Failure::invalid(format!("the first line of the body does not describe a session: {error}"))
    })?;
    if let SessionRequest::Forward { port } = &request {
        check_protocol(&state, &replica.service, port)?;
    }
    let mut facts = author.facts(None, "begun".into());
    facts.subject = format!("{replica} on {node}: {request}");
    // Without this entry, there is no session.
    app.audit(facts).await?;

    let path = format!("/v1/replicas/{}/{index}/session", replica.service.file_name());
    let line = futures_util::stream::iter([Ok(line.into())]);
    agent.session(&path, reqwest::Body::wrap_stream(line.chain(ReaderStream::new(body))), ANSWER).await
}

/// Refuses to forward TCP connections to a port that a service has declared for UDP alone. Another service may have that number for
/// TCP.
fn check_protocol(state: &icefield_cluster::State, service: &ServiceName, wanted: &str) -> Result<(), Failure> {
    let declared = state.spec.as_ref().and_then(|spec| spec.services.get(service));
    let mut ports = declared.into_iter().flat_map(|declared| &declared.unit.ports);
    let is_wanted = |name: &Name, port: Port| {
        name.as_str() == wanted || port.number().is_some_and(|number| number.to_string() == wanted)
    };
    match ports.any(|(name, port)| matches!(port, Port::Udp(_)) && is_wanted(name, *port)) {
        true => Err(Failure::invalid(format!("port {wanted} of {service} is for UDP, and only TCP can be forwarded"))),
        false => Ok(()),
    }
}
