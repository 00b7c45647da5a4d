use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::rc::Rc;

use icefield_spec::{
    BackupPolicy, Base, Job, LogSink, Millis, Name, Node, Policy, Pool, Quota, SecretName, Service, ServiceName, Spec,
};

use crate::call::Call;
use crate::call_site::{CallSite, Location, Step};
use crate::functions::mesh::UnresolvedRule;
use crate::functions::objective::UnresolvedObjective;
use crate::infrastructure::DeclaredInfrastructure;
use crate::report::Report;

/// The declarations so far, and the location of each.
pub(crate) struct Declarations {
    /// The declared spec. It has a placeholder for the cluster's name until that is known.
    pub(crate) spec: Spec,
    /// The call that named the cluster.
    pub(crate) cluster: Option<Origin>,
    /// True if some code could not run. It may have declared anything, so nothing can be reported as missing.
    pub(crate) incomplete: bool,
    /// The call that declared the placement policy.
    pub(crate) policy: Option<Origin>,
    /// The call that declared the cluster network.
    pub(crate) network: Option<Origin>,
    /// The call that declared the telemetry.
    pub(crate) telemetry: Option<Origin>,
    /// The objectives that are not part of their services yet.
    pub(crate) objectives: Vec<UnresolvedObjective>,
    /// The rules of the mesh that are not part of their services yet.
    pub(crate) rules: Vec<UnresolvedRule>,
    /// The calls that declared the rules of each service, in their order.
    pub(crate) rule_origins: HashMap<ServiceName, Vec<Origin>>,
    /// The names that a call to `secret()` asks to generate.
    pub(crate) generated_secrets: BTreeSet<SecretName>,
    /// The argument `backup` of each `bind()` that has one, by the key of its volume.
    pub(crate) bind_backups: BTreeMap<Name, crate::component::BackupSetting>,
    /// The declarations that are not part of the spec.
    pub(crate) infrastructure: DeclaredInfrastructure,
    origins: HashMap<(Kind, ServiceName), Origin>,
    /// The fields that are invalid in at least one declaration of a kind. A declaration without a valid name is not in
    /// the spec at all.
    broken: HashSet<(Kind, &'static str)>,
    count: usize,
}

/// The kinds of named declarations. Each is called like its field of the spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Bases,
    Nodes,
    Pools,
    Namespaces,
    Services,
    Jobs,
    LogSinks,
}

/// The location of a declaration, and its invalid fields.
pub(crate) struct Origin {
    pub(crate) site: Rc<CallSite>,
    pub(crate) broken: Vec<&'static str>,
    /// The calls that made the components in its arguments, by parameter.
    pub(crate) component_sites: Vec<(&'static str, Rc<CallSite>)>,
}

impl Origin {
    pub(crate) fn take(call: &mut Call<'_, '_>) -> Self {
        Self {
            site: Rc::clone(&call.site),
            broken: std::mem::take(&mut call.broken),
            component_sites: std::mem::take(&mut call.component_sites),
        }
    }
}

impl Default for Declarations {
    fn default() -> Self {
        let stand_in = Name::new("cluster").expect("the constant is a valid name");
        Self {
            spec: Spec::empty(stand_in),
            cluster: None,
            incomplete: false,
            policy: None,
            network: None,
            telemetry: None,
            objectives: Vec::new(),
            rules: Vec::new(),
            generated_secrets: BTreeSet::new(),
            bind_backups: BTreeMap::new(),
            rule_origins: HashMap::new(),
            infrastructure: DeclaredInfrastructure::default(),
            origins: HashMap::new(),
            broken: HashSet::new(),
            count: 0,
        }
    }
}

impl Kind {
    pub(crate) fn from_field(field: &str) -> Option<Self> {
        Some(match field {
            "bases" => Self::Bases,
            "nodes" => Self::Nodes,
            "pools" => Self::Pools,
            "namespaces" => Self::Namespaces,
            "services" => Self::Services,
            "jobs" => Self::Jobs,
            "log_sinks" => Self::LogSinks,
            _ => return None,
        })
    }

    /// Returns the word for a single declaration, which is also the name of the function that makes it.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Bases => "base",
            Self::Nodes => "node",
            Self::Pools => "pool",
            Self::Namespaces => "namespace",
            Self::Services => "service",
            Self::Jobs => "job",
            Self::LogSinks => "log_sink",
        }
    }
}

/// The content of a declaration.
pub(crate) enum Declared {
    Base(Box<Base>),
    Node(Node),
    Pool(Pool),
    Namespace(Quota),
    Service(Box<Service>),
    Job(Box<Job>),
    LogSink(LogSink),
}

