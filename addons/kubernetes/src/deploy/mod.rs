//! Plans and applies the objects of a spec.
//!
//! Every object passes a server-side dry run before anything is written. An object is only pruned if it has this stack's label, was applied
//! by Icefield, has no owning controller and holds no data.

mod compare;
mod prune;
mod secrets;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use icefield_platforms::{Difference, Rejected};
use icefield_spec::{ResolvedSpec, SecretName, Strategy};

use crate::api::MAX_CONCURRENCY;
use crate::manifests::rollout::{Phase, Policy, Record, revision_of};
use crate::manifests::{Manifests, Object, ObjectId, Options, compile, keys};
use crate::{ApiError, Kubernetes};

/// The reason why a spec cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    /// The spec failed to compile.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// A request has failed.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The API server rejected an object.
    #[error("{0}: {1}")]
    Object(ObjectId, ApiError),
    /// An object of this name exists and is not managed by this stack.
    #[error("{0} already exists and is not part of this stack")]
    NotOwned(ObjectId),
    /// An unmanaged Deployment has the name needed for the candidate pods.
    #[error("{0} already exists, but its name is needed for canary or blue/green replicas")]
    NameConflict(ObjectId),
    /// Strict mTLS would block running pods that have no sidecar.
    #[error("{0} runs without an Istio sidecar, so strict mTLS would block it until its rollout completes")]
    MissingSidecar(ObjectId),
    /// These Secrets do not exist and no value was provided, as (namespace, name).
    #[error("secrets are missing")]
    Secrets(Vec<(String, SecretName)>),
    /// A CRD required by the mesh is not installed.
    #[error("the cluster has no CRD for {0}; are Istio and the Gateway API installed?")]
    Missing(String),
    /// The rollout record exceeds the annotation size limit.
    #[error("{0} is too large; move long variables and arguments into files")]
    TooLarge(ObjectId),
}

/// The planned action for one object.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// The object is created.
    Create,
    /// The object is updated. Holds the paths of the changed fields.
    Update(Vec<String>),
    /// The object is deleted.
    Delete,
    /// The object is deleted once the workload that replaces it is healthy.
    DeleteLater,
}

/// The changes needed to apply a spec.
#[derive(Debug)]
pub struct Plan {
    /// The objects that change.
    pub changes: BTreeMap<ObjectId, Action>,
    /// The settings that behave differently.
    pub differences: Vec<Difference>,
    /// The revision of each workload.
    pub revisions: BTreeMap<ObjectId, String>,
    /// The stack's namespaces.
    pub namespaces: Vec<String>,
    /// The objects to apply. Each wave needs those before it.
    waves: BTreeMap<usize, Vec<Object>>,
    policies: BTreeMap<ObjectId, Policy>,
    /// The objects to delete, with their UIDs.
    pruned: Vec<(ObjectId, String)>,
    /// The replaced workloads and their UIDs, deleted after the rollout.
    replaced: Vec<(ObjectId, String)>,
}

/// The parameters for planning a spec.
#[derive(Debug)]
pub struct Request {
    /// The compiler options.
    pub options: Options,
    /// The secret values to set, by name.
    pub secrets: BTreeMap<SecretName, Vec<u8>>,
    /// True to adopt existing unmanaged objects into the stack.
    pub take_over: bool,
}

