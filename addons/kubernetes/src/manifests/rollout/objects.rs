//! The objects that must exist at each step of a rollout.

use serde_json::{Value, json};

use super::{Phase, Record};
use crate::manifests::{Object, keys};

impl Record {
    /// Returns the workloads that this record may still apply.
    pub fn workloads(&self) -> impl Iterator<Item = &Object> {
        [&self.target].into_iter().chain(&self.last_good).chain(self.earlier.iter().map(|earlier| &earlier.target))
    }

    /// Returns the workload whose pod template applies in the current phase.
    fn applied(&self) -> &Object {
        match &self.earlier {
            _ if self.runs_target() => &self.target,
            Some(earlier) => earlier.applied(),
            None => self.last_good.as_ref().unwrap_or(&self.target),
        }
    }

    /// Returns the desired workload, annotated with this record. `live` is the existing object.
    ///
    /// Its kind and name are those of `live`: whoever can write a record must not make the controller write anything else.
    pub fn main(&self, live: Option<&Object>) -> Object {
        let mut object = self.applied().clone();
        if let Some(live) = live {
            object.set(&["apiVersion"], live.text("/apiVersion"));
            object.set(&["kind"], live.text("/kind"));
            for field in ["namespace", "name", "resourceVersion"] {
                object.set(&["metadata", field], live.0["metadata"][field].clone());
            }
        }
        let is_held = self.phase == Phase::Waiting && self.is_first;
        match (self.policy.replicas, object.text("/kind")) {
            (Some(_), _) if is_held => object.set(&["spec", "replicas"], 0),
            // Preserve the HPA's replica count. Omitting the field would reset it to 1.
            (Some([min, max]), _) => {
                let present = live.map_or(min, |live| live.count("/spec/replicas"));
                object.set(&["spec", "replicas"], present.max(min).max(1).min(max));
            }
            (None, "Job") => object.set(&["spec", "suspend"], is_held),
            (None, _) if is_held => object.set(&["spec", "template", "spec", "nodeSelector", keys::ROLLOUT], "waiting"),
            (None, _) => {}
        }
        object.set(&["metadata", "annotations", keys::ROLLOUT], json!(self).to_string());
        if self.is_active() {
            object.set(&["metadata", "labels", keys::ROLLOUT], "active");
        }
        object
    }

    /// Returns the Deployment with the candidate pods, if there must be one beside `live`.
    pub fn next(&self, live: &Object) -> Option<Object> {
        if let Some(earlier) = &self.earlier {
            return earlier.next(live);
        }
        let replicas = self.candidates?;
        if live.text("/kind") != "Deployment" {
            return None;
        }
        let id = live.id();
        let mut spec = self.target.0["spec"].clone();
        retrack(&mut spec);
        let mut labels = json!({ keys::TRACK: keys::CANDIDATE_TRACK, keys::ROLLOUT: "active" });
        for key in [keys::STACK, keys::SERVICE] {
            labels[key] = live.label(key).into();
        }
        let owner =
            json!({ "apiVersion": "apps/v1", "kind": id.kind, "name": id.name, "uid": live.text("/metadata/uid") });
        let name = format!("{}-{}", id.name, keys::CANDIDATE_TRACK);
        let metadata = json!({ "namespace": id.namespace, "name": name, "labels": labels, "ownerReferences": [owner] });
        let mut next = Object(json!({ "apiVersion": "apps/v1", "kind": id.kind, "metadata": metadata, "spec": spec }));
        next.set(&["spec", "replicas"], replicas);
        Some(next)
    }
}

/// Moves labels and selectors to the track of candidate pods.
fn retrack(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.entry(keys::TRACK).and_modify(|track| *track = keys::CANDIDATE_TRACK.into());
            fields.values_mut().for_each(retrack);
        }
        Value::Array(items) => items.iter_mut().for_each(retrack),
        _ => {}
    }
}
