use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{Action, DeployError, Plan};
use crate::api::{FIELD_MANAGER, MAX_CONCURRENCY};
use crate::kinds::KINDS;
use crate::manifests::{Object, ObjectId};
use crate::{ApiError, Kubernetes};

impl Plan {
    /// Finds the objects that `selector` selects, that Icefield has applied, and that are not `needed`.
    pub(super) async fn find_pruned(
        &mut self,
        api: &Kubernetes,
        kinds: &BTreeSet<&str>,
        selector: &str,
        mut needed: BTreeSet<ObjectId>,
    ) -> Result<(), ApiError> {
        let namespaces = &self.namespaces;
        let lists = KINDS.iter().filter(|kind| kind.is_pruned && kinds.contains(kind.name)).map(|kind| async move {
            // A user cannot have created objects that they may not list.
            api.list_visible(kind.name, namespaces, selector)
                .await
                .or_else(|error| if error.is(403) { Ok(Vec::new()) } else { Err(error) })
        });
        let mut unwanted = futures_util::future::try_join_all(lists).await?.concat();
        unwanted.retain(|live| {
            // Controllers and users copy labels, but not `managedFields`.
            let is_applied = live
                .items("/metadata/managedFields")
                .iter()
                .any(|by| by["manager"] == FIELD_MANAGER && by["operation"] == "Apply");
            let is_free = live.items("/metadata/ownerReferences").is_empty()
                && live.text("/metadata/deletionTimestamp").is_empty();
            is_applied && is_free && !needed.contains(&live.id())
        });
        // A service that gets a volume, say, becomes another kind of workload. The old one serves until that is healthy.
        let services = ["Deployment", "StatefulSet", "DaemonSet"];
        let has_successor = |id: &ObjectId| {
            services.iter().any(|kind| self.policies.contains_key(&ObjectId::new(kind, &id.namespace, &id.name)))
        };
        let (replaced, pruned): (Vec<_>, Vec<_>) =
            unwanted.iter().partition(|live| services.contains(&live.text("/kind")) && has_successor(&live.id()));
        needed.extend(replaced.iter().flat_map(|live| referenced_objects(live)));
        let entry = |live: &Object| (live.id(), live.text("/metadata/uid").to_owned());
        self.replaced = replaced.into_iter().map(entry).collect();
        self.pruned = pruned.into_iter().filter(|live| !needed.contains(&live.id())).map(entry).collect();
        self.changes.extend(self.pruned.iter().map(|(id, _)| (id.clone(), Action::Delete)));
        self.changes.extend(self.replaced.iter().map(|(id, _)| (id.clone(), Action::DeleteLater)));
        Ok(())
    }
}

/// Returns the objects that the pods of a workload cannot start without.
pub(super) fn referenced_objects(workload: &Object) -> Vec<ObjectId> {
    let namespace = workload.text("/metadata/namespace");
    let maps =
        workload.items("/spec/template/spec/volumes").iter().filter_map(|volume| volume["configMap"]["name"].as_str());
    let classes = [
        ObjectId::new("PriorityClass", "", workload.text("/spec/template/spec/priorityClassName")),
        ObjectId::new("RuntimeClass", "", workload.text("/spec/template/spec/runtimeClassName")),
    ];
    maps.map(|name| ObjectId::new("ConfigMap", namespace, name)).chain(classes).collect()
}

/// Deletes objects, using UID preconditions.
pub(super) async fn delete(api: &Kubernetes, objects: &[(ObjectId, String)]) -> Result<(), DeployError> {
    let deletions = objects.iter().map(|(id, uid)| async move {
        api.delete(id, uid).await.map_err(|error| DeployError::Object(id.clone(), error))
    });
    stream::iter(deletions).buffer_unordered(MAX_CONCURRENCY).try_collect().await
}
