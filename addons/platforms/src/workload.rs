//! Services and jobs as all platforms see them: their ports, variables and files.

use std::collections::BTreeMap;

use icefield_spec::template::{self, Peer, TemplateData};
use icefield_spec::{
    ContainerMount, Dependency, Job, Machine, Name, Package, Piece, ReplicaContext, ReplicaIndex, Revision, Rules, Run,
    Service, ServiceName, ServiceRef, Spec, StorePath, Unit, pieces, replica_variables,
};

use crate::difference::Findings;

/// A file of a package.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackageFile {
    /// The path within the package.
    pub path: String,
    /// The file's content.
    pub bytes: Vec<u8>,
    /// True if the file is executable.
    pub is_executable: bool,
}

/// The files of each package, sorted by path. Packages too large to embed in a manifest are omitted.
pub type PackageFiles = BTreeMap<StorePath, Vec<PackageFile>>;

impl PackageFile {
    /// The maximum size of a package. A ConfigMap holds 1 MiB, including its keys.
    pub const MAX_TOTAL_BYTES: u64 = 900 << 10;
}

/// A service or a job.
#[derive(Clone, Copy)]
pub struct Workload<'a> {
    /// The name, with its namespace.
    pub name: &'a ServiceName,
    /// The program, its environment and its resources.
    pub unit: &'a Unit,
    /// The placement rules.
    pub rules: &'a Rules,
    /// The scheduling priority; higher wins.
    pub priority: i32,
    /// The workloads that it waits for.
    pub after: &'a [Dependency],
    /// The whole service or job.
    pub kind: WorkloadKind<'a>,
}

/// The declaration of a [`Workload`].
#[derive(Clone, Copy)]
pub enum WorkloadKind<'a> {
    /// A long-running service.
    Service(&'a Service),
    /// A batch job, which runs to completion.
    Job(&'a Job),
}

/// Returns the services and jobs that have a program of their own, which gateways and the mesh do not.
pub fn workloads(spec: &Spec) -> impl Iterator<Item = Workload<'_>> {
    let services = spec.services.iter().filter(|(_, service)| !service.unit.run.is_proxy()).map(|(name, service)| {
        let Service { unit, rules, priority, after, .. } = service;
        Workload { name, unit, rules, priority: *priority, after, kind: WorkloadKind::Service(service) }
    });
    services.chain(spec.jobs.iter().map(|(name, job)| {
        let Job { unit, rules, priority, after, .. } = job;
        Workload { name, unit, rules, priority: *priority, after, kind: WorkloadKind::Job(job) }
    }))
}

/// Returns the ports to listen on in a private network namespace. Dynamic ports are derived from their names, so adding a port does not
/// renumber the others.
pub fn listening_ports(unit: &Unit) -> BTreeMap<Name, u16> {
    let declared = unit.ports.iter().filter_map(|(name, port)| Some((name.clone(), port.number()?)));
    let mut ports: BTreeMap<Name, u16> = declared.collect();
    for name in unit.ports.keys() {
        if ports.contains_key(name) {
            continue;
        }
        let hash = name.as_str().bytes().fold(0, |hash, byte| (hash * 31 + u32::from(byte)) % 10_000);
        let first = if name == "http" { 8080 } else { 20_000 + hash as u16 };
        let is_taken = |number: &u16| ports.values().any(|own| own == number);
        let number = (first..=u16::MAX).find(|number| !is_taken(number)).unwrap_or(first);
        ports.insert(name.clone(), number);
    }
    ports
}

/// The directories of a replica.
pub struct Directories {
    /// The directory with a JSON file for each used service.
    pub endpoints: &'static str,
    /// The directory with the unpacked package.
    pub package: &'static str,
    /// The parent directory of volumes.
    pub volumes: &'static str,
    /// The directory of declared files with relative paths.
    pub files: &'static str,
}

/// The variables of a replica, in the notation of a platform.
pub struct Variables {
    /// The values, which may contain references for the platform to interpolate.
    pub values: BTreeMap<String, String>,
    /// Escapes a string against the platform's variable interpolation.
    escape: fn(&str) -> String,
    /// The unit's own variables, not yet escaped.
    declared: BTreeMap<String, Vec<Segment>>,
}

