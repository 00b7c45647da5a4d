//! Compiles a spec to Nomad jobs: one per service or job, each with one group and one main task.

mod api;
mod docker;
mod task;

use icefield_platforms::workload::{
    Workload, WorkloadKind, listening_ports, plain_cron, report_common, report_unsupported_features, workloads,
};
use icefield_platforms::{Difference, Findings, PackageFiles, Rejected};
use icefield_spec::{
    Condition, Health, Millis, Name, Probe, ResolvedSpec, Rules, Service, ServiceDns, ServiceName, Spec, Strategy,
    Unit, Wait,
};

pub use self::api::{Job, PeriodicConfig};

/// The key of a job's `Meta` with the name of its cluster. Only jobs with it are changed or stopped.
pub const STACK: &str = "icefield_stack";
/// The key of a job's `Meta` with the name of its service or job.
pub const SERVICE: &str = "icefield_service";

/// The jobs of a spec.
#[derive(Debug, Clone)]
pub struct Jobs {
    /// The Nomad jobs compiled from the spec.
    pub jobs: Vec<DeclaredJob>,
    /// The settings that behave differently.
    pub differences: Vec<Difference>,
}

/// A Nomad job and the workload it was compiled from.
#[derive(Debug, Clone)]
pub struct DeclaredJob {
    /// The name of the service or job.
    pub name: ServiceName,
    /// The services and jobs that must be done first.
    pub after: Vec<ServiceName>,
    /// The Nomad job specification.
    pub job: Job,
}

impl Jobs {
    /// Returns the path and the text of a file for each job, for `nomad job run -json`.
    pub fn files(&self) -> Vec<(String, String)> {
        let file = |job: &Job| (format!("{}.json", job.id), format!("{:#}\n", serde_json::json!({ "Job": job })));
        self.jobs.iter().map(|declared| file(&declared.job)).collect()
    }
}

/// Returns the id of the job of a service or job: `shop-web`, `shop-batch-worker`.
pub fn job_id(cluster: &Name, name: &ServiceName) -> String {
    format!("{cluster}-{}", name.as_str().replace('/', "-"))
}

/// Compiles a spec whose packages are stored and whose closures are built.
///
/// # Errors
/// A program cannot run on Nomad.
pub fn compile(spec: &ResolvedSpec, packages: &PackageFiles) -> Result<Jobs, Rejected> {
    let mut writer = JobWriter { spec, packages, findings: Findings::default() };
    report_unsupported_features(spec, &mut writer.findings);
    let has_quota = spec
        .namespaces
        .values()
        .any(|own| own.replicas.is_some() || own.cpu.is_some() || own.memory.is_some() || !own.resources.is_empty());
    writer.findings.differ([
        (true, "cpu", "a core counts as 1,000 MHz"),
        (has_quota, "namespace()", "quotas are not enforced"),
        (spec.mesh.is_some(), "mesh(), allow()", "calls are NEITHER ENCRYPTED NOR CHECKED"),
        (spec.gateways().next().is_some(), "gateway()", "not supported, so it is skipped"),
    ]);
    let mut jobs: Vec<DeclaredJob> = workloads(spec).map(|workload| writer.job(&workload)).collect();
    jobs.sort_by(|a, b| a.job.id.cmp(&b.job.id));
    for same in jobs.windows(2).filter(|two| two[0].job.id == two[1].job.id) {
        writer.findings.about(&same[1].name);
        writer.findings.reject("name", format!("{} also maps to job ID {}", same[0].name, same[0].job.id));
    }
    Ok(Jobs { jobs, differences: writer.findings.finish()? })
}

/// The state of one compilation.
struct JobWriter<'a> {
    spec: &'a Spec,
    packages: &'a PackageFiles,
    findings: Findings,
}

const fn nanos(time: Millis) -> u64 {
    time.get() * 1_000_000
}

/// Maps a node label to a Nomad node attribute.
fn attribute(label: &str) -> String {
    match label {
        "node" => "${node.unique.name}".to_owned(),
        _ => format!("${{meta.{label}}}"),
    }
}

