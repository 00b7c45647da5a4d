//! Builds pod templates.

use std::collections::BTreeMap;

use icefield_platforms::workload::{Directories, ReplicaFacts, Variables, Workload, WorkloadKind, listening_ports};
use icefield_spec::template::Peer;
use icefield_spec::{Name, ReplicaIndex, Run, ServiceName, Unit};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::controller::{is_stateful, short_hash};
use super::network::{port_name, protocols};
use super::{Compiler, Object, SecretKind, keys, non_empty, quantity, seconds};

/// The directories of a pod. Those for endpoints and volumes are the same as in a container of Icefield's own.
pub(super) const DIRECTORIES: Directories = Directories {
    endpoints: "/run/icefield/endpoints",
    package: "/icefield/package",
    volumes: "/volumes",
    files: "/icefield/files",
};

/// A pod with one of its containers under construction.
#[derive(Default)]
pub(super) struct PodBuilder {
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) spec: core::PodSpec,
    pub(super) container: core::Container,
    /// True for a sidecar or an init step.
    pub(super) is_task: bool,
}

impl Compiler<'_> {
    /// Returns the template, and emits the objects that it refers to.
    pub(super) fn pod_template(&mut self, workload: &Workload<'_>) -> core::PodTemplateSpec {
        let Workload { name, unit, .. } = *workload;
        let mut pod = PodBuilder { labels: keys::main_selector(name), ..Default::default() };
        pod.labels.insert(keys::STACK.into(), self.options.namespace.to_string());
        pod.labels.insert("app.kubernetes.io/name".into(), name.name().into());
        pod.container.name = name.name().into();
        self.volumes(workload, &mut pod);
        let variables = self.build_container(workload, &mut pod);
        self.tasks(workload, &mut pod);
        self.probes(unit, &variables, &mut pod);
        self.resources(unit, &mut pod);
        self.lifecycle(workload, &mut pod);
        self.scheduling(workload, &mut pod);
        self.join_mesh(workload, &mut pod);
        self.account(name, &mut pod);
        let PodBuilder { mut labels, annotations, mut spec, container, is_task: _ } = pod;
        spec.containers = vec![container];
        labels.insert(keys::REVISION.into(), short_hash(&(&labels, &annotations, &spec)));
        let annotations = (!annotations.is_empty()).then_some(annotations);
        let metadata = ObjectMeta { labels: Some(labels), annotations, ..Default::default() };
        core::PodTemplateSpec { metadata: Some(metadata), spec: Some(spec) }
    }

    /// Sets the container's variables, program and mounts. Returns the variables.
    pub(super) fn build_container(&mut self, workload: &Workload<'_>, pod: &mut PodBuilder) -> Variables {
        let [(given, data), (_, other_data)] =
            [0, 1].map(|index| workload.replica_context(self.spec, &DIRECTORIES, &self.facts(workload, index)));
        let variables = self.environment(workload, given, pod);
        self.program(workload, &variables, pod);
        self.storage(workload, [&data, &other_data], pod);
        variables
    }

    /// Returns the facts of a synthetic replica. Each used service has one endpoint, which is its Service.
    fn facts(&self, workload: &Workload<'_>, index: u32) -> ReplicaFacts {
        let node = |name: &str| Name::new(name).unwrap_or_else(|_| self.spec.cluster.clone());
        let peers = workload.unit.peers().into_iter().filter_map(|written| {
            let name = workload.peer(self.spec, &written)?;
            let peer = Peer {
                index: ReplicaIndex::MIN,
                node: node("kubernetes"),
                address: format!("{}.{}.svc", name.name(), self.namespace_of(name)),
                ports: listening_ports(&self.spec.services[name].unit),
            };
            Some((written, vec![peer]))
        });
        ReplicaFacts {
            index: ReplicaIndex::new(index),
            node: node(&format!("node-{index}")),
            address: "0.0.0.0",
            ip: if index == 0 { "10.0.0.1" } else { "10.0.0.2" },
            ports: listening_ports(workload.unit),
            peers: peers.collect(),
        }
    }

    /// Sets the container's variables. Returns them for expanding arguments.
    fn environment(
        &mut self,
        workload: &Workload<'_>,
        given: BTreeMap<String, String>,
        pod: &mut PodBuilder,
    ) -> Variables {
        let unit = workload.unit;
        let escape = |text: &str| text.replace('$', "$$");
        let mut variables = Variables::new(given, escape);
        variables.values.values_mut().for_each(|value| *value = escape(value));
        let has_index = matches!(workload.kind, WorkloadKind::Service(service) if is_stateful(service));
        let index = if has_index { "metadata.labels['apps.kubernetes.io/pod-index']" } else { "metadata.name" };
        let revision = format!("metadata.labels['{}']", keys::REVISION);
        let mut env = Vec::new();
        let mut fields =
            vec![("ICEFIELD_INDEX", index), ("ICEFIELD_NODE", "spec.nodeName"), ("ICEFIELD_REVISION", &revision)];
        if unit.run.is_sandboxed() {
            fields.push(("ICEFIELD_IP", "status.podIP"));
        }
        for (name, path) in fields {
            let field_ref = Some(core::ObjectFieldSelector { field_path: path.into(), api_version: None });
            env.push(variable_from(name, core::EnvVarSource { field_ref, ..Default::default() }));
            variables.values.insert(name.into(), format!("$({name})"));
        }
        variables.add_declared(unit);
        if unit.env_secrets {
            self.findings.reject("env_secrets", "name each secret in env");
        }
        for (name, value) in &unit.secret_env {
            let icefield_spec::SecretVariable::Plain(secret) = value else {
                self.findings.reject("format_secret()", "store the whole value in a secret");
                continue;
            };
            self.need_secret(workload.name, secret, SecretKind::Value);
            let selector =
                core::SecretKeySelector { name: secret.to_string(), key: keys::SECRET_VALUE.into(), optional: None };
            env.push(variable_from(name, core::EnvVarSource { secret_key_ref: Some(selector), ..Default::default() }));
            variables.values.insert(name.clone(), format!("$({name})"));
        }
        // A reference works only after the variable that it names, so these come last.
        let plain = variables.values.iter().filter(|(name, value)| **value != format!("$({name})"));
        env.extend(plain.map(|(name, value)| core::EnvVar {
            name: name.clone(),
            value: Some(value.clone()),
            value_from: None,
        }));
        pod.container.env = Some(env);
        // Service link variables would shadow ours: a Service `db` defines `DB_PORT`.
        pod.spec.enable_service_links = Some(false);
        let namespace = self.namespace_of(workload.name);
        let versions = unit.secret_names().into_iter().filter_map(|secret| {
            Some(format!("{secret}={}", self.options.secret_versions.get(&(namespace.clone(), secret.clone()))?))
        });
        let versions = non_empty(versions.collect());
        pod.annotations.extend(versions.map(|versions| (keys::SECRET_VERSION.into(), versions.join(","))));
        let effect = "the replica index is the pod name instead of a number";
        self.findings.differ([(!has_index, "$ICEFIELD_INDEX", effect)]);
        let effect = "endpoints list only the Service address, which load-balances connections across replicas";
        self.findings.differ([(!unit.peers().is_empty(), "uses", effect)]);
        variables
    }

    fn resources(&mut self, unit: &Unit, pod: &mut PodBuilder) {
        let mut limits = BTreeMap::from([("memory".to_owned(), quantity::bytes(unit.memory))]);
        for (resource, amount) in &unit.resources {
            let counterpart = keys::resource(resource);
            self.findings.differs("resources", format!("nodes must advertise {resource} as {counterpart}"));
            limits.insert(counterpart, quantity::amount(*amount));
        }
        let requests = limits.clone().into_iter().chain([("cpu".to_owned(), quantity::cpu(unit.cpu))]).collect();
        match unit.max_memory() {
            Some(limit) => limits.insert("memory".into(), quantity::bytes(limit)),
            None => limits.remove("memory"),
        };
        pod.container.resources = Some(core::ResourceRequirements {
            limits: (!limits.is_empty()).then_some(limits),
            requests: Some(requests),
            claims: None,
        });
        let ports = listening_ports(unit).into_iter().flat_map(|(name, number)| {
            let publish = unit.published(&name).filter(|publish| publish.port.is_some());
            protocols(&name, unit.ports[&name]).iter().map(move |protocol| core::ContainerPort {
                name: Some(port_name(&name, protocol)),
                container_port: number.into(),
                host_port: publish.and_then(|publish| publish.port).map(i32::from),
                host_ip: publish.filter(|publish| publish.loopback).map(|_| "127.0.0.1".into()),
                protocol: Some((*protocol).into()),
            })
        });
        let mut ports: Vec<_> = ports.collect();
        let is_dynamic =
            unit.ports.keys().filter_map(|name| unit.published(name)).any(|publish| publish.port.is_none());
        self.findings.differ([(is_dynamic, "publish", "a hostPort needs a number, so dynamic() publishes nothing")]);
        // Two ports of a service may have one number, but a container lists each only once.
        ports.sort_by_key(|port| (port.container_port, port.protocol.clone()));
        if ports
            .windows(2)
            .any(|two| (two[0].container_port, &two[0].protocol) == (two[1].container_port, &two[1].protocol))
        {
            self.findings.reject("ports", "two ports have the same number in the container");
        }
        pod.container.ports = non_empty(ports);
    }

    fn lifecycle(&mut self, workload: &Workload<'_>, pod: &mut PodBuilder) {
        // Destructure exhaustively, so that a new field fails to compile until it is handled here.
        let Unit {
            restart,
            drain,
            stop,
            stop_grace,
            ports,
            run: _,
            user: _,
            process: _,
            cpu: _,
            memory: _,
            memory_limit: _,
            autosize: _,
            resources: _,
            volumes: _,
            env: _,
            secret_env: _,
            env_secrets: _,
            files: _,
            secrets: _,
            uses: _,
            used_ports: _,
            health: _,
            route_check: _,
            liveness: _,
            active: _,
            store: _,
            public: _,
            singleton: _,
            once: _,
        } = workload.unit;
        let drains = !ports.is_empty() && drain.get() > 0;
        let can_sleep = self.options.version.0 >= 30;
        self.findings.differ([
            (
                !restart.is_default(),
                "restart",
                "replicas are always restarted, with a backoff of ten seconds to five minutes",
            ),
            (stop.is_some(), "stop", "PID 1 receives the image's stop signal"),
            (drains && !can_sleep, "drain", "before Kubernetes 1.30, replicas terminate without draining"),
        ]);
        let drain = if drains && can_sleep { seconds(*drain) } else { 0 };
        if drain > 0 {
            let sleep = Some(core::SleepAction { seconds: drain.into() });
            let pre_stop = Some(core::LifecycleHandler { sleep, ..Default::default() });
            pod.container.lifecycle = Some(core::Lifecycle { pre_stop, ..Default::default() });
        }
        pod.spec.termination_grace_period_seconds = Some(i64::from(drain) + i64::from(seconds(*stop_grace)));
        pod.container.termination_message_policy = Some("FallbackToLogsOnError".into());
        if matches!(&workload.unit.run, Run::Container(container) if container.host_network) && !ports.is_empty() {
            self.findings
                .differs("network = \"host\"", "all replicas use the same host ports, so at most one runs per node");
        }
        match workload.kind {
            WorkloadKind::Job(_) => pod.spec.restart_policy = Some("Never".into()),
            WorkloadKind::Service(service) => {
                let Some(metrics) = &service.metrics else { return };
                let port = listening_ports(workload.unit).get(&metrics.port).map(u16::to_string).unwrap_or_default();
                let scrape = [("scrape", "true".to_owned()), ("path", metrics.path.clone()), ("port", port)];
                pod.annotations.extend(scrape.map(|(key, value)| (format!("prometheus.io/{key}"), value)));
            }
        }
    }

    /// Gives the pod its own ServiceAccount, without mounting a token.
    fn account(&mut self, name: &ServiceName, pod: &mut PodBuilder) {
        let metadata = self.meta_of(name, "");
        let account =
            core::ServiceAccount { metadata, automount_service_account_token: Some(false), ..Default::default() };
        if ["default", super::istio::WAYPOINT].contains(&name.name()) {
            self.findings.reject("name", "other pods already use the ServiceAccount of this name");
        }
        self.emit(Object::new(&account));
        pod.spec.service_account_name = Some(name.name().into());
    }
}

fn variable_from(name: &str, source: core::EnvVarSource) -> core::EnvVar {
    core::EnvVar { name: name.into(), value: None, value_from: Some(source) }
}
