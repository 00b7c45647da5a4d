use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::Uri;
use icefield_api::{
    BuildSecrets, BuildSecretsRequest, Done, ErrorBody, ErrorCode, NodeSecrets, RegistryLogin, RegistryLoginRequest,
    Role, SCHEMA, SecretImport, SecretImportResponse, SecretList, SecretRequest, SecretResponse, SecretValue,
    ServerKeyRequest,
};
use icefield_cluster::access::{Caller, Credentials};
use icefield_cluster::state::{Author, Claims, MissingSecret, Rejection, SecretId, SecretStep};
use icefield_cluster::{Command, State as Agreed, view};
use icefield_pki::{Identity, SiteCertificate};
use icefield_secrets::{PublicKey, VaultError};
use icefield_spec::{
    GatewayTls, Name, ResolvedSpec, SSO_CLIENT_SECRET, SecretName, Spec, StackName, Timestamp, is_reserved_secret,
};
use serde::Deserialize;

use crate::context::key_to_seal_with;
use crate::error::{ApiError, outcome_to_result, vault_error};
use crate::http::app::{App, name};
use crate::http::auth::sender::Sender;
use crate::http::body::JsonBody;
use crate::http::reading::{Read, ReadResponse};
use crate::http::watch::query;
use crate::http::write::{JsonWrite, Write};
use crate::secrets::member_names;

pub(super) fn secret_name(text: &str) -> Result<SecretName, ApiError> {
    SecretName::new(text).map_err(|error| ApiError::invalid(error.to_string()))
}

/// Returns all secrets, without their values.
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    sender: Sender,
    uri: Uri,
) -> Result<ReadResponse<SecretList>, ApiError> {
    let read = Read::of(&app, &uri).await?;
    let list = visible_secrets(&read.state, &sender);
    Ok(read.respond(list))
}

fn visible_secrets(state: &Agreed, sender: &Sender) -> SecretList {
    let mut list = view::secrets(state);
    list.secrets.retain(|secret| sender.scope(state).has_namespace(secret.namespace.as_ref().map(Name::as_str)));
    list
}

/// Rejects a deployer's change of a secret that belongs to the servers.
fn check_reserved(id: &SecretId, sender: &Sender) -> Result<(), ApiError> {
    let is_deployer = matches!(sender.caller, Caller::User { role: Role::Deployer, .. });
    if is_deployer && id.namespace.is_none() && is_reserved_secret(&id.name) {
        return Err(ApiError::new(ErrorCode::Forbidden, format!("only an admin can change the secret {id}")));
    }
    Ok(())
}

/// Sets the value of a secret.
pub(crate) async fn set(
    State(app): State<Arc<App>>,
    sender: Sender,
    JsonWrite(write, body): JsonWrite<SecretRequest>,
) -> Result<Json<SecretResponse>, ApiError> {
    let SecretRequest { name, namespace, team, value } = body.parse().await?;
    let id = SecretId { namespace, name };
    let changed = !store(&app, &sender, write, team, BTreeMap::from([(id.clone(), value)])).await?.is_empty();
    let state = app.group.state().await;
    let version = state.secrets.newest(&id).map(|(number, _)| number).unwrap_or_default();
    let (services, kept) = if changed { state.consumers_of(&id) } else { Default::default() };
    Ok(Json(SecretResponse { schema: SCHEMA, version, changed, services, kept }))
}

/// Sets several secrets in one step.
pub(crate) async fn import(
    State(app): State<Arc<App>>,
    sender: Sender,
    JsonWrite(write, body): JsonWrite<SecretImport>,
) -> Result<Json<SecretImportResponse>, ApiError> {
    /// The maximum size of all names and values, in bytes. They become one entry of the log.
    const MAX_BYTES: usize = 256 << 10;
    const MAX_SECRETS: usize = 1_000;
    let SecretImport { namespace, team, values } = body.parse().await?;
    let bytes: usize = values.iter().map(|(name, value)| name.as_str().len() + value.reveal().len()).sum();
    if values.len() > MAX_SECRETS || bytes > MAX_BYTES {
        let message = format!("an import can have at most {MAX_SECRETS} secrets, with {} KiB", MAX_BYTES >> 10);
        return Err(ApiError::new(ErrorCode::TooLarge, message));
    }
    let values = values.into_iter().map(|(name, value)| (SecretId { namespace: namespace.clone(), name }, value));
    let changed = store(&app, &sender, write, team, values.collect()).await?;
    let state = app.group.state().await;
    let (services, kept): (Vec<_>, Vec<_>) = changed.iter().map(|id| state.consumers_of(id)).unzip();
    let [services, kept] = [services, kept].map(|lists| Vec::from_iter(BTreeSet::from_iter(lists.concat())));
    let changed = changed.into_iter().map(|id| id.name).collect();
    Ok(Json(SecretImportResponse { schema: SCHEMA, changed, services, kept }))
}