fn constraints(label: &str, condition: &Condition) -> Vec<api::Constraint> {
    let Condition { any_of, none_of, exists, at_least, at_most } = condition;
    let single = [
        any_of.as_ref().map(|values| ("set_contains_any", values.join(","))),
        exists.map(|exists| (if exists { "is_set" } else { "is_not_set" }, String::new())),
        at_least.map(|least| (">=", least.to_string())),
        at_most.map(|most| ("<=", most.to_string())),
    ];
    let all = single.into_iter().flatten().chain(none_of.iter().map(|value| ("!=", value.clone())));
    all.map(|(operand, r_target)| api::Constraint { l_target: attribute(label), operand, r_target }).collect()
}

impl JobWriter<'_> {
    fn job(&mut self, workload: &Workload<'_>) -> DeclaredJob {
        let Workload { name, unit, priority, .. } = *workload;
        self.findings.about(name);
        report_common(workload, &mut self.findings);
        let id = job_id(&self.spec.cluster, name);
        let mut group = api::TaskGroup { name: name.name().into(), count: 1, ..Default::default() };
        self.placement(workload.rules, &mut group);
        self.ports(workload, &mut group);
        self.tasks(workload, &mut group);
        if unit.is_singleton() {
            group.disconnect = Some(api::DisconnectStrategy { replace: false });
            self.findings
                .differs("singleton", "only rescheduled off a lost node once an operator stops the allocation");
        }
        let effect = "offset by 50 and clamped to 1-100; preemption needs a difference above 10";
        self.findings.differ([(priority != 0, "priority", effect)]);
        let (kind, periodic) = match workload.kind {
            WorkloadKind::Service(service) => (self.service(service, &mut group), None),
            WorkloadKind::Job(job) => {
                self.findings.differ([
                    (true, "job(deadline)", "job runs that exceed the deadline are not stopped"),
                    (job.schedule.is_some() && !job.after.is_empty(), "after", "scheduled runs ignore dependencies"),
                ]);
                let interval =
                    nanos(job.deadline).max(nanos(job.backoff) * u64::from(job.retries + 1)).max(5_000_000_000);
                group.restart_policy =
                    api::RestartPolicy { attempts: job.retries, interval, delay: nanos(job.backoff), mode: "fail" };
                group.reschedule_policy = Some(api::ReschedulePolicy::default());
                let periodic = job.schedule.as_ref().map(|schedule| PeriodicConfig {
                    enabled: true,
                    spec_type: "cron",
                    specs: vec![plain_cron(schedule)],
                    time_zone: schedule.timezone.clone(),
                    prohibit_overlap: true,
                });
                ("batch", periodic)
            }
        };
        let job = Job {
            name: id.clone(),
            id,
            r#type: kind,
            priority: (50 + priority).clamp(1, 100),
            datacenters: vec!["*"],
            meta: [(STACK, self.spec.cluster.to_string()), (SERVICE, name.to_string())].into(),
            periodic,
            task_groups: vec![group],
        };
        DeclaredJob {
            name: name.clone(),
            after: workload.after.iter().map(|after| after.name().clone()).collect(),
            job,
        }
    }

    /// Sets the count, the restarts and the updates. Returns the kind of job.
    fn service(&mut self, service: &Service, group: &mut api::TaskGroup) -> &'static str {
        let update = &service.update;
        let restart = &service.unit.restart;
        let delay = nanos(restart.backoff).max(1_000_000_000);
        let attempts = restart.attempts.unwrap_or(10);
        let mode = if restart.attempts.is_some() { "fail" } else { "delay" };
        let interval = (delay * u64::from(attempts + 1)).max(nanos(restart.max_backoff)).max(5_000_000_000);
        group.restart_policy = api::RestartPolicy { attempts, interval, delay, mode };
        self.findings.differ([
            (restart.only_on_failure, "restart", "replicas are also restarted after a successful exit"),
            (
                !restart.is_default(),
                "restart",
                "the backoff is constant, and a replica that exhausts its attempts is rescheduled",
            ),
            (service.autoscale.is_some(), "replicas = auto()", "fixed at the minimum replica count"),
            (service.idle_timeout().is_some(), "auto(min)", "scale-to-zero is not supported; one replica always runs"),
            (
                service.dns != ServiceDns::default(),
                "aliases, headless, route_unready, virtual_ports",
                "services have neither DNS names nor virtual addresses",
            ),
            (!service.allow.is_empty() && self.spec.mesh.is_none(), "allow()", "calls are NOT CHECKED"),
            (service.metrics.is_some(), "metrics", "the service's metrics are not scraped"),
            (service.daemon, "update", "Nomad's defaults for system jobs apply"),
            (update.max_surge > 0, "max_surge", "old replicas stop before new ones start"),
        ]);
        if service.daemon {
            return "system";
        }
        group.count = service.replicas;
        let (canary, wait) = match update.kind {
            Strategy::Rolling => (0, None),
            Strategy::Canary { share, wait } => (share.of(service.replicas), Some(wait)),
            Strategy::BlueGreen { wait, .. } => {
                self.findings
                    .differs("blue_green()", "new replicas get requests before the switch, and no old ones are kept");
                (service.replicas, Some(wait))
            }
        };
        let hold = match wait {
            Some(Wait::Hold(hold)) => hold,
            _ => Millis::new(0),
        };
        self.findings.differ([(
            hold.get() > 0,
            "bake_time",
            "every new replica must stay healthy for the whole bake time",
        )]);
        let min_healthy_time = nanos(update.healthy_for + hold);
        let healthy_deadline = nanos(update.deadline + hold).max(min_healthy_time + 1_000_000_000);
        group.update = Some(api::UpdateStrategy {
            max_parallel: update.max_unavailable.max(1),
            health_check: if group.services.iter().any(|own| !own.checks.is_empty()) {
                "checks"
            } else {
                "task_states"
            },
            min_healthy_time,
            healthy_deadline,
            progress_deadline: healthy_deadline + 1_000_000_000,
            canary,
            auto_revert: update.rollback,
            auto_promote: canary > 0 && wait != Some(Wait::Promotion),
        });
        "service"
    }

    fn placement(&mut self, rules: &Rules, group: &mut api::TaskGroup) {
        let Rules { require, prefer, spread, affinity, anti_affinity, talks_to, tolerate, layout, move_cost, gang } =
            rules;
        group.constraints = require.iter().flat_map(|(label, condition)| constraints(label, condition)).collect();
        group.affinities.extend(prefer.iter().filter(|rule| rule.weight != 0).map(|rule| api::Affinity {
            l_target: attribute(&rule.label),
            operand: "=",
            r_target: rule.value.clone(),
            weight: rule.weight,
        }));
        for (position, rule) in spread.iter().enumerate() {
            let weight = rule.weight.unwrap_or(100 >> position.min(6)).clamp(1, 100);
            group.spreads.push(api::Spread { attribute: attribute(&rule.label), weight });
            group.constraints.extend(rule.max.map(|max| api::Constraint {
                l_target: attribute(&rule.label),
                operand: "distinct_property",
                r_target: max.to_string(),
            }));
        }
        let is_limited = spread.iter().any(|rule| rule.max_skew.is_some() || rule.min_domains.is_some());
        self.findings.differ([
            (!require.is_empty() || !prefer.is_empty(), "require, prefer", "labels map to Nomad client metadata"),
            (require.contains_key(icefield_spec::CLOCK_LABEL), "require clock", "nothing sets meta.clock-error-ns"),
            (is_limited, "spread(max_skew, min_domains)", "treated as preferences only"),
            (!affinity.is_empty() || !anti_affinity.is_empty(), "affinity, anti_affinity", "NOT ENFORCED"),
            (!tolerate.is_empty(), "tolerate", "nodes have no taints"),
            (*layout != Default::default(), "layout", "the cluster's scheduler algorithm applies instead"),
            (!talks_to.is_empty(), "talks_to", "this setting is ignored on Nomad"),
            (move_cost.is_some(), "move_cost", "this setting is ignored on Nomad"),
            (*gang, "gang", "allocations are placed one by one"),
        ]);
    }

    /// Allocates the ports, and registers each as a Nomad service with its health checks.
    fn ports(&mut self, workload: &Workload<'_>, group: &mut api::TaskGroup) {
        let unit = workload.unit;
        let inner = unit.run.has_own_network().then(|| listening_ports(unit));
        let mut network = api::NetworkResource::default();
        let effect =
            "there is no cluster network: all declared ports are open on the node, and no others are reachable";
        self.findings.differ([(inner.is_some(), "ports", effect)]);
        for name in unit.ports.keys() {
            match unit.published(name) {
                Some(publish) if publish.loopback => {
                    self.findings.reject("publish", "a port on loopback would be open to all")
                }
                Some(publish) if publish.port != node_port(unit, name) => {
                    self.findings.differs("publish", "dynamic() publishes a fixed port under its own number")
                }
                _ => {}
            }
            let to = inner.as_ref().map_or(0, |inner| inner[name]);
            let asked = api::Port { label: port_label(name), value: node_port(unit, name).unwrap_or(0), to };
            if asked.value == 0 { &mut network.dynamic_ports } else { &mut network.reserved_ports }.push(asked);
            let is_for_port = |check: &&Health| check.probe.port() == Some(name);
            let mut checks: Vec<_> = unit.health.iter().filter(is_for_port).map(|check| self.check(check)).collect();
            if let Some(liveness) = unit.liveness.iter().find(is_for_port) {
                let restart = api::CheckRestart { limit: liveness.threshold, grace: nanos(liveness.grace) };
                checks.push(api::ServiceCheck {
                    name: "liveness",
                    check_restart: Some(restart),
                    ..self.check(liveness)
                });
            }
            let registered = self.registered(workload.name, name);
            group.services.push(api::Service {
                name: registered,
                provider: "nomad",
                port_label: port_label(name),
                checks,
            });
        }
        if !unit.ports.is_empty() {
            group.networks.push(network);
            group.shutdown_delay = nanos(unit.drain);
        }
        if unit.active.is_some() {
            self.findings.reject("active", "standbys would get traffic");
        }
        if unit.store.as_ref().is_some_and(icefield_spec::Store::is_replicated) {
            self.findings.reject("store", "nothing would decide which replica creates the data");
        }
        let is_command = unit.health.iter().chain(&unit.liveness).any(|check| check.probe.port().is_none());
        self.findings.differ([(is_command, "command()", "without Consul, a running process is healthy")]);
    }

    /// Returns the name under which a port of a service is registered.
    fn registered(&mut self, service: &ServiceName, port: &Name) -> String {
        let name = format!("{}-{port}", job_id(&self.spec.cluster, service));
        if name.len() > Name::MAX_LEN {
            self.findings.reject("name", format!("{name} has more than 63 characters"));
        }
        name
    }

    fn check(&mut self, health: &Health) -> api::ServiceCheck {
        let check = api::ServiceCheck {
            name: "readiness",
            r#type: "tcp",
            interval: nanos(health.interval).max(1_000_000_000),
            timeout: nanos(health.timeout).max(1_000_000_000),
            ..Default::default()
        };
        self.findings.differ([(matches!(health.probe, Probe::Grpc { .. }), "grpc()", "falls back to a TCP check")]);
        let Probe::Http { path, http, .. } = &health.probe else { return check };
        let looks_closer = !http.status.is_empty() || http.contains.is_some();
        self.findings.differ([(looks_closer, "http(status, contains)", "every status below 400 is healthy")]);
        api::ServiceCheck {
            r#type: "http",
            path: path.clone(),
            protocol: if http.tls.is_some() { "https" } else { "http" },
            method: http.method.as_str(),
            header: http.headers.iter().map(|(name, value)| (name.clone(), [value.clone()])).collect(),
            tls_skip_verify: http.tls == Some(icefield_spec::CheckTls::Unverified),
            ..check
        }
    }
}

/// Returns the fixed number of a port on its node. Nomad has no cluster network, so unpublished ports are there too.
fn node_port(unit: &Unit, name: &Name) -> Option<u16> {
    unit.published(name).and_then(|publish| publish.port).or(unit.ports.get(name)?.number())
}

/// Returns the label of a port, which becomes part of the names of variables.
fn port_label(port: &Name) -> String {
    port.as_str().replace('-', "_")
}
