//! One workload as a call of `service()` or `job()`.

use icefield_compose::starlark::{SourceList, enclose, indented, quote, valid_name};
use icefield_compose::yaml::Yaml;
use icefield_spec::{Capability, ImageReference, Millis, Schedule};

use super::environment::literal;
use super::network::main_container;
use super::{Imported, Project, SharedParts, cpu, number, size};

/// The memory for containers that specify none.
const DEFAULT_MEMORY: &str = "512MiB";

/// Pod fields that are imported, or irrelevant outside Kubernetes.
const POD_FIELDS: &str = "affinity automountServiceAccountToken containers dnsPolicy enableServiceLinks hostNetwork \
    imagePullSecrets initContainers nodeSelector preemptionPolicy priority priorityClassName restartPolicy runtimeClassName \
    schedulerName securityContext serviceAccount serviceAccountName shareProcessNamespace terminationGracePeriodSeconds \
    tolerations topologySpreadConstraints volumes";
/// Container fields that are imported or can be ignored.
const CONTAINER_FIELDS: &str = "args command env envFrom image imagePullPolicy lifecycle livenessProbe name ports readinessProbe \
    resources securityContext startupProbe terminationMessagePath terminationMessagePolicy volumeMounts workingDir";
/// Pod and container `securityContext` fields that are imported or can be ignored.
const SECURITY_FIELDS: &str = "allowPrivilegeEscalation capabilities fsGroup fsGroupChangePolicy readOnlyRootFilesystem runAsGroup \
    runAsNonRoot runAsUser seccompProfile";

/// The state of the conversion of one workload.
pub(super) struct WorkloadReader<'r, 'a> {
    pub(super) project: &'r Project<'a>,
    pub(super) workload: &'r Imported<'a>,
    pub(super) shared: &'r mut SharedParts,
    pub(super) pod: &'a Yaml,
    pub(super) container: &'a Yaml,
    pub(super) notes: Vec<String>,
    /// The services that it calls.
    pub(super) uses: Vec<String>,
    /// True if the workload needs root on its node.
    pub(super) needs_root: bool,
}

/// Writes seconds as a duration.
pub(super) fn time(seconds: u32) -> String {
    quote(&Millis::new(u64::from(seconds) * 1000).min(Millis::MAX).to_string())
}

/// True if a value is equivalent to omitting the field.
pub(super) fn is_empty(value: &Yaml) -> bool {
    matches!(value.as_text(), "" | "false") && value.as_list().is_empty() && value.as_map().is_empty()
}

impl<'r, 'a> WorkloadReader<'r, 'a> {
    pub(super) fn new(project: &'r Project<'a>, workload: &'r Imported<'a>, shared: &'r mut SharedParts) -> Self {
        let pod = workload.template.at("spec");
        let container = main_container(workload.template);
        Self { project, workload, shared, pod, container, notes: Vec::new(), uses: Vec::new(), needs_root: false }
    }