/// Compares a spec with the cluster. Changes nothing.
pub async fn plan(api: &Kubernetes, spec: &ResolvedSpec, mut request: Request) -> Result<Plan, DeployError> {
    let secrets = secrets::prepare(api, &compile(spec, &request.options)?.secrets, &spec.cluster, &mut request).await?;
    let Manifests { objects, rollouts: policies, mut differences, .. } = compile(spec, &request.options)?;
    let kinds = api.kinds().await?;
    let now = api.now().await?;
    let mut objects: Vec<Object> = objects.into_values().flatten().chain(secrets).collect();
    for object in objects.extract_if(.., |object| !kinds.contains(object.text("/kind"))) {
        // Skipping a route fails closed, but skipping a policy would fail open.
        if object.text("/apiVersion").contains("istio.io") || object.text("/spec/gatewayClassName") == "istio-waypoint"
        {
            return Err(DeployError::Missing(object.id().kind));
        }
        let effect =
            format!("its {} is SKIPPED because the cluster lacks {}", object.id().kind, object.text("/apiVersion"));
        differences.push(Difference {
            subject: object.label(keys::SERVICE).unwrap_or_default().into(),
            setting: "gateway()",
            effect,
        });
    }
    let namespaces = objects.iter().map(Object::id).filter(|id| id.kind == "Namespace").map(|id| id.name).collect();
    let declared: Vec<ObjectId> = objects.iter().map(Object::id).collect();
    let is_workload = |object: &&Object| policies.contains_key(&object.id());
    let revisions =
        objects.iter().filter(is_workload).map(|object| (object.id(), revision_of(object).into())).collect();
    let mut plan = Plan {
        changes: BTreeMap::new(),
        differences,
        revisions,
        namespaces,
        waves: BTreeMap::new(),
        policies,
        pruned: Vec::new(),
        replaced: Vec::new(),
    };

    let comparisons = objects.into_iter().map(|object| {
        let policies = &plan.policies;
        let request = &request;
        async move { compare(api, &object, policies, request, now).await.map(|compared| (object, compared)) }
    });
    let compared: Vec<_> = stream::iter(comparisons).buffered(MAX_CONCURRENCY).try_collect().await?;
    if let Some((object, _)) =
        compared.iter().find(|(_, own)| own.joins_mesh && spec.mesh.as_ref().is_some_and(|mesh| !mesh.permissive))
    {
        return Err(DeployError::MissingSidecar(object.id()));
    }
    let depths = depths(&plan.policies);
    let mut needed = BTreeSet::new();
    for (object, Comparison { action, record, .. }) in compared {
        needed.extend(record.iter().flat_map(Record::workloads).flat_map(prune::referenced_objects));
        let (id, Some(action)) = (object.id(), action) else { continue };
        let wave = match id.kind.as_str() {
            "Namespace" => 0,
            "CronJob" | "HorizontalPodAutoscaler" => usize::MAX,
            _ => depths.get(&id).map_or(1, |depth| 2 + depth),
        };
        plan.waves.entry(wave).or_default().push(object);
        plan.changes.insert(id, action);
    }
    needed.extend(declared);
    let selector = format!("{}={},{}={}", keys::STACK, request.options.namespace, keys::CLUSTER, spec.cluster);
    plan.find_pruned(api, &kinds, &selector, needed).await?;
    Ok(plan)
}

/// The result of comparing one object with the cluster.
#[derive(Default)]
struct Comparison {
    action: Option<Action>,
    /// The rollout of a workload.
    record: Option<Record>,
    /// True if the update adds the pods to the mesh.
    joins_mesh: bool,
}

async fn compare(
    api: &Kubernetes,
    object: &Object,
    policies: &BTreeMap<ObjectId, Policy>,
    request: &Request,
    now: i64,
) -> Result<Comparison, DeployError> {
    let id = object.id();
    let live = match api.get(&id).await {
        // A user with only namespaced permissions could not create it anyway.
        Err(error) if error.is(403) && id.kind == "Namespace" => return Ok(Comparison::default()),
        live => live.map_err(|error| DeployError::Object(id.clone(), error))?,
    };
    match &live {
        Some(_) if id.kind == "Namespace" => return Ok(Comparison::default()),
        Some(live)
            if [keys::STACK, keys::CLUSTER].iter().any(|key| live.label(key) != object.label(key))
                && !request.take_over =>
        {
            return Err(DeployError::NotOwned(id));
        }
        _ => {}
    }
    let policy = policies.get(&id);
    let before = live.as_ref().and_then(Record::of);
    if policy.is_some_and(|policy| policy.update.kind != Strategy::Rolling) {
        let next = ObjectId { name: format!("{}-{}", id.name, keys::CANDIDATE_TRACK), ..id.clone() };
        if api.get(&next).await?.is_some_and(|next| next.label(keys::TRACK) != Some(keys::CANDIDATE_TRACK)) {
            return Err(DeployError::NameConflict(next));
        }
    }
    let record = policy.map(|policy| Record::start(object.clone(), policy.clone(), live.as_ref(), now));
    let mut tried = match &record {
        Some(record) if before.as_ref().is_some_and(|before| revision_of(&before.target) == revision_of(object)) => {
            record.main(live.as_ref())
        }
        // It is the new template that must be valid, even if the old one stays for now.
        Some(record) => Record { phase: Phase::Rolling, ..record.clone() }.main(live.as_ref()),
        None => with_pin(object, live.as_ref(), policies),
    };
    if tried.annotation(keys::ROLLOUT).is_some_and(|record| record.len() > Record::MAX_LEN) {
        return Err(DeployError::TooLarge(id));
    }
    tried.clear_resource_version();
    let result = match api.dry_run(&tried).await {
        // The namespace does not exist yet. Dry-run in one that every cluster has, to at least validate the schema.
        Err(error) if error.is(404) => {
            tried.set(&["metadata", "namespace"], "default");
            tried.set(&["metadata", "name"], format!("{}-0", id.name));
            api.dry_run(&tried).await.or_else(|error| if error.is(403) { Ok(tried) } else { Err(error) })
        }
        result => result,
    };
    let result = result.map_err(|error| DeployError::Object(id, error))?;
    let has_proxy =
        |own: &Object| keys::MESH.iter().any(|key| own.0["spec"]["template"]["metadata"]["labels"][key].is_string());
    let joins_mesh = has_proxy(object) && live.as_ref().is_some_and(|live| !has_proxy(live));
    let action = match live {
        None => Some(Action::Create),
        Some(live) => {
            let mut fields = compare::changed_fields(&live, &result);
            let declared = |record: &Record| (record.target.clone(), record.policy.clone());
            if fields.is_empty() && record.as_ref().map(declared) != before.as_ref().map(declared) {
                fields.push("rollout".into());
            }
            (!fields.is_empty()).then_some(Action::Update(fields))
        }
    };
    Ok(Comparison { action, record, joins_mesh })
}