/// Stores those `values` of one namespace that differ from the current ones, and returns their IDs. `team` is the one that the
/// request names.
async fn store(
    app: &Arc<App>,
    sender: &Sender,
    write: Write,
    team: Option<Name>,
    mut values: BTreeMap<SecretId, SecretValue>,
) -> Result<Vec<SecretId>, ApiError> {
    let Some(first) = values.keys().next().cloned() else { return Ok(Vec::new()) };
    if team.is_some() && first.namespace.is_none() {
        return Err(ApiError::invalid("a secret of a team needs a namespace; name it with --namespace"));
    }
    for (id, value) in &values {
        if value.reveal().len() > SecretValue::MAX_BYTES {
            let message = format!("the secret {} must be at most {} KiB", id.name, SecretValue::MAX_BYTES >> 10);
            return Err(ApiError::new(ErrorCode::TooLarge, message));
        }
        check_reserved(id, sender)?;
    }
    let key = key_to_seal_with(app).await?;
    // The state remembers a hash of the request. Without a salt, it would reveal a value that is easy to guess.
    let write = write.with_salted_hash(&*key.salt());
    let state = app.state().await?;
    // An operator acts for no team, and so writes to a team's environment only by naming that team.
    let team = team.or_else(|| state.claimant(&sender.author.namespaces, first.namespace.as_ref()?).cloned());
    if app.previous_outcome(&write, &state).map(outcome_to_result).transpose()?.is_none() {
        // The response says if a value is the current one, which only the secret's team may learn.
        sender.author.check_secret(&first, team.as_ref()).map_err(Rejection::from)?;
        let claims = Claims::of_namespaces(&first.namespace, team.as_ref());
        state.check_claims(&claims, Some(&sender.author)).map_err(Rejection::from)?;
        let new: Vec<&SecretId> = values.keys().filter(|id| state.secrets.newest(id).is_none()).collect();
        if let Some(id) = new.first() {
            check_quota(&state, id, team.as_ref(), new.len(), &sender.author)?;
        }
        for (id, value) in &values {
            if value.text().is_none() {
                check_users(&state, id)?;
            }
            check_certificate(&state, id, value, app.clock.now())?;
        }
        let current = |id: &SecretId| key.open(&id.to_string(), &state.secrets.newest(id)?.1.sealed).ok();
        values.retain(|id, value| current(id).as_ref() != Some(value));
    }
    let mut sealed = BTreeMap::new();
    for (id, value) in &values {
        sealed.insert(id.clone(), key.seal(&id.to_string(), value).map_err(vault_error)?);
    }
    let by = write.author().map_or_else(String::new, |author| author.actor);
    let step = match sealed.first_key_value() {
        None => return Ok(Vec::new()),
        Some((id, one)) if sealed.len() == 1 => SecretStep::Set { id: id.clone(), sealed: one.clone(), team, by },
        Some(_) => SecretStep::Import { values: sealed, team, by },
    };
    app.change(&write, Command::Secret { at: app.clock.now(), step }).await?;
    Ok(values.into_keys().collect())
}

