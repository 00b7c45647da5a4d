//! Converts Kubernetes objects to Starlark: manifests, Helm output, or objects from a live cluster.
//!
//! A workload becomes a service with the name of its Service, so that others still find it. ConfigMaps become variables and
//! files, and Ingresses and HTTPRoutes one gateway. The values of Secrets are never written.

mod environment;
mod gateway;
mod health;
mod network;
mod placement;
mod storage;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use icefield::platform::MAX_INPUT_SIZE;
use icefield_compose::starlark::{SourceList, comment, enclose, one_line, quote, unique_name, valid_name};
use icefield_compose::yaml::Yaml;
use icefield_spec::{Bytes, Revision};

use self::network::Exposure;
use self::workload::WorkloadReader;
use crate::manifests::quantity::{parse_cpu, parse_integer};

/// The maximum number of objects, since matching related objects is quadratic.
const MAX_OBJECTS: usize = 5_000;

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
const WORKLOADS: [(&str, &str); 8] = [
    ("Deployment", "spec.template"),
    ("StatefulSet", "spec.template"),
    ("DaemonSet", "spec.template"),
    ("ReplicaSet", "spec.template"),
    ("ReplicationController", "spec.template"),
    ("Job", "spec.template"),
    ("CronJob", "spec.jobTemplate.spec.template"),
    ("Pod", ""),
];

/// The other kinds that are imported or can safely be ignored.
const SUPPORTED_KINDS: [&str; 13] = [
    "Service",
    "ConfigMap",
    "Secret",
    "PersistentVolumeClaim",
    "HorizontalPodAutoscaler",
    "ResourceQuota",
    "Ingress",
    "HTTPRoute",
    "Gateway",
    "Namespace",
    "PriorityClass",
    "PodDisruptionBudget",
    "ServiceAccount",
];

/// The result of a conversion.
#[derive(Debug)]
pub struct ManifestConversion {
    /// The text of `icefield.star`. It has the notes as comments.
    pub starlark: String,
    /// The differences from the manifests, each in one line.
    pub notes: Vec<String>,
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

/// A parsed input manifest.
struct Manifest {
    kind: String,
    namespace: String,
    name: String,
    yaml: Yaml,
}

/// A workload and the name it is imported under.
struct Imported<'a> {
    manifest: &'a Manifest,
    template: &'a Yaml,
    /// The imported workload's name, without the namespace.
    name: String,
    exposure: Exposure<'a>,
}

/// All objects of the input.
struct Project<'a> {
    manifests: &'a [Manifest],
    workloads: Vec<Imported<'a>>,
    /// True if the workloads span several namespaces, which the output then preserves.
    has_namespaces: bool,
    /// The workload behind each Service, by the Service's namespace and name.
    services: BTreeMap<(&'a str, &'a str), usize>,
    /// The workloads referenced by other workloads, as (namespace, name).
    called: BTreeSet<(String, String)>,
    /// The workloads that are route backends, as (namespace, name).
    routed: BTreeSet<(String, String)>,
}

