//! The settings of workload controllers: replicas, updates, schedules, and the order of hooks.

use icefield_compose::notes::Severity::{Blocking, Changed};
use icefield_compose::starlark::{SourceList, quote};
use icefield_compose::yaml::Yaml;
use icefield_spec::{Job, Schedule};

use super::workload::{WorkloadReader, is_empty, time};
use super::{fields, number};

/// Kubernetes' default for `progressDeadlineSeconds`.
const PROGRESS_DEADLINE: u32 = 600;
/// Kubernetes' default for `backoffLimit`.
const BACKOFF_LIMIT: u32 = 6;

/// Converts a count, or a percentage of `replicas`, to hundredths of a replica.
fn hundredths(value: &Yaml, default: &str, replicas: u32) -> u32 {
    let text = if value.as_text().is_empty() { default } else { value.as_text() };
    let factor = if text.ends_with('%') { replicas } else { 100 };
    text.trim_end_matches('%').parse::<u32>().unwrap_or(0).saturating_mul(factor)
}

impl<'a> WorkloadReader<'_, 'a> {
    /// Adds the arguments of a long-running workload. Its volumes must have been read.
    pub(super) fn service(&mut self, rest: &mut SourceList) {
        let manifest = self.workload.manifest;
        let spec = manifest.yaml.at("spec");
        if manifest.kind != "Pod" {
            self.report(&fields::CONTROLLER, spec);
        }
        let replicas = self.replicas(rest);
        if manifest.kind == "StatefulSet" {
            if replicas > 1 && spec.at("podManagementPolicy").as_text() != "Parallel" {
                self.note(Changed, "replicas start at the same time, not one after the other");
            }
            if self.workload.name != manifest.name {
                self.note(
                    Blocking,
                    format!("had to be renamed, so names like {}-0 do not lead to its replicas", manifest.name),
                );
            }
        }
        if !is_empty(self.pod.at("activeDeadlineSeconds")) {
            self.note(Changed, "activeDeadlineSeconds is ignored: a service keeps running");
        }
        self.update(replicas, rest);
    }

    fn autoscaler(&self) -> Option<&'a Yaml> {
        let manifest = self.workload.manifest;
        let scalers =
            self.project.all("HorizontalPodAutoscaler").filter(|scaler| scaler.namespace == manifest.namespace);
        scalers.map(|scaler| scaler.yaml.at("spec")).find(|spec| {
            spec.at("scaleTargetRef.kind").as_text() == manifest.kind
                && spec.at("scaleTargetRef.name").as_text() == manifest.name
        })
    }

    /// Returns the minimum number of replicas.
    fn replicas(&mut self, rest: &mut SourceList) -> u32 {
        let manifest = self.workload.manifest;
        let replicas = number(manifest.yaml.at("spec.replicas")).unwrap_or(1);
        let Some(scaler) = self.autoscaler() else {
            if manifest.kind == "DaemonSet" {
                rest.set("daemon", "True");
            } else if replicas != 1 {
                rest.set("replicas", replicas);
            }
            return replicas;
        };
        let [min, max] = ["minReplicas", "maxReplicas"].map(|field| number(scaler.at(field)).unwrap_or(1).max(1));
        if self.storage.is_exclusive {
            self.note(Changed, "is not autoscaled, because it has volumes");
            rest.set("replicas", replicas.max(min));
            return replicas.max(min);
        }
        let metrics = scaler.at("metrics").as_list();
        let cpu = metrics.iter().find(|own| own.at("resource.name").as_text() == "cpu");
        let percent =
            number(cpu.map_or(scaler.at("targetCPUUtilizationPercentage"), |own| {
                own.at("resource.target.averageUtilization")
            }));
        let share = f64::from(percent.unwrap_or(80).clamp(1, 100)) / 100.0;
        rest.set("replicas", format!("auto(min = {min}, max = {}, target = {{\"cpu\": {share}}})", max.max(min)));
        if metrics.len() > usize::from(percent.is_some()) || !is_empty(scaler.at("behavior")) {
            self.note(Changed, "only the CPU utilization of its HPA is imported; see `icefield docs auto`");
        }
        min
    }

    fn update(&mut self, replicas: u32, rest: &mut SourceList) {
        let manifest = self.workload.manifest;
        let spec = manifest.yaml.at("spec");
        let is_deployment = matches!(manifest.kind.as_str(), "Deployment" | "Rollout");
        let strategy = spec.at(if is_deployment { "strategy" } else { "updateStrategy" });
        let rolling = strategy.at("rollingUpdate");
        self.report(&fields::STRATEGY, strategy);
        self.report(&fields::ROLLING_UPDATE, rolling);
        // Kubernetes rounds the surge up, and the unavailable replicas down.
        let mut surge =
            hundredths(rolling.at("maxSurge"), if is_deployment { "25%" } else { "0" }, replicas.max(1)).div_ceil(100);
        let mut unavailable =
            hundredths(rolling.at("maxUnavailable"), if is_deployment { "25%" } else { "1" }, replicas) / 100;
        match strategy.at("type").as_text() {
            "Recreate" => {
                surge = 0;
                unavailable = replicas;
            }
            "OnDelete" => self.note(Changed, "OnDelete is ignored: `icefield apply` replaces the replicas"),
            _ => {}
        }
        let has_host_ports = self.workload.exposure.ports.iter().any(|port| port.host_port.is_some());
        if surge > 0 && (self.storage.is_exclusive || has_host_ports || !is_deployment) {
            self.note(
                Changed,
                "an update stops a replica before its successor starts: they cannot share a volume, host port or node",
            );
            surge = 0;
        }
        let mut arguments = SourceList::default();
        if surge == 0 {
            arguments.set("max_unavailable", unavailable.max(1));
        } else {
            arguments.set("max_unavailable", unavailable);
            arguments.set("max_surge", surge);
        }
        let min_ready = number(spec.at("minReadySeconds")).unwrap_or(0).min(86_400);
        if min_ready > 0 {
            arguments.set("healthy_for", time(min_ready));
        }
        // A missed deadline rolls back here, so it must leave a replica all the time that it may take.
        let needed = self.grace_seconds() + self.startup_seconds() + min_ready;
        arguments
            .set("deadline", time(number(spec.at("progressDeadlineSeconds")).unwrap_or(PROGRESS_DEADLINE).max(needed)));
        rest.group("update", "rolling(", &arguments.0, ")");
        self.shared.notes.add(Changed, "", "an update that fails is rolled back, unless you set rollback = False");
    }

    pub(super) fn job(&mut self, rest: &mut SourceList) {
        let manifest = self.workload.manifest;
        let mut spec = manifest.yaml.at("spec");
        if manifest.kind == "CronJob" {
            self.schedule(spec, rest);
            spec = spec.at("jobTemplate.spec");
        }
        let retries = if manifest.kind != "Pod" {
            self.report(&fields::JOB, spec);
            number(spec.at("backoffLimit")).unwrap_or(BACKOFF_LIMIT)
        } else if spec.at("restartPolicy").as_text() == "Never" {
            0
        } else {
            u32::MAX
        };
        if retries > Job::MAX_RETRIES {
            self.note(Changed, format!("is retried at most {} times", Job::MAX_RETRIES));
        }
        rest.set("retries", retries.min(Job::MAX_RETRIES));
        rest.set("backoff", time(10));
        match number(spec.at("activeDeadlineSeconds")).or(number(self.pod.at("activeDeadlineSeconds"))) {
            Some(seconds) if u64::from(seconds) * 1000 < Job::MAX_DEADLINE.get() => {
                rest.set("deadline", time(seconds.max(1)))
            }
            _ => rest.set("deadline", quote(&Job::MAX_DEADLINE.to_string())),
        }
    }

    fn schedule(&mut self, spec: &Yaml, rest: &mut SourceList) {
        self.report(&fields::CRON_JOB, spec);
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
            self.note(Blocking, "unsupported cron schedule");
        }
        if spec.at("concurrencyPolicy").as_text() != "Forbid" {
            self.note(Changed, "a run is skipped while the previous one is active, as with concurrencyPolicy Forbid");
        }
        let zone = zone.map(|zone| format!(", {}", quote(zone))).unwrap_or_default();
        rest.set("schedule", format!("cron({}{zone})", quote(&schedule.cron)));
    }

    /// Makes the workload wait for the hooks and sync waves before it.
    pub(super) fn dependencies(&mut self, rest: &mut SourceList) {
        let manifest = self.workload.manifest;
        let mut after = Vec::new();
        for other in self.project.workloads.iter().filter(|other| other.manifest.order() < manifest.order()) {
            let never_runs = number(other.manifest.yaml.at("spec.replicas")) == Some(0);
            // Helm does not wait for readiness by default, and some charts have an init container wait for a post-install hook.
            let may_wait_for_it =
                manifest.is_helm_hook() && !other.is_job() && !is_empty(other.template.at("spec.initContainers"));
            if other.manifest.kind == "CronJob" || never_runs || may_wait_for_it {
                continue;
            }
            let name = quote(&self.project.reference(other, self.namespace()));
            after.push(if other.is_job() { format!("job({name})") } else { name });
        }
        rest.group("after", "[", &after, "]");
        if let Some(events) = manifest.hook() {
            self.note(
                Changed,
                format!(
                    "the hook for {events} runs at the first apply and whenever it changes, in the order of `after`"
                ),
            );
        }
    }
}