    pub(super) fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    pub(super) fn namespace(&self) -> &'a str {
        &self.workload.manifest.namespace
    }

    pub(super) fn is_job(&self) -> bool {
        let kind = &self.workload.manifest.kind;
        kind.ends_with("Job")
            || kind == "Pod" && matches!(self.pod.at("restartPolicy").as_text(), "Never" | "OnFailure")
    }

    pub(super) fn call(&mut self) -> String {
        let mut run = SourceList::default();
        let mut rest = SourceList::default();
        let mut call = SourceList::default();
        if self.project.has_namespaces {
            rest.set("namespace", quote(&valid_name(self.namespace())));
        }
        if self.is_job() {
            self.job(&mut rest)
        } else {
            self.replicas(&mut rest)
        }
        self.resources(&mut rest);
        let variables = self.environment(&mut rest);
        self.program(&variables, &mut run);
        self.ports(&mut run, &mut rest);
        self.storage(&mut run, &mut rest);
        self.security(&mut run, &mut rest);
        self.uses.sort();
        self.uses.dedup();
        rest.group("uses", "[", &self.uses.iter().map(|name| quote(name)).collect::<Vec<_>>(), "]");
        self.placement(&mut rest);
        if !self.is_job() {
            self.health(&mut rest);
            self.update(&mut rest);
        }
        let grace =
            number(self.pod.at("terminationGracePeriodSeconds")).filter(|seconds| *seconds != 30 && *seconds > 0);
        // Kubernetes counts the sleep of `preStop` as part of the grace period; `stop_grace` begins after it.
        let drain = match self.drain_seconds() {
            Some(seconds) if !self.is_job() => seconds,
            _ => 0,
        };
        grace.into_iter().for_each(|seconds| rest.set("stop_grace", time(seconds.saturating_sub(drain).max(1))));
        self.report_unsupported();
        call.set("run", enclose("container(", &run.0, ")"));
        let function = if self.is_job() { "job" } else { "service" };
        format!("{function}({},\n{})", quote(&self.workload.name), indented(&[call.0, rest.0].concat()))
    }

    fn program(&mut self, variables: &super::environment::KnownVariables, run: &mut SourceList) {
        let image = self.container.at("image").as_text();
        if image.parse::<ImageReference>().is_err() {
            self.note("invalid image reference");
        }
        run.0.push(quote(image));
        let mut words = |field: &str| -> Vec<String> {
            let words = self.container.at(field).as_list().iter();
            words.map(|word| quote(&self.value(word.as_text(), "", variables, true))).collect()
        };
        let arguments = words("args");
        let entry_point = words("command");
        if !arguments.is_empty() {
            run.0.push(enclose("[", &arguments, "]"));
        }
        run.group("entrypoint", "[", &entry_point, "]");
        if let Some(login) = self.pod.at("imagePullSecrets").as_list().first() {
            let secret = self.project.secret(
                self.shared,
                Some(self.namespace()),
                login.at("name").as_text(),
                ".dockerconfigjson",
            );
            run.set("credentials", secret);
        }
        match self.pod.at("runtimeClassName").as_text() {
            "" => {}
            class if class.contains("kata") || class.contains("gvisor") => run.set("isolation", "\"vm\""),
            class => self.note(format!("skipped RuntimeClass {class}")),
        }
        if self.pod.at("shareProcessNamespace").as_text() == "true" {
            run.set("init", "True");
        }
    }

    fn ports(&mut self, run: &mut SourceList, rest: &mut SourceList) {
        let is_on_host = self.pod.at("hostNetwork").as_text() == "true";
        let mut ports = SourceList::default();
        let mut publish = SourceList::default();
        let all = &self.workload.exposure.ports;
        for port in all {
            let fixed =
                if is_on_host { Some(port.container_port) } else { self.project.fixed_host_port(self.workload, port) };
            let is_shared =
                all.iter().any(|other| other.is_udp != port.is_udp && other.exposed_port == port.exposed_port);
            ports.entry(
                &port.name,
                match fixed {
                    Some(number) if port.is_udp => format!("\"{number}/udp\""),
                    Some(number) if is_shared => format!("\"{number}/tcp\""),
                    Some(number) => number.to_string(),
                    None => "dynamic()".into(),
                },
            );
            if fixed != Some(port.container_port) {
                publish.entry(&port.name, port.container_port);
            }
        }
        if is_on_host {
            run.set("network", "\"host\"");
        }
        run.group("publish", "{", &publish.0, "}");
        rest.group("ports", "{", &ports.0, "}");
    }

    fn replicas(&mut self, rest: &mut SourceList) {
        let manifest = self.workload.manifest;
        let scales = |scaler: &&super::Manifest| {
            let target = scaler.yaml.at("spec.scaleTargetRef");
            scaler.namespace == manifest.namespace
                && [target.at("kind"), target.at("name")].map(Yaml::as_text) == [&manifest.kind, &manifest.name]
        };
        if let Some(scaler) =
            self.project.all("HorizontalPodAutoscaler").find(scales).map(|scaler| scaler.yaml.at("spec"))
        {
            let (cpu, others): (Vec<_>, Vec<_>) =
                scaler.at("metrics").as_list().iter().partition(|own| own.at("resource.name").as_text() == "cpu");
            let percent = cpu.first().map_or(scaler.at("targetCPUUtilizationPercentage"), |own| {
                own.at("resource.target.averageUtilization")
            });
            let [min, max] = ["minReplicas", "maxReplicas"].map(|field| number(scaler.at(field)).unwrap_or(1).max(1));
            let share = f64::from(number(percent).unwrap_or(80).clamp(1, 100)) / 100.0;
            rest.set("replicas", format!("auto(min = {min}, max = {}, target = {{\"cpu\": {share}}})", max.max(min)));
            if !others.is_empty() {
                self.note("only the CPU metric of its HPA is imported; see `icefield docs auto` for other targets");
            }
        } else if manifest.kind == "DaemonSet" {
            rest.set("daemon", "True");
        } else if let Some(replicas) = number(manifest.yaml.at("spec.replicas")).filter(|replicas| *replicas != 1) {
            rest.set("replicas", replicas);
        }
    }

    fn job(&mut self, rest: &mut SourceList) {
        let mut spec = self.workload.manifest.yaml.at("spec");
        if self.workload.manifest.kind == "CronJob" {
            let pattern = match spec.at("schedule").as_text() {
                "@hourly" => "0 * * * *",
                "@daily" | "@midnight" => "0 0 * * *",
                "@weekly" => "0 0 * * 0",
                "@monthly" => "0 0 1 * *",
                "@yearly" | "@annually" => "0 0 1 1 *",
                other => other,
            };
            let zone = Some(spec.at("timeZone").as_text()).filter(|zone| !zone.is_empty());
            let schedule = Schedule { cron: pattern.replace('?', "*"), timezone: zone.unwrap_or("UTC").into() };
            if schedule.timetable().is_err() {
                self.note("unsupported cron schedule");
            }
            if spec.at("suspend").as_text() == "true" {
                self.note("the job was suspended on Kubernetes, but WILL RUN on Icefield");
            }
            let zone = zone.map(|zone| format!(", {}", quote(zone))).unwrap_or_default();
            rest.set("schedule", format!("cron({}{zone})", quote(&schedule.cron)));
            spec = spec.at("jobTemplate.spec");
        }
        number(spec.at("backoffLimit")).into_iter().for_each(|retries| rest.set("retries", retries.min(100)));
        number(spec.at("activeDeadlineSeconds"))
            .into_iter()
            .for_each(|seconds| rest.set("deadline", time(seconds.min(30 * 86_400))));
        if ["completions", "parallelism"].iter().any(|field| number(spec.at(field)).is_some_and(|count| count > 1)) {
            self.note("runs once; multiple completions are not supported");
        }
    }

    fn resources(&mut self, rest: &mut SourceList) {
        let resources = self.container.at("resources");
        let first = |paths: [&str; 2], convert: fn(&str) -> Option<String>| {
            paths.into_iter().find_map(|path| convert(resources.at(path).as_text()))
        };
        first(["requests.cpu", "limits.cpu"], cpu).into_iter().for_each(|cpu| rest.set("cpu", cpu));
        let memory = first(["limits.memory", "requests.memory"], size);
        if size(resources.at("limits.memory").as_text()).is_none() {
            self.note("had no memory limit, but has one now");
        }
        rest.set("memory", memory.unwrap_or_else(|| quote(DEFAULT_MEMORY)));
        let mut others = SourceList::default();
        for (name, amount) in resources.at("limits").as_map().iter().filter(|(name, _)| name.contains('/')) {
            number(amount)
                .into_iter()
                .for_each(|count| others.entry(&valid_name(name.rsplit('/').next().unwrap_or(name)), count));
        }
        rest.group("resources", "{", &others.0, "}");
    }

    fn security(&mut self, run: &mut SourceList, rest: &mut SourceList) {
        let own = self.container.at("securityContext");
        let of_pod = self.pod.at("securityContext");
        let [user, group] = ["runAsUser", "runAsGroup"].map(|field| number(own.at(field)).or(number(of_pod.at(field))));
        if let Some(user) = user {
            run.set("user", quote(&group.map_or_else(|| user.to_string(), |group| format!("{user}:{group}"))));
        }
        let mut process = SourceList::default();
        if let Some(directory) = self.container.get("workingDir") {
            process.set("workdir", quote(&literal(directory.as_text())));
        }
        if own.at("readOnlyRootFilesystem").as_text() == "true" {
            process.set("read_only_root", "True");
        }
        let added =
            own.at("capabilities.add").as_list().iter().filter_map(|name| name.as_text().parse::<Capability>().ok());
        process.group("capabilities", "[", &added.map(|capability| quote(capability.name())).collect::<Vec<_>>(), "]");
        rest.group("process", "process(", &process.0, ")");
        if self.needs_root {
            rest.set("user", "\"root\"");
            self.note("uses hostPath volumes, so agents must allow it to run as root");
        }
    }

    fn report_unsupported(&mut self) {
        let parts = [
            (self.pod, POD_FIELDS),
            (self.container, CONTAINER_FIELDS),
            (self.pod.at("securityContext"), SECURITY_FIELDS),
            (self.container.at("securityContext"), SECURITY_FIELDS),
            (self.container.at("lifecycle"), "preStop"),
        ];
        for (part, known) in parts {
            let unknown =
                part.as_map().iter().filter(|(key, value)| !known.split(' ').any(|own| own == key) && !is_empty(value));
            self.notes.extend(unknown.map(|(key, _)| format!("skipped {key}")));
        }
        for other in self.pod.at("containers").as_list().iter().filter(|other| !std::ptr::eq(*other, self.container)) {
            let [name, image] = ["name", "image"].map(|field| other.at(field).as_text());
            self.note(format!(
                "skipped sidecar {name} ({image}); if you need it, declare it as a service with affinity"
            ));
        }
        for other in self.pod.at("initContainers").as_list() {
            let [name, image] = ["name", "image"].map(|field| other.at(field).as_text());
            self.note(format!("skipped init container {name} ({image}); use `after` to wait for a service or job"));
        }
        if self
            .workload
            .exposure
            .services
            .iter()
            .any(|own| ["LoadBalancer", "NodePort"].contains(&own.yaml.at("spec.type").as_text()))
        {
            self.note("no longer has a load balancer; clients connect to its nodes or through a gateway()");
        }
        let others: Vec<&str> = self
            .workload
            .exposure
            .services
            .iter()
            .map(|own| own.name.as_str())
            .filter(|name| *name != self.workload.name)
            .collect();
        if !others.is_empty() {
            self.note(format!("no longer resolves as {}", others.join(", ")));
        }
        let mut seen = std::collections::BTreeSet::new();
        self.notes.retain(|note| seen.insert(note.clone()));
    }
}