/// Gives random values to the secrets `ids`, which `author` may change, unless they exist by then. They are for a stack of `team`, or the
/// fleet's.
pub(super) async fn generate(
    app: &App,
    state: &Agreed,
    ids: BTreeSet<SecretId>,
    team: Option<&Name>,
    author: &Author,
) -> Result<(), ApiError> {
    let one_per_namespace: BTreeMap<_, _> = ids.iter().map(|id| (&id.namespace, id)).collect();
    for id in one_per_namespace.into_values() {
        check_quota(state, id, team, ids.len(), author)?;
    }
    let key = key_to_seal_with(app).await?;
    let mut values = BTreeMap::new();
    for id in ids {
        let sealed = icefield_secrets::generate_value().and_then(|value| key.seal(&id.to_string(), &value));
        values.insert(id, sealed.map_err(vault_error)?);
    }
    let step = SecretStep::Generate { values, team: team.cloned(), by: author.actor.clone() };
    outcome_to_result(app.group.propose(Command::Secret { at: app.clock.now(), step }).await?).map(drop)
}

/// Enforces a tenant's secret quota, so that it cannot exhaust the cluster's secret storage. `added` is the number of new secrets,
/// including `id`, whose namespace may be an environment of `team`.
fn check_quota(
    state: &Agreed,
    id: &SecretId,
    team: Option<&Name>,
    added: usize,
    author: &Author,
) -> Result<(), ApiError> {
    /// The maximum number of secrets per team for a restricted deployer.
    const MAX_SECRETS: usize = 1_000;
    let records = &state.secrets.records;
    // A team can have any number of environments, so they count together.
    let team = team.or(id.namespace.as_ref()).map(Name::as_str);
    let namespaces = records.keys().flat_map(|other| &other.namespace);
    let own = namespaces.filter(|namespace| Some(state.team_of(namespace.as_str())) == team);
    if author.namespaces.is_empty() || records.contains_key(id) || own.count() + added <= MAX_SECRETS {
        return Ok(());
    }
    let message = format!(
        "the namespace of {id} has reached the limit of {MAX_SECRETS} secrets; remove some (`icefield secret remove NAME`)"
    );
    Err(ApiError::new(ErrorCode::Conflict, message))
}

/// Rejects a value that clients would not accept if a gateway serves the secret as its certificate.
fn check_certificate(state: &Agreed, id: &SecretId, value: &SecretValue, now: Timestamp) -> Result<(), ApiError> {
    let mut services = state.spec.iter().flat_map(|spec| &spec.services);
    let user = services.find(|(_, service)| match service.gateway.as_ref().and_then(|gateway| gateway.tls.as_ref()) {
        Some(GatewayTls::Secrets { secrets }) => service.namespace == id.namespace && secrets.contains(&id.name),
        _ => false,
    });
    let Some((gateway, _)) = user else { return Ok(()) };
    let checked = SiteCertificate::from_pem(value.text().unwrap_or_default()).and_then(|site| site.check(now));
    checked.map_err(|error| {
        ApiError::invalid(format!("the gateway {gateway} cannot use this value of {id} as its certificate: {error}"))
    })
}