/// A part of a variable's value.
#[derive(Clone)]
pub enum Segment {
    /// Text that must not be interpolated.
    Literal(String),
    /// A string in the platform's interpolation syntax.
    Native(String),
}

impl Variables {
    /// Starts from values in the platform's syntax. `escape` protects literals from interpolation.
    pub fn new(values: BTreeMap<String, String>, escape: fn(&str) -> String) -> Self {
        Self { values, escape, declared: BTreeMap::new() }
    }

    /// Replaces the references in an argument or a value. Validation has made sure that all are known.
    pub fn expand(&self, text: &str) -> String {
        self.render(&self.segments(text))
    }

    /// Adds the variables that a unit declares, which may refer to those that are here already.
    pub fn add_declared(&mut self, unit: &Unit) {
        self.declared = unit.env.iter().map(|(name, value)| (name.clone(), self.segments(value))).collect();
        for (name, segments) in &self.declared {
            let value = self.render(segments);
            self.values.insert(name.clone(), value);
        }
    }

    /// Returns the unit's own variables, for a platform that cannot escape them. No literal follows another.
    pub const fn declared(&self) -> &BTreeMap<String, Vec<Segment>> {
        &self.declared
    }

    fn segments(&self, text: &str) -> Vec<Segment> {
        let Ok(pieces) = pieces(text) else { return vec![Segment::Literal(text.into())] };
        let mut segments = Vec::new();
        for piece in pieces {
            match piece {
                Piece::Text(text) => segments.push(Segment::Literal(text.into())),
                Piece::Variable(name) => match self.declared.get(name) {
                    Some(declared) => segments.extend_from_slice(declared),
                    None => {
                        let name = name.trim_start_matches(icefield_spec::SecretVariable::REFERENCE_PREFIX);
                        segments.extend(self.values.get(name).cloned().map(Segment::Native));
                    }
                },
            }
        }
        // One literal may end with `$` and the next start with `{`, so they must be escaped together.
        segments.dedup_by(|next, last| match (last, next) {
            (Segment::Literal(last), Segment::Literal(next)) => {
                last.push_str(next);
                true
            }
            _ => false,
        });
        segments
    }

    fn render(&self, segments: &[Segment]) -> String {
        let render = |segment: &Segment| match segment {
            Segment::Literal(text) => (self.escape)(text),
            Segment::Native(text) => text.clone(),
        };
        segments.iter().map(render).collect()
    }
}

/// The replica-specific and platform-specific inputs to variables and templates.
pub struct ReplicaFacts {
    /// The index within its service.
    pub index: ReplicaIndex,
    /// The node that it runs on.
    pub node: Name,
    /// The address to listen on.
    pub address: &'static str,
    /// The address at which others reach it.
    pub ip: &'static str,
    /// The port numbers by name.
    pub ports: BTreeMap<Name, u16>,
    /// The replicas of each used service.
    pub peers: BTreeMap<ServiceRef, Vec<Peer>>,
}