/// Definitions shared by several services in the generated file.
#[derive(Default)]
struct SharedParts {
    /// The name and Starlark expression of each constant, by deduplication key.
    constants: BTreeMap<String, (String, String)>,
    /// The command that sets each secret, with the origin of its value.
    secrets: BTreeSet<String>,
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

fn manifests(texts: &[String]) -> Result<Vec<Manifest>, ManifestError> {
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
    let manifests = all.into_iter().filter_map(|yaml| {
        let [kind, namespace, name] =
            ["kind", "metadata.namespace", "metadata.name"].map(|path| yaml.at(path).as_text().to_owned());
        let is_test =
            yaml.at("metadata.annotations").get("helm.sh/hook").is_some_and(|hook| hook.as_text().starts_with("test"));
        // Skip objects that a controller generated.
        let is_derived = kind != "Secret" && !yaml.at("metadata.ownerReferences").as_list().is_empty();
        (!name.is_empty() && !is_test && !is_derived).then_some(Manifest { kind, namespace, name, yaml })
    });
    let mut manifests: Vec<Manifest> = manifests.collect();
    // Objects without a namespace go where they are applied, which is that of the others if there is only one.
    let named: BTreeSet<String> =
        manifests.iter().map(|own| own.namespace.clone()).filter(|name| !name.is_empty()).collect();
    let usual = match named.first() {
        Some(only) if named.len() == 1 => only.as_str(),
        _ => "default",
    };
    manifests.iter_mut().filter(|own| own.namespace.is_empty()).for_each(|own| usual.clone_into(&mut own.namespace));
    Ok(manifests)
}

/// Converts the manifests in `texts`. The cluster name is `cluster`, falling back to their namespace, then to `origin`.
pub fn convert(texts: &[String], origin: &str, cluster: Option<&str>) -> Result<ManifestConversion, ManifestError> {
    let manifests = manifests(texts)?;
    let project = Project::new(&manifests);
    let first = project.workloads.first().ok_or(ManifestError::NoWorkloads)?;
    let namespace =
        Some(first.manifest.namespace.as_str()).filter(|name| !project.has_namespaces && *name != "default");
    let mut shared = SharedParts::default();
    let mut notes = Vec::new();
    let mut body = String::new();
    let mut append = |subject: &str, own: Vec<String>, call: String| {
        body += &format!("\n{}{call}\n", own.iter().map(|note| comment(note)).collect::<String>());
        notes.extend(own.iter().map(|note| one_line(&format!("{subject}: {note}"))));
        body.len()
    };
    for workload in &project.workloads {
        let mut reader = WorkloadReader::new(&project, workload, &mut shared);
        let call = reader.call();
        if append(&workload.name, reader.notes, call)
            + shared.constants.values().map(|(_, text)| text.len()).sum::<usize>()
            > MAX_INPUT_SIZE
        {
            return Err(ManifestError::TooLarge);
        }
    }
    if let Some((call, own)) = project.gateway(&mut shared) {
        append("gateway", own, call);
    }
    let general = project.general_notes(&shared);
    let mut starlark = String::from("# Imported from Kubernetes.\n");
    starlark.extend(general.iter().map(|note| comment(note)));
    starlark += &format!(
        "\ncluster({})\n{}",
        quote(&valid_name(cluster.or(namespace).unwrap_or(origin))),
        project.namespaces()
    );
    starlark.extend(shared.constants.values().map(|(name, value)| format!("\n{name} = {value}\n")));
    Ok(ManifestConversion {
        starlark: starlark + &body,
        notes: [general.iter().map(|note| one_line(note)).collect(), notes].concat(),
    })
}

impl<'a> Project<'a> {
    fn new(manifests: &'a [Manifest]) -> Self {
        let mut project = Self {
            manifests,
            workloads: Vec::new(),
            has_namespaces: false,
            services: BTreeMap::new(),
            called: BTreeSet::new(),
            routed: BTreeSet::new(),
        };
        for manifest in manifests {
            let Some((_, path)) = WORKLOADS.iter().find(|(kind, _)| *kind == manifest.kind) else { continue };
            let template = if path.is_empty() { &manifest.yaml } else { manifest.yaml.at(path) };
            if template
                .at("spec.containers")
                .as_list()
                .iter()
                .any(|container| !container.at("image").as_text().is_empty())
            {
                project.add(manifest, template);
            }
        }
        project.has_namespaces =
            project.workloads.windows(2).any(|two| two[0].manifest.namespace != two[1].manifest.namespace);
        project.find_called();
        project.find_routed();
        project
    }

    fn add(&mut self, manifest: &'a Manifest, template: &'a Yaml) {
        let mut exposure = Exposure::of(self.manifests, manifest, template);
        // A Service that selects several workloads gives its name to the first.
        exposure
            .services
            .retain(|service| !self.services.contains_key(&(service.namespace.as_str(), service.name.as_str())));
        for service in &exposure.services {
            self.services.insert((&service.namespace, &service.name), self.workloads.len());
        }
        let is_taken = |name: &str| {
            self.workloads.iter().any(|own| own.name == name && own.manifest.namespace == manifest.namespace)
        };
        let name = unique_name(exposure.services.first().map_or(&manifest.name, |service| &service.name), is_taken);
        self.workloads.push(Imported { manifest, template, name, exposure });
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
        shared.secrets.insert(format!("run `icefield secret set {name}{}` with {origin}", option.unwrap_or_default()));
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

    fn general_notes(&self, shared: &SharedParts) -> Vec<String> {
        let mut notes = vec![format!("declare your machines with node() or pool(); {}", self.nodes_needed())];
        notes.extend(shared.secrets.iter().cloned());
        if self
            .workloads
            .iter()
            .any(|own| network::main_container(own.template).at("resources.limits").get("cpu").is_some())
        {
            notes.push("skipped CPU limits; replicas can burst into idle CPU".into());
        }
        let is_supported = |own: &Manifest| match own.kind.as_str() {
            "ResourceQuota" => self.has_namespaces,
            "Service" => self.services.contains_key(&(own.namespace.as_str(), own.name.as_str())),
            kind => {
                SUPPORTED_KINDS.contains(&kind)
                    || self.workloads.iter().any(|workload| std::ptr::eq(workload.manifest, own))
            }
        };
        let mut skipped: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        self.manifests
            .iter()
            .filter(|own| !is_supported(own))
            .for_each(|own| skipped.entry(&own.kind).or_default().push(&own.name));
        notes.extend(skipped.into_iter().map(|(kind, names)| {
            let more = match kind {
                "NetworkPolicy" | "AuthorizationPolicy" => {
                    "; all traffic is allowed until you declare mesh() and allow()"
                }
                "Role" | "ClusterRole" => "; workloads will have no Kubernetes API to call",
                _ => "",
            };
            format!("skipped {kind} ({}){more}", names.join(", "))
        }));
        notes
    }
}

/// Converts a CPU quantity to a Starlark literal.
fn cpu(text: &str) -> Option<String> {
    let millis = parse_cpu(text)?.millis();
    (millis > 0)
        .then(|| if millis.is_multiple_of(1000) { (millis / 1000).to_string() } else { format!("\"{millis}m\"") })
}

/// Converts a byte quantity to a Starlark literal.
fn size(text: &str) -> Option<String> {
    parse_integer(text).filter(|bytes| *bytes > 0).map(|bytes| quote(&Bytes::new(bytes).to_string()))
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
