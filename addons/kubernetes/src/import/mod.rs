//! Converts Kubernetes objects to Starlark: manifests, Helm output, or objects from a live cluster.
//!
//! A workload becomes a service or job, with the DNS names of its Services as aliases. ConfigMaps become variables and files,
//! NetworkPolicies calls of `allow()`, and all that is exposed one gateway. The values of Secrets are never written. `fields.rs` lists
//! the fields that are not translated.

mod container;
mod controller;
mod environment;
mod fields;
mod files;
mod gateway;
mod health;
mod input;
mod network;
mod placement;
mod policy;
mod resources;
mod storage;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use icefield::platform::MAX_INPUT_SIZE;
use icefield_compose::notes::Notes;
use icefield_compose::notes::Severity::{Blocking, Changed, Info};
use icefield_compose::starlark::{SourceList, enclose, quote, unique_name, valid_name};
use icefield_compose::yaml::Yaml;
use icefield_spec::{Bytes, Revision};

use self::input::Manifest;
use self::network::Exposure;
use self::workload::WorkloadReader;
use crate::manifests::quantity::{parse_cpu, parse_integer};

/// The kinds that are read from a running cluster.
pub const LIVE_KINDS: [&str; 16] = [
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "Job",
    "CronJob",
    "Service",
    "ConfigMap",
    "PersistentVolumeClaim",
    "HorizontalPodAutoscaler",
    "ResourceQuota",
    "NetworkPolicy",
    "Ingress",
    "HTTPRoute",
    "Gateway",
    "AuthorizationPolicy",
    "PeerAuthentication",
];

/// The kinds that run pods, each with the path of its template.
const WORKLOADS: [(&str, &str); 9] = [
    ("Rollout", "spec.template"),
    ("Deployment", "spec.template"),
    ("StatefulSet", "spec.template"),
    ("DaemonSet", "spec.template"),
    ("ReplicaSet", "spec.template"),
    ("ReplicationController", "spec.template"),
    ("Job", "spec.template"),
    ("CronJob", "spec.jobTemplate.spec.template"),
    ("Pod", ""),
];

/// The result of a conversion.
#[derive(Debug)]
pub struct ManifestConversion {
    /// The text of `icefield.star`. It has the notes as comments.
    pub starlark: String,
    /// The differences from the manifests.
    pub notes: Notes,
}

/// An error importing manifests.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// A string is not YAML, or its aliases or its depth exceed the parser's budget.
    #[error("invalid YAML: {0}")]
    Syntax(String),
    /// No object runs a container.
    #[error("found no Deployment, StatefulSet, DaemonSet, Job, CronJob or Pod with an image")]
    NoWorkloads,
    /// The input or the generated file is too large.
    #[error("input is too large; import one namespace at a time")]
    TooLarge,
}

/// A workload and the name it is imported under.
struct Imported<'a> {
    manifest: &'a Manifest,
    template: &'a Yaml,
    /// The imported workload's name, without the namespace.
    name: String,
    exposure: Exposure<'a>,
}

impl<'a> Imported<'a> {
    fn is_job(&self) -> bool {
        is_job(self.manifest)
    }

    fn labels(&self) -> &'a Yaml {
        self.template.at("metadata.labels")
    }
}

/// All objects of the input.
struct Project<'a> {
    manifests: &'a [Manifest],
    workloads: Vec<Imported<'a>>,
    /// True if the workloads span several namespaces, which the output then preserves.
    has_namespaces: bool,
    /// The indices of the workloads behind each Service, by the Service's namespace and name.
    services: BTreeMap<(&'a str, &'a str), Vec<usize>>,
}

/// The parts of the generated file that all services add to.
#[derive(Default)]
struct SharedParts {
    /// The name and Starlark expression of each constant, by deduplication key.
    constants: BTreeMap<String, (String, String)>,
    notes: Notes,
}