impl Workload<'_> {
    /// Returns the full name of a service that the unit names.
    pub fn peer<'s>(&self, spec: &'s Spec, written: &ServiceRef) -> Option<&'s ServiceName> {
        let nearest = written.literal().in_namespace(self.namespace().as_ref());
        // The search through all services is slow, and most services use those of their own namespace.
        match spec.services.get_key_value(&nearest) {
            Some((name, _)) if written.literal().namespace().is_none() => Some(name),
            _ => spec.find_service(written, self.name.namespace()).ok(),
        }
    }

    fn namespace(&self) -> Option<Name> {
        self.name.namespace().and_then(|namespace| namespace.parse().ok())
    }

    /// Returns the variables that Icefield gives to a replica, and the data for its templates. In both, the host of each used
    /// service is the address of its first peer.
    pub fn replica_context(
        &self,
        spec: &Spec,
        directories: &Directories,
        facts: &ReplicaFacts,
    ) -> (BTreeMap<String, String>, TemplateData) {
        let context = ReplicaContext {
            cluster: &spec.cluster,
            service: self.name,
            uses: &BTreeMap::new(),
            index: facts.index,
            lineage: None,
            node: &facts.node,
            address: facts.address,
            ip: facts.ip,
            revision: &Revision::of(&facts.index),
            ports: &facts.ports,
            endpoints: directories.endpoints,
            package: matches!(self.unit.run, Run::Package { .. }).then_some(directories.package),
            volumes: &self.unit.volume_paths(directories.volumes),
            files: directories.files,
            credentials: None,
        };
        let bare = Unit { env: BTreeMap::new(), ..self.unit.clone() };
        let mut given = replica_variables(&bare, &context).unwrap_or_default();
        for (used, peers) in &facts.peers {
            let host = used.literal().host_name(spec.cluster.as_str());
            for value in given.values_mut().filter(|value| **value == host) {
                *value = peers.first().map(|peer| peer.address.clone()).unwrap_or_default();
            }
        }
        let mut all = Variables::new(given.clone(), str::to_owned);
        all.add_declared(self.unit);
        let data =
            TemplateData { endpoints: facts.peers.clone(), ..TemplateData::of(self.unit, &context, &all.values) };
        (given, data)
    }

    /// Returns the files of a package, or rejects it.
    pub fn files<'f>(package: &Package, all: &'f PackageFiles, findings: &mut Findings) -> &'f [PackageFile] {
        let files = package.stored().and_then(|path| all.get(path));
        if files.is_none() {
            let size = PackageFile::MAX_TOTAL_BYTES >> 10;
            findings.reject(
                "directory()",
                format!("only regular files up to {size} KiB in total can be embedded; put them in an image"),
            );
        }
        files.map_or(&[], Vec::as_slice)
    }

    /// Returns the paths at which a volume is mounted whole and writable.
    pub fn mount_points(&self, volume: &Name, directories: &Directories) -> Vec<String> {
        let usual = format!("{}/{volume}", directories.volumes);
        let Run::Container(container) = &self.unit.run else { return vec![usual] };
        let is_this = |mount: &ContainerMount| matches!(mount, ContainerMount::Volume(own) if own.volume == *volume && !own.is_restricted());
        let declared = container.mounts.iter().filter(|(_, mount)| is_this(mount)).map(|(path, _)| path.clone());
        declared.chain((!container.mounts.contains_key(&usual)).then_some(usual)).collect()
    }
}

/// Renders a template once for all replicas. Rejects it if two maximally different replicas would get different output.
pub fn render_for_all(path: &str, text: &str, data: [&TemplateData; 2], findings: &mut Findings) -> String {
    let references = icefield_template::references(text).unwrap_or_default();
    let reason = match data.map(|data| icefield_template::render(text, data)) {
        _ if references.iter().any(|reference| matches!(reference, template::Reference::Secret(_))) => {
            "uses a secret, which is not available at compile time; pass the secret as a variable or a separate file"
                .into()
        }
        _ if references.iter().any(|reference| matches!(reference, template::Reference::SecretVersions(_))) => {
            "uses the versions of a secret, which only an Icefield cluster keeps".into()
        }
        [Ok(first), Ok(second)] if first == second => return first,
        [Ok(_), Ok(_)] => "differs per replica, but is rendered once for all of them; use variables instead".into(),
        [Err(error), _] | [_, Err(error)] => format!("cannot be rendered: {}", error.message),
    };
    findings.reject("template()", format!("{path} {reason}"));
    String::new()
}

/// Returns the closure that all replicas run, with its architecture as `GOARCH`, which both platforms use.
pub fn closure<'r>(run: &'r Run, findings: &mut Findings) -> Option<(&'static str, &'r StorePath)> {
    let closures = run.closures()?;
    let Some((system, path)) = closures.get_key_value(Machine::DEFAULT_SYSTEM).or(closures.iter().next()) else {
        findings.reject("nix()", "the Nix package is not built");
        return None;
    };
    findings.differ([(closures.len() > 1, "nix()", &format!("the Nix closure runs only on {system} nodes"))]);
    Some((if system.starts_with("aarch64") { "arm64" } else { "amd64" }, path))
}