/// Preserves the revision that a live Service selects, because server-side apply replaces selectors atomically.
fn with_pin(object: &Object, live: Option<&Object>, policies: &BTreeMap<ObjectId, Policy>) -> Object {
    let has_deployment = policies.contains_key(&ObjectId { kind: "Deployment".into(), ..object.id() });
    let mut object = object.clone();
    if let Some(live) = live.filter(|live| live.text("/kind") == "Service" && has_deployment) {
        object.set(&["metadata", "resourceVersion"], live.text("/metadata/resourceVersion"));
        if let Some(pin) = live.0["spec"]["selector"][keys::REVISION].as_str() {
            object.set(&["spec", "selector", keys::REVISION], pin);
        }
    }
    object
}

/// Returns the length of the longest chain of dependencies below each workload. Validation has excluded cycles.
fn depths(policies: &BTreeMap<ObjectId, Policy>) -> BTreeMap<ObjectId, usize> {
    let key = |id: &ObjectId, policy: &Policy| (id.namespace.clone(), policy.service.name().to_owned());
    let mut depths: BTreeMap<(String, String), usize> = BTreeMap::new();
    for _ in 0..policies.len() {
        let mut has_grown = false;
        for (id, policy) in policies {
            let depth =
                policy.after.iter().map(|after| depths.get(after).map_or(1, |depth| depth + 1)).max().unwrap_or(0);
            has_grown |= depths.insert(key(id, policy), depth) != Some(depth);
        }
        if !has_grown {
            break;
        }
    }
    policies.iter().map(|(id, policy)| (id.clone(), depths[&key(id, policy)])).collect()
}

impl Plan {
    /// Writes the objects, and then deletes those that are no longer declared. Starts the rollouts, and waits for none.
    pub async fn apply(&self, api: &Kubernetes) -> Result<(), DeployError> {
        let now = api.now().await?;
        for wave in self.waves.values() {
            let writes = wave.iter().map(|object| async move {
                self.write(api, object, now).await.map_err(|error| DeployError::Object(object.id(), error))
            });
            stream::iter(writes).buffer_unordered(MAX_CONCURRENCY).try_collect::<()>().await?;
        }
        prune::delete(api, &self.pruned).await
    }

    /// Deletes the old objects of workloads that changed kind. Call this after all rollouts complete.
    /// @lxzugl x
    pub async fn finish(&self, api: &Kubernetes) -> Result<(), DeployError> {
        prune::delete(api, &self.replaced).await
    }

    async fn write(&self, api: &Kubernetes, object: &Object, now: i64) -> Result<(), ApiError> {
        const ATTEMPTS: usize = 20;
        let id = object.id();
        let mut attempt = 0;
        let policy = self.policies.get(&id);
        loop {
            let live = if policy.is_some() || id.kind == "Service" { api.get(&id).await? } else { None };
            let desired = match policy {
                Some(policy) => Record::start(object.clone(), policy.clone(), live.as_ref(), now).main(live.as_ref()),
                None => with_pin(object, live.as_ref(), &self.policies),
            };
            match api.apply(&desired).await {
                // A controller has changed it since it was read.
                Err(error) if error.is(409) && attempt < ATTEMPTS => attempt += 1,
                result => return result.map(drop),
            }
        }
    }
}