impl SharedParts {
    /// Returns the name of a constant with this value. `key` tells constants apart, and `like` suggests the name.
    fn constant(&mut self, key: String, like: &str, value: impl FnOnce() -> String) -> String {
        if !self.constants.contains_key(&key) {
            let capitals = |name: &str| name.replace('-', "_").to_uppercase();
            let like = if like.starts_with(|first: char| first.is_ascii_alphabetic()) {
                like.to_owned()
            } else {
                format!("file-{like}")
            };
            let name = unique_name(&like, |name| self.constants.values().any(|(own, _)| *own == capitals(name)));
            self.constants.insert(key.clone(), (capitals(&name), value()));
        }
        self.constants[&key].0.clone()
    }
}

/// Converts the manifests in `texts`. The cluster name is `cluster`, falling back to their namespace, then to `origin`.
pub fn convert(texts: &[String], origin: &str, cluster: Option<&str>) -> Result<ManifestConversion, ManifestError> {
    let mut shared = SharedParts::default();
    let manifests = input::read(texts, &mut shared.notes)?;
    let project = Project::new(&manifests);
    let first = project.workloads.first().ok_or(ManifestError::NoWorkloads)?;
    let namespace =
        Some(first.manifest.namespace.as_str()).filter(|name| !project.has_namespaces && *name != "default");
    let gateway = project.gateway(&mut shared);
    let calls = project.find_calls(&mut shared.notes);
    let mut body = String::new();
    for (index, workload) in project.workloads.iter().enumerate() {
        body += &format!("\n{}\n", WorkloadReader::new(&project, workload, &mut shared).call());
        body += &project.allow_rules(index, &calls, &gateway, &mut shared.notes);
        if body.len() + shared.constants.values().map(|(_, text)| text.len()).sum::<usize>() > MAX_INPUT_SIZE {
            return Err(ManifestError::TooLarge);
        }
    }
    project.general_notes(&mut shared.notes);
    let name = quote(&valid_name(cluster.or(namespace).unwrap_or(origin)));
    let mut starlark = format!("# Imported from Kubernetes.\n\ncluster({name})\n{}", project.namespaces());
    starlark.extend(shared.constants.values().map(|(name, value)| format!("\n{name} = {value}\n")));
    starlark.extend([body, gateway.source, shared.notes.comments()]);
    Ok(ManifestConversion { starlark, notes: shared.notes })
}

impl<'a> Project<'a> {
    fn new(manifests: &'a [Manifest]) -> Self {
        let mut project = Self { manifests, workloads: Vec::new(), has_namespaces: false, services: BTreeMap::new() };
        for manifest in manifests {
            let Some((_, path)) = WORKLOADS.iter().find(|(kind, _)| *kind == manifest.kind) else { continue };
            let template = if path.is_empty() { &manifest.yaml } else { manifest.yaml.at(path) };
            if *container::main_container(template) == Yaml::Null {
                continue;
            }
            let exposure = Exposure::of(manifests, manifest, template);
            for service in &exposure.services {
                project.services.entry((&service.namespace, &service.name)).or_default().push(project.workloads.len());
            }
            project.workloads.push(Imported { manifest, template, name: String::new(), exposure });
        }
        for index in 0..project.workloads.len() {
            project.workloads[index].name = project.name_for(index);
        }
        project.has_namespaces =
            project.workloads.windows(2).any(|two| two[0].manifest.namespace != two[1].manifest.namespace);
        project
    }

    /// Names a workload after a Service that selects only it. A StatefulSet keeps its name, because those of its pods start with it.
    fn name_for(&self, index: usize) -> String {
        let Imported { manifest, exposure, .. } = &self.workloads[index];
        let behind = |name: &str| self.behind(&manifest.namespace, name);
        let service =
            exposure.services.iter().find(|service| behind(&service.name) == [index] && manifest.kind != "StatefulSet");
        let is_taken = |name: &str| {
            // A service's name is a DNS name too, so it would receive calls to a Service that does not select it.
            let is_foreign = !behind(name).is_empty() && !behind(name).contains(&index);
            is_foreign
                || self.workloads.iter().any(|own| own.name == name && own.manifest.namespace == manifest.namespace)
        };
        unique_name(&service.unwrap_or(manifest).name, is_taken)
    }

