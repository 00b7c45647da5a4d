//! The secrets that a server itself uses.

use std::collections::BTreeMap;

use icefield_api::{ErrorCode, RepositoryCredentials, SCHEMA, SecretValue};
use icefield_cluster::state::{SecretId, SecretStep};
use icefield_cluster::{Command, State};
use icefield_secrets::{ClusterKey, VaultError};
use icefield_spec::ServiceName;
use icefield_spec::{BackupTarget, Gateway, GatewayTls, Name, SecretName};

use super::Context;
use crate::error::{ApiError, outcome_to_result, vault_error};
use crate::secrets::member_names;

/// Returns the cluster key. The first one is created when it is first needed.
pub(crate) async fn key_to_seal_with(context: &Context) -> Result<ClusterKey, ApiError> {
    let state = context.state().await?;
    if let Some(step) = context.vault.first_key(&state, &member_names(&context.group)).map_err(vault_error)? {
        // The state rejects this key if another request has created one in the meantime.
        context.group.propose(Command::Secret { at: context.clock.now(), step }).await?;
    }
    let state = context.state().await?;
    context.vault.cluster_key(&state).map_err(vault_error)?.ok_or_else(|| vault_error(VaultError::DecryptionFailed))
}

/// Sets a secret without a namespace that the servers keep for themselves. `by` says for what.
pub(crate) async fn set_own_secret(
    context: &Context,
    name: SecretName,
    value: &SecretValue,
    by: &str,
) -> Result<(), ApiError> {
    let id = SecretId { namespace: None, name };
    let sealed = key_to_seal_with(context).await?.seal(&id.to_string(), value).map_err(vault_error)?;
    let step = SecretStep::Set { id, sealed, team: None, by: by.into() };
    outcome_to_result(context.group.propose(Command::Secret { at: context.clock.now(), step }).await?).map(drop)
}

/// Returns the password of `repository` for a generation of the recovery key, and the secrets of `namespace` with these `names`.
pub(crate) async fn credentials(
    context: &Context,
    (repository, generation): (&str, usize),
    target: &BackupTarget,
    names: Vec<&SecretName>,
    namespace: Option<&Name>,
) -> Result<RepositoryCredentials, ApiError> {
    key_to_seal_with(context).await?;
    let state = context.group.state().await;
    let secrets = target_secrets(context, &state, names, namespace)?;
    let password = context.vault.recovery_key_of(&state, generation).map_err(vault_error)?.password(repository);
    let repository =
        icefield_restic::repository_url(target, repository).unwrap_or_else(|| format!("backups/{repository}"));
    Ok(RepositoryCredentials { schema: SCHEMA, repository, target: target.clone(), password, secrets })
}

/// Returns the newest values of the secrets of `namespace` with these `names`. Any server can.
pub(crate) fn target_secrets(
    context: &Context,
    state: &icefield_cluster::State,
    names: Vec<&SecretName>,
    namespace: Option<&Name>,
) -> Result<BTreeMap<SecretName, SecretValue>, ApiError> {
    let mut secrets = BTreeMap::new();
    for name in names {
        let id = SecretId { namespace: namespace.cloned(), name: name.clone() };
        let (_, version) = state.secrets.newest(&id).ok_or_else(|| {
            let message = format!("the target's secret {id} does not exist; create it with `icefield secret set`");
            ApiError::new(ErrorCode::UnknownSecret, message)
        })?;
        let key = context.vault.cluster_key(state).and_then(|key| key.ok_or(VaultError::DecryptionFailed));
        secrets.insert(
            name.clone(),
            key.map_err(vault_error)?.open(&id.to_string(), &version.sealed).map_err(vault_error)?,
        );
    }
    Ok(secrets)
}

/// Returns the certificates that users have given a gateway as PEM, each with a description of its source.
pub(crate) fn secret_certificates(
    state: &State,
    key: &ClusterKey,
    name: &ServiceName,
    gateway: &Gateway,
) -> Vec<(String, String)> {
    let namespace = state.spec.as_ref().and_then(|spec| spec.services.get(name)?.namespace.clone());
    let open = |secret: &SecretName| {
        let id = SecretId { namespace: namespace.clone(), name: secret.clone() };
        let value = key.open(&id.to_string(), &state.secrets.newest(&id)?.1.sealed).ok()?;
        Some(String::from_utf8_lossy(value.reveal()).into_owned())
    };
    let Some(GatewayTls::Secrets { secrets }) = &gateway.tls else { return Vec::new() };
    secrets.iter().filter_map(|secret| Some((format!("in the secret {secret}"), open(secret)?))).collect()
}
