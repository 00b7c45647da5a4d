use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{ErrorCode, EventKind, JoinRequest, JoinResponse, SCHEMA, ServerEntry, ServerMove, Servers};
use icefield_cluster::Command;
use icefield_cluster::access::Caller;
use icefield_cluster::state::{Proposal, TrustStep};
use icefield_pki::Identity;
use icefield_raft::{Member, MemberInfo, MembershipError};
use icefield_spec::Name;
use serde::Deserialize;

use super::server_url::server_url;
use crate::error::ApiError;
use crate::http::app::App;
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::watch::query;
use crate::http::write::Write;

/// Returns the servers of the group.
pub(crate) async fn list(State(app): State<Arc<App>>) -> Result<Json<Servers>, ApiError> {
    app.state().await?;
    Ok(Json(servers(&app).await))
}

/// Adds a server to the group.
pub(crate) async fn join(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<JoinRequest>,
) -> Result<Json<JoinResponse>, ApiError> {
    let JoinRequest { name, api, replaces } = body.parse().await?;
    if !is_name(&name) {
        let message = format!("invalid server name {name:?}: use lower-case letters, digits and dashes");
        return Err(ApiError::invalid(message));
    }
    check_own(&sender, &name)?;
    let api = server_url(&api, app.keyring.is_some())?;
    app.state().await?;
    let instead = replaces.as_ref().map_or_else(String::new, |replaced| format!(", replacing {replaced}"));
    let member = Member { name, api, replaces: replaces.clone() };
    app.group.check_addition(&member)?;
    record_event(&app, &sender, &member.name, format!("joined the cluster{instead}")).await?;
    let number = app.group.add(random_raft_id(), member).await?;
    if let Some(replaced) = replaces {
        revoke_certificates(&app, &sender, &replaced).await?;
    }
    Ok(Json(JoinResponse { schema: SCHEMA, number, group: app.group.group_name().to_owned() }))
}

/// Rejects a server that makes a request for another one. Each server joins and moves only itself.
fn check_own(sender: &Sender, server: &str) -> Result<(), ApiError> {
    match &sender.caller {
        Caller::Server(name) if name.as_str() != server => {
            let message = format!(
                "the request is for server {server} but was sent by {}; a server can only act on its own behalf",
                sender.caller
            );
            Err(ApiError::new(ErrorCode::Forbidden, message))
        }
        _ => Ok(()),
    }
}

/// Updates a server's advertised URL.
pub(crate) async fn relocate(
    State(app): State<Arc<App>>,
    Path(server): Path<String>,
    sender: Sender,
    body: JsonBody<ServerMove>,
) -> Result<Json<Servers>, ApiError> {
    let ServerMove { api } = body.parse().await?;
    check_own(&sender, &server)?;
    let api = server_url(&api, app.keyring.is_some())?;
    app.state().await?;
    app.group.check_member(&server)?;
    record_event(&app, &sender, &server, format!("address changed to {api}")).await?;
    app.group.relocate(&server, &api).await?;
    Ok(Json(servers(&app).await))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ServerRemoval {
    #[serde(default)]
    force: bool,
}

/// Removes a server.
///
/// A leader that removes itself may be gone before it has responded. Then the request reaches the next leader, which completes it.
pub(crate) async fn remove(
    State(app): State<Arc<App>>,
    Path(server): Path<String>,
    sender: Sender,
    uri: Uri,
    write: Write,
) -> Result<Json<Servers>, ApiError> {
    let ServerRemoval { force } = query(&uri)?;
    let state = app.state().await?;
    let has_begun = app.previous_outcome(&write, &state).is_some();
    match app.group.check_removal(&server, force).await {
        // Only its certificates are left to revoke.
        Err(MembershipError::Unknown { .. }) if has_begun || is_enrolled(&app, &server).await => {}
        checked => drop(checked?),
    }
    let notes = vec![(EventKind::Trust, format!("server {server}"), "removed from the cluster".to_owned())];
    app.change(&write, Command::Note { at: app.clock.now(), notes }).await?;
    match app.group.remove(&server, force).await {
        Err(MembershipError::Unknown { .. }) => {}
        removed => removed?,
    }
    revoke_certificates(&app, &sender, &server).await?;
    Ok(Json(servers(&app).await))
}

/// Returns true if the cluster trusts a server of this name.
async fn is_enrolled(app: &App, server: &str) -> bool {
    let Ok(name) = Name::new(server) else { return false };
    app.group.state().await.trust.enrolled.contains_key(&Identity::Server(name))
}

/// Revokes a server's certificates. The server may still exchange Raft messages with the others as long as it is in the
/// group.
async fn revoke_certificates(app: &App, sender: &Sender, server: &str) -> Result<(), ApiError> {
    let Ok(name) = Name::new(server) else { return Ok(()) };
    let identity = Identity::Server(name);
    if app.group.state().await.trust.enrolled.contains_key(&identity) {
        let command = Command::Trust { at: app.clock.now(), step: TrustStep::Forget { identity } };
        let author = Some(sender.author.clone());
        app.group.try_propose(Proposal { command, request: None, author, clock_error: None }).await?;
    }
    Ok(())
}

/// Records as an event what will be done with a server, and who has asked for it. This happens first, so that nothing
/// is done without a record.
async fn record_event(app: &App, sender: &Sender, server: &str, what: String) -> Result<(), ApiError> {
    let notes = vec![(EventKind::Trust, format!("server {server}"), what)];
    let command = Command::Note { at: app.clock.now(), notes };
    let author = Some(sender.author.clone());
    app.group.try_propose(Proposal { command, request: None, author, clock_error: None }).await?;
    Ok(())
}

/// Returns the whole state. Private keys and secrets are sealed in it, but everything else is readable, so each backup
/// is first written into the audit log.
pub(crate) async fn backup(State(app): State<Arc<App>>, sender: Sender) -> Result<Bytes, ApiError> {
    app.audit(sender.author.facts(None, "done".into())).await?;
    Ok(app.group.backup().await?)
}

async fn servers(app: &App) -> Servers {
    let member_infos = app.group.member_infos();
    let alive = app.group.alive(&member_infos.iter().collect::<Vec<_>>()).await;
    let entry = |info: MemberInfo| ServerEntry {
        leader: info.member.name == app.group.name(),
        voter: info.is_voter,
        reachable: alive.contains(&info.member.name),
        name: info.member.name,
        api: info.member.api,
    };
    let troubles = app.server_conditions().await;
    let conditions = troubles
        .iter()
        .map(|condition| icefield_cluster::view::machine_condition(condition, app.clock.now()))
        .collect();
    let cluster_version = app.group.state().await.cluster_version;
    Servers { schema: SCHEMA, cluster_version, servers: member_infos.into_iter().map(entry).collect(), conditions }
}

/// Generates a Raft ID. It is large and random, but small enough that every JSON parser reads it exactly.
fn random_raft_id() -> u64 {
    rand::random::<u64>() >> 12 | 1 << 51
}

fn is_name(text: &str) -> bool {
    let letters = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(letters) && !text.starts_with('-') && !text.ends_with('-')
}

impl From<MembershipError> for ApiError {
    fn from(error: MembershipError) -> Self {
        let code = match &error {
            MembershipError::NotLeader => return Self::not_leader(),
            MembershipError::Unknown { .. } => ErrorCode::NotFound,
            MembershipError::Failed(_) | MembershipError::InProgress => ErrorCode::Unavailable,
            _ => ErrorCode::Conflict,
        };
        Self::new(code, error.to_string())
    }
}
