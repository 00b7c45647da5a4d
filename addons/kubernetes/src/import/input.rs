//! Parses the input, and decides which objects an installation creates, and in which order.

use std::collections::{BTreeMap, BTreeSet};

use icefield::platform::MAX_INPUT_SIZE;
use icefield_compose::notes::Notes;
use icefield_compose::notes::Severity::{Blocking, Changed, Info};
use icefield_compose::yaml::Yaml;

use super::ManifestError;

/// The maximum number of objects, since matching related objects is quadratic.
const MAX_OBJECTS: usize = 5_000;

const HELM_HOOK: &str = "helm.sh/hook";
const ARGO_HOOK: &str = "argocd.argoproj.io/hook";

/// The part of an installation in which Helm or Argo CD creates an object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HookPhase {
    PreInstall,
    Install,
    PostInstall,
}

/// A parsed object.
pub(super) struct Manifest {
    pub(super) kind: String,
    pub(super) namespace: String,
    /// The name, or else the prefix in `generateName`.
    pub(super) name: String,
    pub(super) yaml: Yaml,
}

impl Manifest {
    fn new(yaml: Yaml) -> Self {
        let name = match yaml.at("metadata.name").as_text() {
            "" => yaml.at("metadata.generateName").as_text().trim_end_matches('-'),
            name => name,
        };
        Self {
            kind: yaml.at("kind").as_text().into(),
            namespace: yaml.at("metadata.namespace").as_text().into(),
            name: name.into(),
            yaml,
        }
    }

    /// Returns the subject of notes about it, such as `Service web`.
    pub(super) fn subject(&self) -> String {
        format!("{} {}", self.kind, self.name)
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        self.yaml.at("metadata.annotations").get(key).map(Yaml::as_text)
    }

    /// Returns the events that it is a hook for, separated by commas.
    pub(super) fn hook(&self) -> Option<&str> {
        self.annotation(ARGO_HOOK).or(self.annotation(HELM_HOOK))
    }

    pub(super) fn is_helm_hook(&self) -> bool {
        self.annotation(ARGO_HOOK).is_none() && self.hook().is_some()
    }

    /// Returns `None` for a hook that an installation does not run.
    fn phase(&self) -> Option<HookPhase> {
        let Some(events) = self.hook() else { return Some(HookPhase::Install) };
        let phases = events.split(',').filter_map(|event| match event.trim() {
            "pre-install" | "PreSync" => Some(HookPhase::PreInstall),
            "Sync" => Some(HookPhase::Install),
            "post-install" | "PostSync" => Some(HookPhase::PostInstall),
            _ => None,
        });
        phases.min()
    }

    /// Returns a key that is greater for objects that are created later. Helm runs hooks of equal weight in the order of their names.
    pub(super) fn order(&self) -> (Option<HookPhase>, i64, &str) {
        let weight =
            self.annotation("argocd.argoproj.io/sync-wave").or(self.hook().and(self.annotation("helm.sh/hook-weight")));
        let name = if self.is_helm_hook() { self.name.as_str() } else { "" };
        (self.phase(), weight.and_then(|weight| weight.parse().ok()).unwrap_or(0), name)
    }
}

/// Returns the objects to import, and adds notes on the others.
pub(super) fn read(texts: &[String], notes: &mut Notes) -> Result<Vec<Manifest>, ManifestError> {
    if texts.iter().map(String::len).sum::<usize>() > MAX_INPUT_SIZE {
        return Err(ManifestError::TooLarge);
    }
    let mut all = Vec::new();
    for text in texts {
        for mut document in Yaml::parse_all(text).map_err(|error| ManifestError::Syntax(error.0))? {
            let is_list = document.at("kind").as_text().ends_with("List");
            all.extend(if is_list { document.take("items").items() } else { vec![document] });
        }
        if all.len() > MAX_OBJECTS {
            return Err(ManifestError::TooLarge);
        }
    }
    let mut manifests: Vec<Manifest> = all.into_iter().filter(|yaml| *yaml != Yaml::Null).map(Manifest::new).collect();
    manifests.retain(|manifest| is_installed(manifest, notes));
    // Objects without a namespace go where they are applied, which is that of the others if there is only one.
    let named: BTreeSet<String> =
        manifests.iter().map(|own| own.namespace.clone()).filter(|name| !name.is_empty()).collect();
    let usual = match named.first() {
        Some(only) if named.len() == 1 => only.as_str(),
        _ => "default",
    };
    manifests.iter_mut().filter(|own| own.namespace.is_empty()).for_each(|own| usual.clone_into(&mut own.namespace));
    Ok(without_duplicates(manifests, notes))
}

fn is_installed(manifest: &Manifest, notes: &mut Notes) -> bool {
    let subject = manifest.subject();
    let owner = manifest.yaml.at("metadata.ownerReferences").as_list().first().map(|owner| owner.at("kind").as_text());
    if manifest.name.is_empty() {
        notes.add(Changed, &manifest.kind, "skipped a document without metadata.name");
    } else if manifest.phase().is_none() {
        let events = manifest.hook().unwrap_or_default();
        let severity = if events.starts_with("test") { Info } else { Changed };
        notes.add(severity, &subject, format!("skipped: Icefield never runs a hook for {events}"));
    } else if manifest.kind.ends_with("Job") && manifest.yaml.at("spec.suspend").as_text() == "true" {
        notes.add(Changed, &subject, "skipped, because it is suspended");
    } else if let Some(owner) = owner
        && !["Secret", "ConfigMap", "PersistentVolumeClaim"].contains(&manifest.kind.as_str())
    {
        // The import of a workload covers the objects that its controller creates.
        if owner != "Service" && !super::WORKLOADS.iter().any(|(kind, _)| *kind == owner) {
            notes.add(Blocking, &subject, format!("skipped: it is managed by the operator of a {owner}"));
        }
    } else {
        return true;
    }
    false
}

/// Keeps the first of the objects that have the same identity. Projects often hold several variants of their manifests.
fn without_duplicates(all: Vec<Manifest>, notes: &mut Notes) -> Vec<Manifest> {
    let mut kept: Vec<Manifest> = Vec::new();
    let mut positions = BTreeMap::new();
    for manifest in all {
        let kind = if manifest.kind == "ReplicationController" { "Deployment" } else { &manifest.kind };
        let key = [kind, &manifest.namespace, &manifest.name].map(str::to_owned);
        let is_generated = manifest.yaml.at("metadata.name").as_text().is_empty();
        if is_generated || *positions.entry(key.clone()).or_insert(kept.len()) == kept.len() {
            kept.push(manifest);
        } else if kept[positions[&key]].yaml != manifest.yaml {
            notes.add(Changed, &manifest.subject(), "has several definitions; only the first is imported");
        }
    }
    kept
}
