//! Compiles a spec to Kubernetes, Gateway API and Istio objects.
//!
//! | file | purpose |
//! |---|---|
//! | `controller.rs` | Deployments, StatefulSets, DaemonSets, Jobs and CronJobs, with their budgets and autoscalers |
//! | `pod.rs`, `program.rs`, `storage.rs`, `probes.rs`, `scheduling.rs`, `tasks.rs` | the parts of their pods |
//! | `network.rs`, `gateway.rs`, `istio.rs` | Services and network policies, routes, and the mesh |
//! | [`rollout`] | the steps of canary and blue/green updates and of rollbacks, which Kubernetes lacks |

mod controller;
mod gateway;
mod istio;
pub mod keys;
mod network;
mod object;
mod pod;
mod probes;
mod program;
pub mod quantity;
pub mod rollout;
mod scheduling;
mod storage;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use icefield_platforms::workload::{report_unsupported_features, workloads};
use icefield_platforms::{Difference, Findings, PackageFiles, Rejected};
use icefield_spec::{Name, Quota, ResolvedSpec, SecretName, ServiceName, Spec};
use k8s_openapi::api::core::v1::{Namespace, ResourceQuota, ResourceQuotaSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

pub use self::object::{Object, ObjectId, yaml};
pub use self::scheduling::PlacementHints;

/// The pause image, which is present on every node.
pub const PAUSE_IMAGE: &str = "registry.k8s.io/pause:3.10";

/// A Kubernetes minor version: 34 for 1.34.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u16);

impl Version {
    /// The oldest supported version.
    pub const MIN_SUPPORTED: Self = Self(28);
}

/// An error parsing a supported [`Version`].
#[derive(Debug, thiserror::Error)]
#[error("invalid Kubernetes version {0:?}: must be 1.{oldest} or later", oldest = Version::MIN_SUPPORTED.0)]
pub struct InvalidVersion(String);

impl FromStr for Version {
    type Err = InvalidVersion;

    /// Reads `1.34`, or a whole version such as `v1.34.3-eks-2`.
    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        let rest = text.trim_start_matches('v').strip_prefix("1.");
        let minor = rest.and_then(|rest| rest.split(['.', '+']).next()?.parse().ok());
        minor.map(Self).filter(|version| *version >= Self::MIN_SUPPORTED).ok_or_else(|| InvalidVersion(text.to_owned()))
    }
}

/// The Istio data plane mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IstioMode {
    /// Each pod has a proxy.
    Sidecar,
    /// An L4 proxy per node (ztunnel), and optionally an L7 proxy per namespace (a waypoint).
    Ambient,
}

/// Settings of the target cluster that are not part of the spec.
#[derive(Debug, Clone)]
pub struct Options {
    /// The Kubernetes version.
    pub version: Version,
    /// The namespace for services without one. Icefield's namespace `shop` becomes this name with `-shop`.
    pub namespace: Name,
    /// The mode of Istio, if the cluster has it.
    pub istio: Option<IstioMode>,
    /// The GatewayClass of gateways.
    pub gateway_class: String,
    /// The image in which the files of `exec()` run.
    pub base_image: String,
    /// The files of packages.
    pub packages: PackageFiles,
    /// The version of each Secret, by its namespace and name. A new version replaces the pods that use the Secret.
    pub secret_versions: BTreeMap<(String, SecretName), u64>,
}

impl Options {
    /// Creates the options for a cluster without Istio.
    pub fn new(version: Version, namespace: Name) -> Self {
        Self {
            version,
            namespace,
            istio: None,
            gateway_class: "default".into(),
            base_image: icefield::platform::BASE_IMAGE.into(),
            packages: PackageFiles::new(),
            secret_versions: BTreeMap::new(),
        }
    }

    /// Maps an Icefield namespace to a Kubernetes namespace.
    pub fn namespace_for(&self, namespace: Option<&str>) -> String {
        namespace.map_or_else(|| self.namespace.to_string(), |namespace| format!("{}-{namespace}", self.namespace))
    }
}

