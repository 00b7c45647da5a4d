use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{
    AdminTokenRequest, AuditEntry, AuditLog, CaCertificateStatus, CaStatus, Done, ErrorCode, JoinRole,
    JoinTokenRequest, JoinTokenStatus, JoinTokens, Role, RotateRequest, SCHEMA, SshKeys, TrustResponse,
    UserTokenRequest, UserTokenRotation, UserTokens, Validity,
};
use icefield_cluster::state::{JoinRecord, PoolGrant, Rejection, Secret, TrustRejection, TrustStep, UserRecord};
use icefield_cluster::{Command, State as Agreed};
use icefield_pki::{CertificateAuthority, TokenId};
use icefield_secrets::CaRecord;
use icefield_spec::Millis;
use serde::Deserialize;

use super::enroll::no_trust;
use crate::context::key_to_seal_with;
use crate::error::{ApiError, vault_error};
use crate::http::app::{App, name};
use crate::http::watch::query;
use crate::http::write::{JsonWrite, Write};

/// Returns the CAs and servers that the cluster trusts, and the certificates that it has revoked.
pub(crate) async fn trust(State(app): State<Arc<App>>) -> Result<Json<TrustResponse>, ApiError> {
    let state = app.group.state().await;
    let (Some(bundle), Some(mark)) = (state.trust.bundle.clone(), state.trust.mark) else { return Err(no_trust()) };
    let membership = app.membership.borrow().clone();
    let (servers, servers_as_of) =
        membership.map_or_else(Default::default, |membership| (membership.servers.clone(), membership.as_of));
    let revoked = state.trust.revoked.clone();
    Ok(Json(TrustResponse { schema: SCHEMA, bundle, signer: mark.signer, revoked, servers, servers_as_of }))
}

/// Returns the certificate authorities, and the progress of a rotation.
pub(crate) async fn ca(State(app): State<Arc<App>>) -> Result<Json<CaStatus>, ApiError> {
    Ok(Json(ca_status(&*app.state().await?)))
}

/// Starts a rotation of the certificate authority, or continues one.
pub(crate) async fn rotate(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<RotateRequest>,
) -> Result<Json<CaStatus>, ApiError> {
    let RotateRequest { finish, spread } = body.parse().await?;
    let state = app.state().await?;
    let now = app.clock.now();
    let step = match (finish, state.trust.phase) {
        (true, Some(phase)) => {
            TrustStep::Advance { phase, without: state.trust.waits_for().into_iter().cloned().collect() }
        }
        (true, None) => {
            let message = "no CA rotation is in progress; start one with `icefield auth ca rotate`";
            return Err(ApiError::new(ErrorCode::Conflict, message));
        }
        (false, _) => {
            let cluster = state.spec.as_ref().map(|spec| spec.cluster.clone());
            let cluster = cluster.map_or_else(|| name("cluster"), Ok)?;
            let authority = CertificateAuthority::create(&cluster, now);
            let authority = authority.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
            let authority = key_to_seal_with(&app).await?.seal_ca(&authority).map_err(vault_error)?;
            TrustStep::Rotate { authority: authority.into(), until: now + spread }
        }
    };
    change_trust(&app, &write, step).await?;
    Ok(Json(ca_status(&*app.group.state().await)))
}

/// Returns the join tokens.
pub(crate) async fn join_tokens(State(app): State<Arc<App>>) -> Result<Json<JoinTokens>, ApiError> {
    Ok(Json(all_join_tokens(&*app.state().await?)))
}

