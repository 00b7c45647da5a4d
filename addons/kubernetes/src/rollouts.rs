//! Drives rollouts and reads their status.
//!
//! The scheduler and any number of CLI commands may do this concurrently. Every write is conditional on `resourceVersion`, so a process
//! with a stale view changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};

use crate::api::MAX_CONCURRENCY;
use crate::kinds::WORKLOADS;
use crate::manifests::rollout::{Observed, Phase, Record, ReplicaCounts, revision_of};
use crate::manifests::{Object, ObjectId, keys};
use crate::{ApiError, Kubernetes};

/// A filter for workloads.
#[derive(Debug, Clone, Default)]
pub struct Scope {
    /// The first namespace of their stack; `None` for all stacks.
    pub stack: Option<String>,
    /// The namespaces to fall back to if the user cannot list cluster-wide.
    pub namespaces: Vec<String>,
}

impl Scope {
    fn selector(&self) -> String {
        self.stack.as_ref().map_or_else(|| keys::STACK.to_owned(), |name| format!("{}={name}", keys::STACK))
    }
}

/// A workload with its rollout.
#[derive(Debug, Clone)]
pub struct Rollout {
    /// The workload object, as read from the API server.
    pub live: Object,
    /// The state of its rollout.
    pub record: Record,
    /// The Deployment with its candidate pods.
    next: Option<Object>,
    service: Option<Object>,
}

/// Reads the workloads that have a rollout.
pub async fn read(api: &Kubernetes, scope: &Scope) -> Result<Vec<Rollout>, ApiError> {
    // Services come first. So if one is changed by a newer record than is read here, its version is out of date too.
    let mut objects = BTreeMap::new();
    for kind in ["Service"].into_iter().chain(WORKLOADS) {
        let listed = api.list_visible(kind, &scope.namespaces, &scope.selector()).await?;
        objects.extend(listed.into_iter().map(|object| (object.id(), object)));
    }
    let rollouts = objects.iter().filter(|(id, _)| id.kind != "Service").filter_map(|(id, live)| {
        let record = Record::of(live)?;
        if !live.text("/metadata/deletionTimestamp").is_empty() {
            return None;
        }
        let beside = |kind, name: &str| {
            if id.kind == "Deployment" { objects.get(&ObjectId::new(kind, &id.namespace, name)) } else { None }
        };
        let next = beside("Deployment", &format!("{}-{}", id.name, keys::CANDIDATE_TRACK));
        let next =
            next.filter(|next| next.text("/metadata/ownerReferences/0/uid") == live.text("/metadata/uid")).cloned();
        Some(Rollout { live: live.clone(), record, next, service: beside("Service", &id.name).cloned() })
    });
    Ok(rollouts.collect())
}

/// Returns the scopes of the stacks with a rollout in progress.
pub(crate) async fn active_scopes(api: &Kubernetes) -> Result<Vec<Scope>, ApiError> {
    let mut stacks = BTreeSet::new();
    for kind in WORKLOADS {
        let active = api.list(kind, "", keys::ROLLOUT).await?;
        stacks.extend(active.iter().filter_map(|live| live.label(keys::STACK).map(str::to_owned)));
    }
    // Each scope takes several lists, and anybody who can make a Deployment can add one.
    if stacks.len() > 4 {
        return Ok(vec![Scope::default()]);
    }
    Ok(stacks.into_iter().map(|name| Scope { stack: Some(name), namespaces: Vec::new() }).collect())
}

/// Reconciles each rollout once. Returns its previous state and any error.
pub async fn advance(api: &Kubernetes, scope: &Scope) -> Result<Vec<(Rollout, Option<ApiError>)>, ApiError> {
    let rollouts = read(api, scope).await?;
    let now = api.now().await?;
    let may_start = |rollout: &Rollout, all: &[Rollout]| {
        rollout.record.phase == Phase::Waiting && rollout.pending_dependency(all).is_none()
    };
    // An apply writes dependencies first. Only a list that is newer than the dependent workload is sure to show that.
    let must_recheck = rollouts.iter().any(|own| !own.record.policy.after.is_empty() && may_start(own, &rollouts));
    let newer = if must_recheck { read(api, scope).await? } else { Vec::new() };
    let steps: Vec<_> = rollouts.iter().map(|rollout| rollout.step(api, now, may_start(rollout, &newer))).collect();
    let results: Vec<_> = stream::iter(steps).buffered(MAX_CONCURRENCY).collect().await;
    // After a conflict, the next step starts from a newer view.
    let errors = results.into_iter().map(|result| result.err().filter(|error| !error.is(409)));
    Ok(rollouts.into_iter().zip(errors).collect())
}

impl Rollout {
    /// Returns the stable pod counts.
    pub fn counts(&self) -> ReplicaCounts {
        ReplicaCounts::of(&self.live)
    }

    /// Returns the candidate pod counts.
    pub fn candidate_counts(&self) -> Option<ReplicaCounts> {
        self.next.as_ref().map(ReplicaCounts::of)
    }

    /// Returns the name of the first dependency that is not done.
    pub fn pending_dependency(&self, all: &[Self]) -> Option<&str> {
        let is_done = |namespace: &str, name: &str| {
            let named = all.iter().filter(|other| other.record.policy.service.name() == name);
            let mut found = named.filter(|other| other.live.text("/metadata/namespace") == namespace).peekable();
            found.peek().is_some() && found.all(|other| other.record.phase == Phase::Done)
        };
        self.record
            .policy
            .after
            .iter()
            .find(|(namespace, name)| !is_done(namespace, name))
            .map(|(_, name)| name.as_str())
    }

