//! `plan`, `apply`, `status` and `rollout`.

use std::collections::BTreeMap;
use std::time::Duration;

use icefield::paint::style;
use icefield::platform::{
    DeployTask, EXIT_CHANGES_PENDING, Intent, OnArgs, Platform, Progress, ProgressView, RolloutRequest, confirm,
    follow, local_secret_bytes, secret_variable, unknown_service,
};
use icefield::render::Table;
use icefield::{CommandError, output};
use icefield_platforms::command::{LoadedSpec, report, warn};
use icefield_platforms::summary;
use icefield_spec::ServiceName;
use serde_json::json;

use super::compile::options;
use super::{ambiguous, connect, progress};
use crate::controller::has_leader;
use crate::deploy::{self, Action, DeployError, Plan, Request};
use crate::manifests::rollout::{Phase, revision_of};
use crate::manifests::{ObjectId, compile, keys};
use crate::rollouts::{self, Rollout, Scope};
use crate::{ApiError, Kubernetes};

impl From<ApiError> for CommandError {
    fn from(error: ApiError) -> Self {
        match error {
            ApiError::Config(_) => Self::new(error.to_string()).hint("set KUBECONFIG, as for kubectl"),
            _ => Self::new(error.to_string()),
        }
    }
}

impl From<DeployError> for CommandError {
    fn from(error: DeployError) -> Self {
        let message = Self::new(error.to_string());
        match error {
            DeployError::Rejected(refused) => refused.into(),
            DeployError::Api(error) => error.into(),
            DeployError::NotOwned(_) => {
                message.hint("adopt it with --take-over, or use another namespace with --namespace NAME")
            }
            DeployError::MissingSidecar(_) => message.hint("apply the file with mesh(mtls = \"permissive\") first"),
            DeployError::Object(id, error) if error.to_string().contains("spec.selector: Invalid value") => {
                let delete = format!("kubectl -n {} delete {} {}", id.namespace, id.kind.to_lowercase(), id.name);
                Self::new(format!("cannot update {id}: its selector differs, and selectors are immutable")).hint(
                    format!("run `{delete}`, which terminates its pods; or apply a second copy with --namespace NAME and switch over"),
                )
            }
            DeployError::Object(id, error)
                if id.kind == "StatefulSet" && error.to_string().contains("updates to statefulset spec") =>
            {
                let delete = format!("kubectl -n {} delete statefulset {} --cascade=orphan", id.namespace, id.name);
                Self::new(format!("the volumes of {id} cannot be changed"))
                    .hint(format!("resize its PersistentVolumeClaims, run `{delete}`, and apply again"))
            }
            DeployError::Secrets(missing) => {
                let variables: std::collections::BTreeSet<_> =
                    missing.iter().map(|(_, name)| secret_variable(name)).collect();
                let lines = missing.iter().map(|(namespace, name)| {
                    format!("Secret {namespace}/{name} with key {:?} not found", keys::SECRET_VALUE)
                });
                lines
                    .fold(message, Self::cause)
                    .hint(format!("set {} to the value, or to @FILE", Vec::from_iter(variables).join(", ")))
            }
            _ => message,
        }
    }
}

fn scope(on: &OnArgs) -> Scope {
    let namespace = on.namespace.as_ref().map(ToString::to_string);
    Scope { stack: namespace.clone(), namespaces: namespace.into_iter().collect() }
}

/// Prints the plan for a spec and, for `apply`, applies it.
pub(crate) async fn deploy(task: &DeployTask<'_>, loaded: &LoadedSpec) -> Result<u8, CommandError> {
    let DeployTask { on, intent, .. } = *task;
    let api = connect(on).await?;
    let request = request(&api, task, loaded).await?;
    let stack = request.options.namespace.to_string();
    let plan = deploy::plan(&api, &loaded.spec, request).await?;
    if matches!(intent, Intent::Plan { json: true }) {
        let changes: Vec<_> =
            plan.changes.iter().map(|(id, action)| json!({ "object": id, "action": action })).collect();
        output::json(&json!({ "schema": 1, "changes": changes, "differences": summary(&plan.differences) }))?;
    } else {
        // The warnings were shown by the original apply, and would bury "No changes".
        if !plan.changes.is_empty() || matches!(intent, Intent::Plan { .. }) {
            report(&plan.differences);
        }
        output::print(&changes(&plan))?;
    }
    let Intent::Apply { yes, follow } = intent else {
        return Ok(if plan.changes.is_empty() { 0 } else { EXIT_CHANGES_PENDING });
    };
    if !plan.changes.is_empty() {
        confirm(yes, &format!("Apply to the namespace {stack} at {}?", api.url()))?;
        plan.apply(&api).await.map_err(|error| {
            CommandError::from(error).hint("the change may be partially applied; apply again to complete it")
        })?;
    }
    let scope = Scope { stack: Some(stack), namespaces: plan.namespaces.clone() };
    let code = follow_rollouts(&api, &scope, &plan.revisions, follow, false).await?;
    if code == 0 && follow.is_some() {
        plan.finish(&api).await?;
    }
    Ok(code)
}