/// Records a new join token.
pub(crate) async fn create_join_token(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<JoinTokenRequest>,
) -> Result<Json<JoinTokens>, ApiError> {
    let JoinTokenRequest { id, hash, role, name, pool, ttl } = body.parse().await?;
    if let Some(pool) = &pool {
        if role != JoinRole::Node || name.is_some() || pool.limit == 0 {
            return Err(ApiError::invalid(
                "a pool token must allow at least one node and cannot be bound to a node name",
            ));
        }
        if !app.state().await?.spec.as_ref().is_some_and(|spec| spec.pools.contains_key(&pool.name)) {
            return Err(Rejection::from(TrustRejection::NoPool(pool.name.clone())).into());
        }
    }
    let expires = app.clock.now() + ttl;
    let record = JoinRecord {
        hash,
        role,
        name,
        expires,
        by: write.author().map_or_else(String::new, |author| author.actor),
        used: None,
        pool: pool.map(|pool| PoolGrant { pool, joined: Default::default() }),
    };
    change_trust(&app, &write, TrustStep::CreateJoinToken { id, record }).await?;
    Ok(Json(all_join_tokens(&*app.group.state().await)))
}

/// Revokes a join token.
pub(crate) async fn revoke_join_token(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write,
) -> Result<Json<JoinTokens>, ApiError> {
    let id: TokenId = id.parse().map_err(|_| ApiError::invalid(format!("invalid token ID {id:?}")))?;
    change_trust(&app, &write, TrustStep::RevokeJoinToken { id }).await?;
    Ok(Json(all_join_tokens(&*app.group.state().await)))
}

/// Returns the tokens of users and API clients.
pub(crate) async fn tokens(State(app): State<Arc<App>>) -> Result<Json<UserTokens>, ApiError> {
    let state = app.state().await?;
    Ok(Json(all_tokens(&app, &state)))
}

/// Records the token of a new user.
pub(crate) async fn create_token(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<UserTokenRequest>,
) -> Result<Json<UserTokens>, ApiError> {
    let UserTokenRequest { name, token, role, namespaces, ttl, ssh_keys } = body.parse().await?;
    let now = app.clock.now();
    let secret = Secret::new(token, ttl.unwrap_or_default().expires(now));
    let record = UserRecord {
        role,
        namespaces,
        secrets: vec![secret],
        created: now,
        ssh_keys,
        by: write.author().map_or_else(String::new, |author| author.actor),
    };
    change_trust(&app, &write, TrustStep::CreateUser { name, record }).await?;
    Ok(Json(all_tokens(&app, &*app.group.state().await)))
}

/// Gives a user a new token.
pub(crate) async fn rotate_token(
    State(app): State<Arc<App>>,
    Path(user): Path<String>,
    JsonWrite(write, body): JsonWrite<UserTokenRotation>,
) -> Result<Json<UserTokens>, ApiError> {
    let UserTokenRotation { token, overlap, ttl } = body.parse().await?;
    let token = Secret::new(token, ttl.unwrap_or_default().expires(app.clock.now()));
    let step = TrustStep::RotateUser { name: name(&user)?, token, overlap };
    change_trust(&app, &write, step).await?;
    Ok(Json(all_tokens(&app, &*app.group.state().await)))
}

/// Replaces the SSH keys of a user.
pub(crate) async fn set_ssh_keys(
    State(app): State<Arc<App>>,
    Path(user): Path<String>,
    JsonWrite(write, body): JsonWrite<SshKeys>,
) -> Result<Json<UserTokens>, ApiError> {
    let SshKeys { keys } = body.parse().await?;
    change_trust(&app, &write, TrustStep::SetSshKeys { name: name(&user)?, keys }).await?;
    Ok(Json(all_tokens(&app, &*app.group.state().await)))
}