    /// Returns the indices of the workloads that a Service selects.
    fn behind(&self, namespace: &str, service: &str) -> Vec<usize> {
        self.services.get(&(namespace, service)).cloned().unwrap_or_default()
    }

    fn all(&self, kind: &'a str) -> impl Iterator<Item = &'a Manifest> + Clone + use<'a> {
        self.manifests.iter().filter(move |manifest| manifest.kind == kind)
    }

    fn find(&self, kind: &'a str, namespace: &str, name: &str) -> Option<&'a Yaml> {
        self.all(kind).find(|own| own.namespace == namespace && own.name == name).map(|own| &own.yaml)
    }

    /// Returns the name by which a service of `namespace` refers to a workload.
    fn reference(&self, workload: &Imported<'_>, namespace: &str) -> String {
        match &workload.manifest.namespace {
            own if own == namespace || !self.has_namespaces => workload.name.clone(),
            own => format!("{}/{}", valid_name(own), workload.name),
        }
    }

    /// Returns the call that refers to a key of a Secret, and remembers how to set it.
    fn secret(&self, shared: &mut SharedParts, namespace: Option<&str>, secret: &str, key: &str) -> String {
        let own = valid_name(secret);
        let key_name = valid_name(key);
        let whole = format!("{own}-{key_name}");
        let name = match key {
            "value" | ".dockerconfigjson" => own,
            // Truncating the name could map two keys to one secret.
            _ if whole != valid_name(&whole) => {
                format!("{}-{}", valid_name(&key_name[..key_name.len().min(44)]), Revision::of(&(secret, key)).short())
            }
            _ => whole,
        };
        self.named_secret(shared, namespace, &name, &format!("{key} of the Secret {secret}"))
    }

    fn named_secret(&self, shared: &mut SharedParts, namespace: Option<&str>, name: &str, origin: &str) -> String {
        let option = if self.has_namespaces {
            namespace.map(|namespace| format!(" --namespace {}", valid_name(namespace)))
        } else {
            None
        };
        shared.notes.add(
            Changed,
            "",
            format!(
                "a value is not copied: before applying, run `icefield secret set {name}{}` with {origin}",
                option.unwrap_or_default()
            ),
        );
        format!("secret({})", quote(name))
    }

    fn namespaces(&self) -> String {
        let names: BTreeSet<&str> = self.workloads.iter().map(|own| own.manifest.namespace.as_str()).collect();
        let names = if self.has_namespaces { names } else { Default::default() };
        let calls = names.into_iter().map(|name| {
            let mut arguments = SourceList(vec![quote(&valid_name(name))]);
            let quota =
                self.all("ResourceQuota").find(|quota| quota.namespace == name).map(|quota| quota.yaml.at("spec.hard"));
            let limit = |keys: &[&str]| keys.iter().find_map(|key| quota?.get(key)).map(Yaml::as_text);
            limit(&["pods"]).and_then(parse_integer).into_iter().for_each(|pods| arguments.set("replicas", pods));
            limit(&["requests.cpu", "cpu"]).and_then(cpu).into_iter().for_each(|cpu| arguments.set("cpu", cpu));
            limit(&["requests.memory", "memory"])
                .and_then(size)
                .into_iter()
                .for_each(|size| arguments.set("memory", size));
            let own = self.workloads.iter().filter(|own| own.manifest.namespace == name);
            own.map(|own| self.priority(own.template))
                .max()
                .filter(|most| *most > 0)
                .into_iter()
                .for_each(|most| arguments.set("max_priority", most));
            enclose("namespace(", &arguments.0, ")") + "\n"
        });
        let calls: String = calls.collect();
        if calls.is_empty() { calls } else { format!("\n{calls}") }
    }

    fn general_notes(&self, notes: &mut Notes) {
        notes.add(Info, "", "declare your machines with node() or pool()");
        if self.has_namespaces {
            notes.add(
                Changed,
                "",
                "namespaces are isolated; add allow() for calls between them that the manifests do not show",
            );
        }
        for manifest in self.manifests {
            let subject = manifest.subject();
            match manifest.kind.as_str() {
                _ if self.workloads.iter().any(|workload| std::ptr::eq(workload.manifest, manifest)) => {}
                "ConfigMap"
                | "Secret"
                | "PersistentVolumeClaim"
                | "HorizontalPodAutoscaler"
                | "Ingress"
                | "HTTPRoute"
                | "Gateway"
                | "Namespace"
                | "PriorityClass"
                | "ServiceAccount" => {}
                "ResourceQuota" if self.has_namespaces => {}
                "Service" => self.service_notes(manifest, notes),
                "NetworkPolicy" => policy::report(manifest, notes),
                "Role" | "ClusterRole" | "RoleBinding" | "ClusterRoleBinding" | "IngressClass" | "GatewayClass"
                | "StorageClass" | "Endpoints" | "EndpointSlice" => {
                    notes.add(Info, &subject, "skipped: it only configures Kubernetes")
                }
                "AuthorizationPolicy" | "PeerAuthentication" => {
                    notes.add(Changed, &subject, "not enforced until you declare mesh() and allow()");
                }
                "PodDisruptionBudget"
                | "ResourceQuota"
                | "LimitRange"
                | "PersistentVolume"
                | "VerticalPodAutoscaler"
                | "ServiceMonitor"
                | "PodMonitor"
                | "PrometheusRule"
                | "PodSecurityPolicy"
                | "DestinationRule"
                | "ServiceEntry" => {
                    notes.add(Changed, &subject, "skipped, so its settings do not apply");
                }
                kind if WORKLOADS.iter().any(|(own, _)| *own == kind) => {
                    notes.add(Blocking, &subject, "skipped: no container has an image")
                }
                _ => notes.add(Blocking, &subject, "skipped: this kind is not supported"),
            }
        }
    }
}

/// True for a workload that runs to completion.
fn is_job(manifest: &Manifest) -> bool {
    manifest.kind.ends_with("Job") || matches!(manifest.yaml.at("spec.restartPolicy").as_text(), "Never" | "OnFailure")
}

fn is_true(value: &Yaml) -> bool {
    value.as_text() == "true"
}

/// Returns all scalars within a value.
fn scalars(value: &Yaml) -> Vec<&str> {
    match value {
        Yaml::Null => Vec::new(),
        Yaml::Text(text) => vec![text],
        Yaml::List(items) => items.iter().flat_map(scalars).collect(),
        Yaml::Map(entries) => entries.iter().flat_map(|(_, value)| scalars(value)).collect(),
    }
}

/// Converts a CPU quantity to a Starlark literal.
fn cpu(text: &str) -> Option<String> {
    Some(parse_cpu(text)?.millis()).filter(|millis| *millis > 0).map(cpu_literal)
}

fn cpu_literal(millis: u64) -> String {
    if millis.is_multiple_of(1000) { (millis / 1000).to_string() } else { format!("\"{millis}m\"") }
}

/// Converts a byte quantity to a Starlark literal.
fn size(text: &str) -> Option<String> {
    parse_integer(text).filter(|bytes| *bytes > 0).map(bytes_literal)
}

fn bytes_literal(bytes: u64) -> String {
    quote(&Bytes::new(bytes).to_string())
}

/// Parses an unsigned integer.
fn number(value: &Yaml) -> Option<u32> {
    value.as_text().parse().ok()
}

/// True if a selector's `matchLabels` are among `labels`.
fn matches(wanted: &Yaml, labels: &Yaml) -> bool {
    let is_there = |(key, value): &(String, Yaml)| labels.get(key).is_some_and(|own| own.as_text() == value.as_text());
    !wanted.as_map().is_empty() && wanted.as_map().iter().all(is_there)
}

/// True if a label selector selects these labels. An empty one selects all.
fn selects(selector: &Yaml, labels: &Yaml) -> bool {
    let plain = selector.at("matchLabels");
    let holds = |rule: &Yaml| {
        let value = labels.get(rule.at("key").as_text());
        let is_listed = value.is_some_and(|value| rule.at("values").as_list().contains(value));
        match rule.at("operator").as_text() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            _ => false,
        }
    };
    (plain.as_map().is_empty() || matches(plain, labels)) && selector.at("matchExpressions").as_list().iter().all(holds)
}