async fn request(api: &Kubernetes, task: &DeployTask<'_>, loaded: &LoadedSpec) -> Result<Request, CommandError> {
    let DeployTask { on, kubernetes: arguments, take_over, .. } = *task;
    let version = api
        .version()
        .await?
        .parse()
        .map_err(|error| CommandError::caused_by("unsupported Kubernetes version", &error))?;
    let mut options = options(arguments, loaded, version, on.namespace.as_ref());
    let kinds = api.kinds().await?;
    // Forgetting the option once would otherwise prune the policies, and switch the encryption off.
    if loaded.spec.mesh.is_some() && arguments.istio.is_none() && kinds.contains("PeerAuthentication") {
        return Err(CommandError::new("--istio is required: the spec declares a mesh and the cluster has Istio")
            .hint("--istio sidecar, ambient or off"));
    }
    if kinds.contains("GatewayClass")
        && arguments.gateway_class.is_none()
        && options.istio.is_none()
        && loaded.spec.gateways().next().is_some()
    {
        options.gateway_class = match &api.list("GatewayClass", "", "").await?[..] {
            [only] => only.id().name,
            all => {
                let names: Vec<String> = all.iter().map(|class| class.id().name).collect();
                let error =
                    CommandError::new(format!("the cluster has {} GatewayClasses: {}", names.len(), names.join(", ")));
                return Err(error.hint("--gateway-class NAME"));
            }
        };
    }
    let mut secrets = BTreeMap::new();
    for (_, name) in compile(&loaded.spec, &options)?.secrets.into_keys() {
        secrets.extend(local_secret_bytes(&name)?.map(|value| (name, value)));
    }
    Ok(Request { options, secrets, take_over })
}

/// Lists the changes. The objects of one name that are made or deleted share a line.
fn changes(plan: &Plan) -> String {
    const MAX_FIELDS_SHOWN: usize = 5;
    if plan.changes.is_empty() {
        return "No changes.\n".into();
    }
    let mut all: Vec<(&ObjectId, &Action)> = plan.changes.iter().collect();
    all.sort_by_key(|(id, _)| (&id.namespace, &id.name));
    let is_alike = |(a, first): &(&ObjectId, &Action), (b, second): &(&ObjectId, &Action)| {
        (&a.namespace, &a.name, first) == (&b.namespace, &b.name, second)
    };
    let mut table = Table::new(["", "OBJECT", "CHANGE"]);
    for same in all.chunk_by(is_alike) {
        let (id, action) = same[0];
        let kinds = same.iter().map(|(id, _)| id.kind.as_str()).collect::<Vec<_>>().join(", ");
        let (sign, change) = match action {
            Action::Create => (style("+").green(), kinds),
            Action::Delete => (style("-").red(), kinds),
            Action::DeleteLater => (style("-").red(), format!("{kinds}, once all is healthy")),
            Action::Update(fields) => {
                let more = if fields.len() > MAX_FIELDS_SHOWN { ", …" } else { "" };
                (
                    style("~").yellow(),
                    format!("{kinds}: {}{more}", fields[..fields.len().min(MAX_FIELDS_SHOWN)].join(", ")),
                )
            }
        };
        table.row([
            sign.to_string(),
            format!("{}/{}", id.namespace, id.name).trim_start_matches('/').to_owned(),
            change,
        ]);
    }
    let number = |is_so: fn(&Action) -> bool| plan.changes.values().filter(|action| is_so(action)).count();
    let made = number(|action| *action == Action::Create);
    let changed = number(|action| matches!(action, Action::Update(_)));
    format!(
        "{}{made} to create, {changed} to change, {} to delete.\n",
        table.render(),
        plan.changes.len() - made - changed
    )
}