/// The use of a Secret, which decides its type and its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretKind {
    /// A variable or a file, under the key [`keys::SECRET_VALUE`].
    Value,
    /// Image pull credentials.
    RegistryLogin,
    /// The certificates and the key of a gateway.
    Certificate,
}

/// The objects of a spec.
#[derive(Debug, Clone, Default)]
pub struct Manifests {
    /// The objects by output path, without the file extension.
    pub objects: BTreeMap<String, Vec<Object>>,
    /// The rollout policy of each workload.
    pub rollouts: BTreeMap<ObjectId, rollout::Policy>,
    /// The Secrets that the objects need, by namespace and name. A spec has no values for them.
    pub secrets: BTreeMap<(String, SecretName), SecretKind>,
    /// The settings that behave differently.
    pub differences: Vec<Difference>,
}

impl Manifests {
    /// Returns the path and the text of each file, with a `kustomization.yaml` that lists the others.
    pub fn files(&self) -> Vec<(String, String)> {
        let files = self.objects.iter().map(|(path, objects)| (format!("{path}.yaml"), yaml(objects)));
        let mut files: Vec<_> = files.collect();
        let listed: String = files.iter().map(|(path, _)| format!("  - {path}\n")).collect();
        let head = "apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization\nresources:\n";
        files.push(("kustomization.yaml".into(), format!("{head}{listed}")));
        files
    }
}

/// Compiles a spec whose packages are stored and whose closures are built.
///
/// # Errors
/// A program cannot run on Kubernetes, or would be less protected than declared.
pub fn compile(spec: &ResolvedSpec, options: &Options) -> Result<Manifests, Rejected> {
    let mut compiler = Compiler {
        spec,
        options,
        findings: Findings::default(),
        manifests: Manifests::default(),
        file: String::new(),
        emitted: BTreeSet::new(),
    };
    report_unsupported_features(spec, &mut compiler.findings);
    let is_open = !spec.namespaces.is_empty() && spec.mesh.is_none();
    compiler.findings.differ([(is_open, "namespace()", "services without allow() accept calls from ALL NAMESPACES")]);
    compiler.namespace(None, &Quota::default());
    for (name, quota) in &spec.namespaces {
        compiler.namespace(Some(name.as_str()), quota);
    }
    for workload in workloads(spec) {
        compiler.begin(workload.name);
        compiler.workload(&workload);
    }
    for (name, gateway) in spec.gateways() {
        compiler.begin(name);
        compiler.gateway(name, gateway);
    }
    Ok(Manifests { differences: compiler.findings.finish()?, ..compiler.manifests })
}

/// The state of one compilation.
struct Compiler<'a> {
    spec: &'a Spec,
    options: &'a Options,
    findings: Findings,
    manifests: Manifests,
    /// The current output file.
    file: String,
    emitted: BTreeSet<ObjectId>,
}