impl Declared {
    fn kind(&self) -> Kind {
        match self {
            Self::Base(_) => Kind::Bases,
            Self::Node(_) => Kind::Nodes,
            Self::Pool(_) => Kind::Pools,
            Self::Namespace(_) => Kind::Namespaces,
            Self::Service(_) => Kind::Services,
            Self::Job(_) => Kind::Jobs,
            Self::LogSink(_) => Kind::LogSinks,
        }
    }

    /// Returns `name` with the namespace of a service, job or log sink.
    fn full_name(&self, name: &Name) -> ServiceName {
        let namespace = match self {
            Self::Service(service) => service.namespace.as_ref(),
            Self::Job(job) => job.namespace.as_ref(),
            Self::LogSink(sink) => sink.namespace.as_ref(),
            Self::Base(_) | Self::Node(_) | Self::Pool(_) | Self::Namespace(_) => None,
        };
        ServiceName::new(namespace, name)
    }
}

impl Declarations {
    pub(crate) fn origin(&self, kind: Kind, name: &str) -> Option<&Origin> {
        self.origins.get(&(kind, name.parse().ok()?))
    }

    /// True if any declaration of `kind` has an invalid name or `field`. References to it cannot be checked then.
    pub(crate) fn any_invalid(&self, kind: Kind, field: &'static str) -> bool {
        self.broken.contains(&(kind, "name")) || self.broken.contains(&(kind, field))
    }

    /// Counts a declaration. If there are too many, reports it and returns false.
    pub(crate) fn count(&mut self, call: &Call<'_, '_>) -> bool {
        let max = call.session.limits.declarations;
        self.count += 1;
        if self.count > max {
            let message = format!("more than {max} objects are declared");
            let report = Report::new(Location::callee(&call.site), message);
            call.session.report(report.help("declare identical machines as one pool".to_owned()));
        }
        self.count <= max
    }

    /// Adds the declaration that `call` makes under `name`. Reports a name that is already taken.
    pub(crate) fn insert(&mut self, call: &mut Call<'_, '_>, name: Option<Name>, declared: Declared) {
        if !self.count(call) {
            return;
        }
        let kind = declared.kind();
        self.broken.extend(call.broken.iter().map(|field| (kind, *field)));
        let Some(name) = name else { return };
        let full = declared.full_name(&name);
        if let Some(first) = self.origins.get(&(kind, full.clone())) {
            let step = Step::Parameter { name: "name", position: 0 };
            let message = format!("duplicate {} {:?}", kind.as_str(), full.as_str());
            let mut report = Report::new(call.location(step.clone()), message).label("declared a second time");
            report.related = Some(("first declared here".into(), Location::at(&first.site, step)));
            call.session.report(report.help("rename one of them".to_owned()));
            return;
        }
        self.origins.insert((kind, full.clone()), Origin::take(call));
        let spec = &mut self.spec;
        match declared {
            Declared::Base(base) => {
                spec.bases.insert(name, *base);
            }
            Declared::Node(node) => {
                spec.nodes.insert(name, node);
            }
            Declared::Pool(pool) => {
                spec.pools.insert(name, pool);
            }
            Declared::Namespace(quota) => {
                spec.namespaces.insert(name, quota);
            }
            Declared::Service(service) => {
                spec.services.insert(full, *service);
            }
            Declared::Job(job) => {
                spec.jobs.insert(full, *job);
            }
            Declared::LogSink(sink) => {
                spec.log_sinks.insert(full, sink);
            }
        }
    }

    /// Sets the cluster's name, lease and backup policy. Reports a second call.
    pub(crate) fn set_cluster(
        &mut self,
        call: &mut Call<'_, '_>,
        name: Option<Name>,
        lease: Option<Millis>,
        backup: Option<Box<BackupPolicy>>,
    ) {
        if let Some(first) = &self.cluster {
            let mut report = Report::new(Location::callee(&call.site), "cluster() was already called");
            report.related = Some(("the first call is here".into(), Location::callee(&first.site)));
            call.session.report(report.help("keep one of the two calls".to_owned()));
            return;
        }
        self.cluster = Some(Origin::take(call));
        self.spec.backup = backup;
        self.spec.lease = lease;
        if let Some(name) = name {
            self.spec.cluster = name;
        }
    }

    /// Sets the placement policy. Reports a second call.
    pub(crate) fn set_policy(&mut self, call: &mut Call<'_, '_>, policy: Policy) {
        if let Some(first) = &self.policy {
            let mut report = Report::new(Location::callee(&call.site), "placement() was already called");
            report.related = Some(("the first call is here".into(), Location::callee(&first.site)));
            call.session.report(report.help("merge the calls".to_owned()));
            return;
        }
        self.policy = Some(Origin::take(call));
        self.spec.policy = policy;
    }
}