/// Reports cluster-wide settings that only Icefield's servers and agents implement.
pub fn report_unsupported_features(spec: &Spec, findings: &mut Findings) {
    // Destructure exhaustively, so that a new field fails to compile until it is handled here.
    let Spec {
        schema: _,
        cluster: _,
        lease,
        backup: _,
        bases,
        nodes,
        pools,
        namespaces: _,
        policy,
        services: _,
        jobs: _,
        log_sinks,
        push,
        telemetry,
        network,
        mesh: _,
        declared_by: _,
        stack_objectives,
        ingress,
    } = spec;
    for route in &ingress.routes {
        if let Some(rejection) = &route.rejection {
            findings.about(&route.service);
            findings.differs("routes", format!("{}{} is not served: {rejection}", route.host, route.path));
        }
    }
    findings.about("");
    findings.differ([
        (
            !nodes.is_empty() || !pools.is_empty(),
            "node(), pool()",
            "the platform's own nodes are used, with their labels",
        ),
        (!bases.is_empty(), "base()", "node operating systems are not managed"),
        (spec.has_backups(), "backup", "nothing is backed up; use the platform's own backups"),
        (
            spec.services.values().any(|service| service.standby.is_some()),
            "standby",
            "no copy is kept; use the platform's replicated storage",
        ),
        (lease.is_some(), "lease", "the platform decides when a node is lost"),
        (*policy != Default::default(), "placement()", "this setting is ignored on the target platform"),
        (!log_sinks.is_empty(), "log_sink()", "output goes only to the platform's own logs"),
        (network.is_some(), "network()", "the platform's own network is used"),
        (!stack_objectives.is_empty(), "slo()", "services of other stacks are not measured"),
        (push.is_some(), "push()", "this setting is ignored on the target platform"),
        (telemetry.is_some(), "telemetry()", "nothing is exported, and no alerts are sent"),
    ]);
}

/// Reports the settings of a service or job that neither Kubernetes nor Nomad has.
pub fn report_common(workload: &Workload<'_>, findings: &mut Findings) {
    let Unit { process, autosize, files, .. } = workload.unit;
    findings.differ([
        (autosize.is_some(), "cpu = auto(), memory = auto()", "replicas keep their initial CPU and memory"),
        (process.umask.is_some(), "umask", "the image's setting applies"),
        (process.nice > 0, "nice", "this setting is ignored on the target platform"),
        (files.values().any(|file| file.reload.is_some()), "reload", "changing a file recreates the replicas"),
    ]);
    if let Run::Container(container) = &workload.unit.run {
        let mut mounts = workload.unit.run.containers().flat_map(|container| container.mounts.values());
        let is_seeded = mounts.any(|mount| matches!(mount, ContainerMount::Volume(mount) if mount.seed));
        let is_unchecked = matches!(workload.kind, WorkloadKind::Service(_)) && workload.unit.health.is_none();
        findings.differ([
            (is_seeded, "mounts", "new volumes start empty, without the image's files"),
            (
                container.image_volumes,
                "image_volumes",
                "a VOLUME of the image persists only if a volume is mounted there",
            ),
            (is_unchecked && !container.ignore_healthcheck, "image_healthcheck", "the image's HEALTHCHECK is ignored"),
        ]);
    }
    if let WorkloadKind::Service(service) = workload.kind {
        if !service.update.analysis.is_empty() {
            findings.reject("canary(analysis)", "nothing would run the checks; use manual_promotion instead");
        }
        let has_objectives = service.deadline.is_some() || !service.objectives.is_empty();
        findings.differ([
            (has_objectives, "deadline, slo()", "nothing is measured; `compile --target prometheus` writes rules"),
            (service.named_volume.is_some(), "volume(name)", "volumes are identified by the service name"),
            (service.update.traffic.is_some(), "canary(traffic)", "a canary gets as many requests as other replicas"),
        ]);
    }
}

/// Formats a schedule with plain numbers, because cron implementations disagree on ranges and names.
pub fn plain_cron(schedule: &icefield_spec::Schedule) -> String {
    let Ok(fields) = schedule.timetable().map(|timetable| timetable.fields()) else { return schedule.cron.clone() };
    let field = |values: Vec<u16>| match values.as_slice() {
        [] => "*".to_owned(),
        values => values.iter().map(u16::to_string).collect::<Vec<_>>().join(","),
    };
    [fields.minutes, fields.hours, fields.days, fields.months, fields.weekdays].map(field).join(" ")
}