/// Gives an admin a new token because a server asks for it. A server has the CA's key, so this gives it no power
/// that it does not have anyway.
pub(crate) async fn admin_token(
    State(app): State<Arc<App>>,
    JsonWrite(write, body): JsonWrite<AdminTokenRequest>,
) -> Result<Json<Done>, ApiError> {
    let AdminTokenRequest { name, token } = body.parse().await?;
    let at = app.clock.now();
    let token = Secret::new(token, Validity::default().expires(at));
    let prepare = async |state: Arc<Agreed>| {
        let step = match state.trust.users.get(&name) {
            None => {
                let by = write.author().map_or_else(String::new, |author| author.actor);
                let role = Role::Admin;
                let namespaces = Default::default();
                let record = UserRecord {
                    role,
                    namespaces,
                    secrets: vec![token],
                    created: at,
                    by,
                    ssh_keys: Default::default(),
                };
                TrustStep::CreateUser { name: name.clone(), record }
            }
            Some(record) if record.role == Role::Admin => {
                TrustStep::RotateUser { name: name.clone(), token, overlap: Millis::default() }
            }
            Some(record) => {
                let message = format!("{name} has the role {}; specify an admin or a new user", record.role);
                return Err(ApiError::new(ErrorCode::Conflict, message));
            }
        };
        Ok(Command::Trust { at, step })
    };
    app.prepare_change(&write, prepare).await?;
    Ok(Json(Done { schema: SCHEMA }))
}

/// Revokes all tokens of a user.
pub(crate) async fn revoke_token(
    State(app): State<Arc<App>>,
    Path(user): Path<String>,
    write: Write,
) -> Result<Json<UserTokens>, ApiError> {
    change_trust(&app, &write, TrustStep::RevokeUser { name: name(&user)? }).await?;
    Ok(Json(all_tokens(&app, &*app.group.state().await)))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AuditQuery {
    #[serde(default)]
    after: u64,
}

/// Returns the audit log.
pub(crate) async fn audit(State(app): State<Arc<App>>, uri: Uri) -> Result<Json<AuditLog>, ApiError> {
    let AuditQuery { after } = query(&uri)?;
    let state = app.state().await?;
    let entries = state.audit.after(after).map(|entry| AuditEntry::clone(entry)).collect();
    Ok(Json(AuditLog { schema: SCHEMA, entries }))
}

pub(crate) async fn change_trust(app: &App, write: &Write, step: TrustStep) -> Result<(), ApiError> {
    app.change(write, Command::Trust { at: app.clock.now(), step }).await.map(drop)
}

fn ca_status(state: &Agreed) -> CaStatus {
    let trust = &state.trust;
    let signer = trust.mark.map(|mark| mark.signer);
    let authority = |authority: &CaRecord| CaCertificateStatus {
        fingerprint: authority.fingerprint(),
        expires: authority.certificate.expires(),
        signs: Some(authority.fingerprint()) == signer,
    };
    let trusted = |fingerprint| trust.authorities.iter().any(|authority| authority.fingerprint() == fingerprint);
    let outdated =
        trust.users.iter().filter(|(_, record)| record.secrets.iter().all(|secret| !trusted(secret.authority)));
    CaStatus {
        schema: SCHEMA,
        authorities: trust.authorities.iter().map(authority).collect(),
        phase: trust.phase,
        until: trust.spread_until,
        waits_for: trust.waits_for().into_iter().cloned().collect(),
        outdated_tokens: outdated.map(|(name, _)| name.to_string()).collect(),
    }
}

fn all_join_tokens(state: &Agreed) -> JoinTokens {
    let status = |(id, record): (&TokenId, &JoinRecord)| JoinTokenStatus {
        id: *id,
        role: record.role,
        name: record.name.clone(),
        expires: record.expires,
        by: record.by.clone(),
        used_by: record.used.as_ref().map(|used| used.chain.identity().clone()),
        pool: record.pool.as_ref().map(|grant| grant.pool.clone()),
        joined: record.pool.as_ref().map_or(record.used.is_some().into(), |grant| grant.joined.len() as u32),
    };
    JoinTokens { schema: SCHEMA, tokens: state.trust.join_tokens.iter().map(status).collect() }
}

fn all_tokens(app: &App, state: &Agreed) -> UserTokens {
    let now = app.clock.now();
    UserTokens { schema: SCHEMA, tokens: state.trust.user_statuses(now) }
}