    fn pin(&self) -> Option<&str> {
        self.service.as_ref()?.0["spec"]["selector"][keys::REVISION].as_str()
    }

    async fn step(&self, api: &Kubernetes, now: i64, may_start: bool) -> Result<(), ApiError> {
        if !self.record.is_active() && self.next.is_none() {
            return Ok(());
        }
        let is_pinned = self.service.is_none() || self.pin() == self.record.pin.as_deref();
        let mut record = self.record.advance(&Observed {
            now,
            main: self.counts(),
            next: self.candidate_counts(),
            is_pinned,
            may_start,
        });
        if record.reason != self.record.reason && !record.reason.is_empty() {
            // Diagnose now, because the failing pods are about to be deleted.
            let diagnosis = self.diagnose(api).await.unwrap_or_default();
            record.reason += &diagnosis.map(|diagnosis| format!(": {diagnosis}")).unwrap_or_default();
        }
        if record != self.record {
            api.apply(&record.main(Some(&self.live))).await?;
        }
        // Update the Service before creating the candidate pods, so that they get no traffic early.
        if let Some(service) = self.service.as_ref()
            && self.pin() != record.pin.as_deref()
        {
            let version = service.text("/metadata/resourceVersion");
            let patch = json!({ "metadata": { "resourceVersion": version }, "spec": { "selector": { keys::REVISION: record.pin } } });
            api.patch(&service.id(), &patch).await?;
        }
        match (record.next(&self.live), &self.next) {
            // Unlike applying, creating cannot change a Deployment of somebody else.
            (Some(desired), None) => api.create(&desired).await.map(drop),
            (Some(desired), Some(next)) if revision_of(&desired) == revision_of(next) => Ok(()),
            (_, Some(next)) if next.text("/metadata/deletionTimestamp").is_empty() => {
                // Foreground deletion keeps the Deployment visible until its pods are gone.
                api.delete_with(&next.id(), next.text("/metadata/uid"), "Foreground").await
            }
            _ => Ok(()),
        }
    }

    /// Diagnoses why a pod of the target revision is unhealthy.
    pub async fn diagnose(&self, api: &Kubernetes) -> Result<Option<String>, ApiError> {
        let selector = format!(
            "{}={},{}={}",
            keys::SERVICE,
            self.record.policy.service.name(),
            keys::REVISION,
            revision_of(&self.record.target)
        );
        let pods = api.list("Pod", self.live.text("/metadata/namespace"), &selector).await?;
        // A quota or an admission rule keeps pods from existing at all.
        let conditions = self.next.iter().chain([&self.live]).flat_map(|workload| workload.items("/status/conditions"));
        let refusal = conditions.filter(|own| own["type"] == "ReplicaFailure").find_map(|own| own["message"].as_str());
        let diagnosis = pods.iter().find_map(diagnose_pod).or(refusal.map(str::to_owned));
        Ok(diagnosis.map(|text| text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(300).collect()))
    }

    /// Applies an operator's action to the record. If `change` returns false, writes nothing and returns false.
    pub async fn change(&self, api: &Kubernetes, change: impl Fn(&mut Record, i64) -> bool) -> Result<bool, ApiError> {
        const ATTEMPTS: usize = 20;
        let now = api.now().await?;
        let mut attempt = 0;
        loop {
            let live = api.get(&self.live.id()).await?;
            let Some(mut record) = live.as_ref().and_then(Record::of) else { return Ok(false) };
            if !change(&mut record, now) {
                return Ok(false);
            }
            match api.apply(&record.main(live.as_ref())).await {
                Err(error) if error.is(409) && attempt < ATTEMPTS => attempt += 1,
                result => return result.map(|_| true),
            }
        }
    }

    /// Runs a Job that has failed once more. A Job cannot be restarted, so it is replaced.
    pub async fn rerun(&self, api: &Kubernetes) -> Result<(), ApiError> {
        let Record { target, policy, .. } = self.record.clone();
        api.delete(&self.live.id(), self.live.text("/metadata/uid")).await?;
        let mut job = Record::start(target, policy, None, api.now().await?).main(Some(&self.live));
        job.clear_resource_version();
        api.apply(&job).await.map(drop)
    }
}

/// Describes why a pod is not ready, unless it is, or is just starting.
fn diagnose_pod(pod: &Object) -> Option<String> {
    let name = pod.text("/metadata/name");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let is_false =
        |kind: &str| pod.items("/status/conditions").iter().find(|own| own["type"] == kind && own["status"] == "False");
    if !pod.text("/metadata/deletionTimestamp").is_empty() || pod.text("/status/phase") == "Succeeded" {
        return None;
    }
    if let Some(condition) = is_false("PodScheduled") {
        return Some(format!("{name} is unschedulable ({})", text(&condition["message"])));
    }
    let containers =
        ["/status/initContainerStatuses", "/status/containerStatuses"].into_iter().flat_map(|list| pod.items(list));
    let container = containers.into_iter().find(|container| container["ready"] != true)?;
    let ended = [&container["state"]["terminated"], &container["lastState"]["terminated"]]
        .into_iter()
        .find(|end| end.is_object());
    let waiting = &container["state"]["waiting"];
    Some(match ended {
        Some(end) => {
            let last_line = text(&end["message"]).lines().next_back().map(str::to_owned);
            format!(
                "{name} has exited with status {} ({})",
                end["exitCode"],
                last_line.unwrap_or_else(|| text(&end["reason"]))
            )
        }
        None if waiting["message"].is_string() => format!("{name} cannot start ({})", text(&waiting["message"])),
        None if waiting.is_object() => format!("{name} is starting"),
        None => format!("{name} is failing its readiness probe"),
    })
}