/// Drives rollouts until the workloads reach `revisions`, or have rolled back if `is_undo`. Without a `limit`, only starts them.
async fn follow_rollouts(
    api: &Kubernetes,
    scope: &Scope,
    revisions: &BTreeMap<ObjectId, String>,
    limit: Option<Duration>,
    is_undo: bool,
) -> Result<u8, CommandError> {
    let look = async || match rollouts::advance(api, scope).await {
        Ok(all) => Ok(progress::view(api, all, revisions, is_undo).await),
        Err(ApiError::Rejected { status: status @ ..500, message }) if status != 429 => Err(CommandError::new(message)),
        Err(error) => Ok(ProgressView { progress: Progress::Waiting(vec![error.to_string()]), table: String::new() }),
    };
    let result = match limit {
        Some(limit) => follow(Platform::Kubernetes, is_undo, limit, look).await,
        None => look().await.and_then(|_| output::line("applied")).map(|()| 0),
    };
    let is_unattended =
        |own: &Rollout| own.record.is_active() && own.record.phase != Phase::Failed && !own.record.needs_promotion();
    let check = async {
        rollouts::read(api, scope).await.is_ok_and(|all| all.iter().any(is_unattended)) && !has_leader(api).await
    };
    if tokio::time::timeout(Duration::from_secs(3), check).await == Ok(true) {
        warn(
            "the Icefield scheduler is not running, so rollouts only advance while `icefield apply --on kubernetes` is running",
        );
    }
    result
}

/// Returns the rollouts of a service. Fails if it exists in several stacks.
fn named(mut all: Vec<Rollout>, service: &ServiceName) -> Result<Rollout, CommandError> {
    let (mut own, others): (Vec<_>, Vec<_>) =
        all.drain(..).partition(|rollout| rollout.record.policy.service == *service);
    // If the workload is changing kind, use the newer object.
    own.sort_by_key(|own| {
        (own.live.id().namespace, std::cmp::Reverse(own.live.text("/metadata/creationTimestamp").to_owned()))
    });
    own.dedup_by_key(|own| own.live.id().namespace);
    match &own[..] {
        [] => Err(unknown_service(service.as_str(), others.iter().map(|other| other.record.policy.service.as_str()))),
        [only] => Ok(only.clone()),
        _ => Err(ambiguous(
            service.as_str(),
            &own.iter().filter_map(|own| own.live.label(keys::STACK)).collect::<Vec<_>>(),
        )),
    }
}

pub(crate) async fn status(on: &OnArgs, service: Option<&ServiceName>, json: bool) -> Result<u8, CommandError> {
    let api = connect(on).await?;
    let all = rollouts::read(&api, &scope(on)).await?;
    let shown = service.map_or_else(|| Ok(all.clone()), |service| named(all.clone(), service).map(|own| vec![own]))?;
    let rows = progress::rows(&api, &shown, &all).await;
    match (json, rows.is_empty()) {
        (true, _) => output::json(&json!({ "schema": 1, "services": rows })),
        (false, true) => output::line(&format!("No workloads managed by Icefield found at {}.", api.url())),
        (false, false) => output::print(&progress::table(&rows)),
    }
    .map(|()| 0)
}

pub(crate) async fn control_rollout(
    on: &OnArgs,
    service: &ServiceName,
    rollout_request: RolloutRequest,
    limit: Option<Duration>,
) -> Result<u8, CommandError> {
    let api = connect(on).await?;
    let rollout = named(rollouts::read(&api, &scope(on)).await?, service)?;
    let (is_done, refusal) = match rollout_request {
        RolloutRequest::Undo => (
            rollout.change(&api, |record, now| record.roll_back("a user ran `rollout undo`", now)).await?,
            "has no earlier revision to roll back to",
        ),
        RolloutRequest::Retry if rollout.counts().failure.is_some() => (rollout.rerun(&api).await.map(|()| true)?, ""),
        RolloutRequest::Retry => {
            (rollout.change(&api, |record, now| record.retry(now)).await?, "has neither failed nor been rolled back")
        }
        RolloutRequest::Promote => {
            let promote = |record: &mut crate::manifests::rollout::Record, _| {
                record.is_promoted = record.phase == Phase::Baking;
                record.is_promoted
            };
            (rollout.change(&api, promote).await?, "is not waiting for promotion")
        }
    };
    if !is_done {
        return Err(CommandError::new(format!("{service} {refusal}")));
    }
    let id = rollout.live.id();
    let scope =
        Scope { stack: rollout.live.label(keys::STACK).map(str::to_owned), namespaces: vec![id.namespace.clone()] };
    let revisions = [(id, revision_of(&rollout.record.target).to_owned())].into();
    follow_rollouts(&api, &scope, &revisions, limit, rollout_request == RolloutRequest::Undo).await
}