/// Rejects a binary value if a service or job uses the secret as an environment variable.
fn check_users(state: &Agreed, id: &SecretId) -> Result<(), ApiError> {
    let Some(spec) = &state.spec else { return Ok(()) };
    let (at_once, later) = state.consumers_of(id);
    for name in at_once.iter().chain(&later) {
        let service = spec.services.get(name).map(|service| &service.unit);
        let Some(unit) = service.or_else(|| spec.jobs.get(name).map(|job| &job.unit)) else { continue };
        let named = unit.secret_variables().find(|(_, secret, _)| **secret == id.name).map(|(name, ..)| name.as_str());
        if let Some(variable) = named.or(unit.accepts_secret(&id.name).then_some(id.name.as_str())) {
            let message = format!(
                "{name} uses {id} as the environment variable {variable}, which must be text without NUL bytes; mount the secret \
                 as a file, or encode it, for example in base64"
            );
            return Err(ApiError::invalid(message));
        }
    }
    Ok(())
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SecretRemoval {
    #[serde(default)]
    namespace: Option<Name>,
    #[serde(default)]
    force: bool,
}

/// Removes a secret.
pub(crate) async fn remove(
    State(app): State<Arc<App>>,
    Path(secret): Path<String>,
    uri: Uri,
    sender: Sender,
    write: Write,
) -> Result<Json<SecretList>, ApiError> {
    let SecretRemoval { namespace, force } = query(&uri)?;
    let id = SecretId { namespace, name: secret_name(&secret)? };
    check_reserved(&id, &sender)?;
    let state = app.state().await?;
    if !force && id.namespace.is_none() && id.name == SSO_CLIENT_SECRET && state.trust.sso.users.is_some() {
        return Err(ApiError::new(ErrorCode::Conflict, format!("single sign-on uses {id}; --force removes it anyway")));
    }
    let step = SecretStep::Remove { id, force };
    app.change(&write, Command::Secret { at: app.clock.now(), step }).await?;
    Ok(Json(visible_secrets(&*app.group.state().await, &sender)))
}

/// Rejects telemetry that names a secret which is not there.
pub(crate) fn check_telemetry(state: &icefield_cluster::State, spec: &icefield_spec::Spec) -> Result<(), ApiError> {
    let mut names = spec.telemetry.iter().flat_map(|telemetry| telemetry.secrets());
    match names.find(|name| state.secrets.newest(&SecretId { namespace: None, name: (*name).clone() }).is_none()) {
        None => Ok(()),
        Some(name) => {
            let message = format!(
                "telemetry() references the secret \"{name}\", which does not exist; create it with `icefield secret set {name}`"
            );
            Err(ApiError::new(ErrorCode::UnknownSecret, message))
        }
    }
}

/// Returns the credentials for a registry. A deployer could also read the secret through a service. Even so, only registry credentials are
/// returned, and only after the request is audited.
pub(crate) async fn registry_login(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<RegistryLoginRequest>,
) -> Result<Json<RegistryLogin>, ApiError> {
    let RegistryLoginRequest { secret, namespace, registry } = body.parse().await?;
    let id = SecretId { namespace, name: secret };
    let state = app.state().await?;
    check_readable(&state, &id, &sender)?;
    let (number, version) =
        state.secrets.newest(&id).ok_or_else(|| ApiError::not_found(format!("secret {id} not found")))?;
    let key =
        app.vault.cluster_key(&state).map_err(vault_error)?.ok_or_else(|| vault_error(VaultError::DecryptionFailed))?;
    let value = key.open(&id.to_string(), &version.sealed).map_err(vault_error)?;
    let login = RegistryLogin::find(value.reveal(), &registry).ok_or_else(|| {
        let how = "set it to the file written by `podman login --authfile FILE REGISTRY`";
        ApiError::not_found(format!("secret {id} has no credentials for this registry; {how}"))
    })?;
    app.audit(sender.author.facts(None, format!("read registry credentials from {id} version {number}"))).await?;
    Ok(Json(login))
}

fn check_readable(state: &Agreed, id: &SecretId, sender: &Sender) -> Result<(), ApiError> {
    let own = state.with_environments(sender.author.namespaces.clone(), id.namespace.as_ref());
    if !own.is_empty() && !id.namespace.as_ref().is_some_and(|namespace| own.contains(namespace)) {
        return Err(ApiError::new(ErrorCode::Forbidden, format!("the secret {id} is not in one of your namespaces")));
    }
    Ok(())
}

/// Returns the secrets that a build mounts. Users themselves cannot read secrets, so the request must come from a server.
pub(crate) async fn for_build(
    State(app): State<Arc<App>>,
    sender: Sender,
    body: JsonBody<BuildSecretsRequest>,
) -> Result<Json<BuildSecrets>, ApiError> {
    let is_endpoint = matches!(sender.presented, Credentials::Certificate { identity: Identity::Server(_), .. });
    if !is_endpoint && !matches!(sender.caller, Caller::Local) {
        return Err(ApiError::new(ErrorCode::Forbidden, "only a git endpoint can read the secrets of a build"));
    }
    let BuildSecretsRequest { namespace, names } = body.parse().await?;
    let state = app.state().await?;
    let mut values = BTreeMap::new();
    for name in names.into_iter().filter(|name| namespace.is_some() || !is_reserved_secret(name)) {
        let id = SecretId { namespace: namespace.clone(), name };
        check_readable(&state, &id, &sender)?;
        let Some((number, version)) = state.secrets.newest(&id) else { continue };
        let key = app
            .vault
            .cluster_key(&state)
            .map_err(vault_error)?
            .ok_or_else(|| vault_error(VaultError::DecryptionFailed))?;
        values.insert(id.name.clone(), (number, key.open(&id.to_string(), &version.sealed).map_err(vault_error)?));
    }
    if let Some(first) = values.keys().next() {
        let first = SecretId { namespace, name: first.clone() };
        app.audit(sender.author.facts(None, format!("read {first} and {} more for a release", values.len() - 1)))
            .await?;
    }
    Ok(Json(BuildSecrets { schema: SCHEMA, values }))
}

/// Returns the decrypted secrets that a node's config names.
pub(crate) async fn of_node(
    State(app): State<Arc<App>>,
    Path(node): Path<String>,
    sender: Sender,
    uri: axum::http::Uri,
) -> Result<Json<NodeSecrets>, ApiError> {
    #[derive(serde::Deserialize)]
    struct MissingSecretsQuery {
        only: Option<String>,
    }
    let node = name(&node)?;
    let MissingSecretsQuery { only } = crate::http::watch::query(&uri)?;
    let state = app.state().await?;
    let mut sealed = view::secrets_of(&state, &node);
    if let Some(only) = only {
        let only: std::collections::BTreeSet<&str> = only.split(',').collect();
        sealed.retain(|number, _| only.contains(number.to_string().as_str()));
    }
    let mut response = NodeSecrets { schema: SCHEMA, values: Default::default() };
    if sealed.is_empty() {
        return Ok(Json(response));
    }
    let key =
        app.vault.cluster_key(&state).map_err(vault_error)?.ok_or_else(|| vault_error(VaultError::DecryptionFailed))?;
    for (number, (id, version)) in &sealed {
        response.values.insert(*number, key.open(&id.to_string(), &version.sealed).map_err(vault_error)?);
    }
    let names = sealed.iter().map(|(number, (id, _))| format!("{id} version {number}")).collect();
    // The node gets them even if this fails, because its services need them. Its next read is then audited.
    if let Err(error) = app.audit_credentials(&sender.author, names).await {
        tracing::warn!(%node, ?error, "cannot record a node's secret access in the audit log yet");
    }
    Ok(Json(response))
}

/// Records the public key of a server.
pub(crate) async fn server_key(
    State(app): State<Arc<App>>,
    Path(server): Path<String>,
    sender: Sender,
    body: JsonBody<ServerKeyRequest>,
) -> Result<Json<Done>, ApiError> {
    let own = match &sender.caller {
        Caller::Local => true,
        Caller::Server(name) => name.as_str() == server,
        _ => false,
    };
    if !own {
        return Err(ApiError::new(ErrorCode::Forbidden, "a server can only register its own key"));
    }
    let ServerKeyRequest { public } = body.parse().await?;
    let public: PublicKey =
        public.parse().map_err(|_| ApiError::invalid("invalid public key: must be a base64-encoded X25519 key"))?;
    if !member_names(&app.group).contains(&server) {
        return Err(ApiError::not_found(format!("server {server} not found in this cluster")));
    }
    let step = SecretStep::Public { server, public };
    outcome_to_result(app.group.propose(Command::Secret { at: app.clock.now(), step }).await?)?;
    Ok(Json(Done { schema: SCHEMA }))
}

/// Fills in what the cluster adds to a spec, such as the versions of its secrets and the ports of the services that it uses. Rejects the
/// spec if a secret neither exists nor will be generated. Its author may change `namespaces`; all if empty.
pub(crate) fn resolved(
    state: &Agreed,
    spec: Spec,
    namespaces: &BTreeSet<Name>,
    part: Option<&StackName>,
) -> Result<ResolvedSpec, ApiError> {
    let state = state.assuming_secrets(state.secrets_to_generate(&spec, namespaces, part));
    let missing = match state.complete(spec, namespaces, part) {
        Ok(complete) => return Ok(complete),
        Err(missing) => missing,
    };
    let message = match missing.len() {
        1 => "the spec references a secret that does not exist".to_owned(),
        count => format!("the spec references {count} secrets that do not exist"),
    };
    let details = missing.iter().map(MissingSecret::to_string).collect();
    Err(ErrorBody { code: ErrorCode::UnknownSecret, message, details }.into())
}