impl Compiler<'_> {
    /// Makes a service or job the subject of the objects and findings that follow.
    fn begin(&mut self, name: &ServiceName) {
        self.findings.about(name);
        self.file = format!("{}/{}", self.namespace_of(name), name.name());
        // Kubernetes appends up to eleven characters, and a Service must begin with a letter.
        if name.name().len() > 52 || name.name().starts_with(|first: char| first.is_ascii_digit()) {
            self.findings.reject("name", "on Kubernetes it must begin with a letter, and have at most 52 characters");
        }
    }

    fn namespace_of(&self, name: &ServiceName) -> String {
        self.options.namespace_for(name.namespace())
    }

    /// Returns the metadata of an object, with the labels that make it part of this stack.
    fn meta(&self, namespace: Option<String>, name: impl Into<String>) -> ObjectMeta {
        let labels = [(keys::STACK, &self.options.namespace), (keys::CLUSTER, &self.spec.cluster)];
        let labels = labels.map(|(key, name)| (key.to_owned(), name.to_string()));
        ObjectMeta { name: Some(name.into()), namespace, labels: Some(labels.into()), ..Default::default() }
    }

    /// Returns the metadata of an object of a service or job, which has its name with `suffix`.
    fn meta_of(&self, name: &ServiceName, suffix: &str) -> ObjectMeta {
        let mut meta = self.meta(Some(self.namespace_of(name)), format!("{}{suffix}", name.name()));
        meta.labels.get_or_insert_default().extend(keys::selector(name));
        meta
    }

    /// Reserves an object name, to detect collisions.
    fn claim(&mut self, id: ObjectId) {
        if !self.emitted.insert(id.clone()) {
            self.findings.reject("name", format!("two objects would be named {id}; choose another name"));
        }
    }

    fn emit(&mut self, object: Object) {
        self.claim(object.id());
        self.manifests.objects.entry(self.file.clone()).or_default().push(object);
    }

    /// Emits an object that several services may need, unless it is there already.
    fn emit_shared(&mut self, object: Object) {
        if self.emitted.insert(object.id()) {
            self.manifests.objects.entry("cluster".into()).or_default().push(object);
        }
    }

    fn need_secret(&mut self, user: &ServiceName, secret: &SecretName, kind: SecretKind) {
        if Name::new(secret.as_str()).is_err() {
            self.findings.reject("secret()", format!("rename {secret} to a-z, 0-9 and '-'"));
        }
        let key = (self.namespace_of(user), secret.clone());
        if *self.manifests.secrets.entry(key).or_insert(kind) != kind {
            self.findings
                .reject("secret()", format!("{secret} is used as two different Secret types; use two secrets"));
        }
    }

    fn namespace(&mut self, own: Option<&str>, quota: &Quota) {
        // Validation has checked priorities against their limit.
        let Quota {
            replicas,
            cpu,
            memory,
            resources,
            max_priority: _,
            team: _,
            packages: _,
            taints: _,
            volumes: _,
            privileged: _,
            prometheus: _,
            domains: _,
            ports: _,
            host_processes: _,
            host_network: _,
            egress,
            isolation,
        } = quota;
        let name = self.options.namespace_for(own);
        self.findings.about(own.unwrap_or_default());
        if !egress.is_default() {
            self.findings.differs("egress", "it is not enforced; add a NetworkPolicy");
        }
        if *isolation == icefield_spec::Isolation::Vm {
            self.findings.differs("isolation", "only these pods get a VM; add an admission policy for others");
        }
        if name.len() > Name::MAX_LEN {
            self.findings.reject("namespace()", format!("{name} has more than 63 characters"));
        }
        self.emit_shared(Object::new(&Namespace { metadata: self.meta(None, &name), ..Default::default() }));
        let mut hard = BTreeMap::new();
        hard.extend(replicas.map(|replicas| ("pods".to_owned(), Quantity(replicas.to_string()))));
        hard.extend(cpu.map(|cpu| ("requests.cpu".to_owned(), quantity::cpu(cpu))));
        hard.extend(memory.map(|memory| ("requests.memory".to_owned(), quantity::bytes(memory))));
        for (resource, amount) in resources {
            hard.insert(format!("requests.{}", keys::resource(resource)), quantity::amount(*amount));
        }
        if !hard.is_empty() {
            self.findings.differs("quota", "pods over quota are rejected and retried, regardless of priority");
            let spec = Some(ResourceQuotaSpec { hard: Some(hard), ..Default::default() });
            let metadata = self.meta(Some(name), "icefield");
            self.emit_shared(Object::new(&ResourceQuota { metadata, spec, ..Default::default() }));
        }
    }
}

/// Returns `None` for an empty list, so that the field is omitted.
fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

/// Returns a time in whole seconds, rounded up.
fn seconds(time: icefield_spec::Millis) -> i32 {
    i32::try_from(time.get().div_ceil(1000)).unwrap_or(i32::MAX)
}

/// Converts a count to the API's `int32`.
fn int(count: u32) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
