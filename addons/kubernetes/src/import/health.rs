//! Probes, metrics and shutdown.

use icefield_compose::notes::Severity::Changed;
use icefield_compose::starlark::{SourceList, enclose, quote};
use icefield_compose::yaml::Yaml;

use super::environment::KnownVariables;
use super::workload::{WorkloadReader, is_empty, time};
use super::{fields, is_true, number, scalars};

pub(super) const PROBES: [&str; 3] = ["readinessProbe", "livenessProbe", "startupProbe"];

/// The longest time that is imported, in seconds.
const MAX_SECONDS: u32 = 3600;
/// Kubernetes' default for `terminationGracePeriodSeconds`, and Icefield's for the `grace` of a check.
const DEFAULT_GRACE: u32 = 30;

fn setting(probe: &Yaml, name: &str, default: u32) -> u32 {
    number(probe.at(name)).filter(|value| *value > 0).unwrap_or(default).min(MAX_SECONDS)
}

impl WorkloadReader<'_, '_> {
    pub(super) fn health(&mut self, variables: &KnownVariables, rest: &mut SourceList) {
        let [readiness, liveness, startup] = PROBES.map(|name| self.main.at(name));
        for probe in [readiness, liveness, startup] {
            self.report(&fields::PROBE, probe);
            probe.as_map().iter().for_each(|(_, action)| self.report(&fields::PROBE_ACTION, action));
        }
        if !is_empty(startup) {
            self.note(
                Changed,
                "startupProbe only sets the grace of the checks, and stands in for a missing readinessProbe",
            );
        }
        let readiness = if is_empty(readiness) { startup } else { readiness };
        for (argument, probe) in [("health", readiness), ("liveness", liveness)] {
            match self.check(probe, variables) {
                Some(check) => rest.set(argument, check),
                None if is_empty(probe) => {}
                None => self.note(Changed, "skipped a probe that has neither a known port nor a command"),
            }
        }
    }

    /// Returns the longest time that a probe gives the main container to start.
    pub(super) fn startup_seconds(&self) -> u32 {
        let seconds = PROBES.map(|name| self.main.at(name)).map(|probe| {
            setting(probe, "initialDelaySeconds", 0)
                + setting(probe, "periodSeconds", 10) * setting(probe, "failureThreshold", 3)
        });
        seconds.into_iter().fold(DEFAULT_GRACE, u32::max).min(MAX_SECONDS)
    }

    /// Converts `probe` to a Starlark call; `None` if its port is unknown.
    fn check(&mut self, probe: &Yaml, variables: &KnownVariables) -> Option<String> {
        let exposure = &self.workload.exposure;
        let port = |path: &str| exposure.port(probe.at(path)).map(|port| quote(&port.name));
        let command = self.arguments(probe.at("exec.command"), variables);
        let mut arguments = SourceList::default();
        let function = if let Some(port) = port("httpGet.port") {
            arguments.0.push(quote(&format!("/{}", probe.at("httpGet.path").as_text().trim_start_matches('/'))));
            arguments.set("port", port);
            "http("
        } else if let Some(port) = port("grpc.port") {
            arguments.0.push(port);
            if !is_empty(probe.at("grpc.service")) {
                arguments.set("service", quote(probe.at("grpc.service").as_text()));
            }
            "grpc("
        } else if let Some(port) = port("tcpSocket.port") {
            arguments.0.push(port);
            "tcp("
        } else if command.is_empty() {
            return None;
        } else {
            arguments.0.push(enclose("[", &command, "]"));
            "command("
        };
        let mut headers = SourceList::default();
        for header in probe.at("httpGet.httpHeaders").as_list() {
            headers.entry(header.at("name").as_text(), quote(header.at("value").as_text()));
        }
        arguments.group("headers", "{", &headers.0, "}");
        if probe.at("httpGet.scheme").as_text() == "HTTPS" {
            arguments.set("tls", "\"unverified\"");
        }
        arguments.set("interval", time(setting(probe, "periodSeconds", 10)));
        let timeout = setting(probe, "timeoutSeconds", 1);
        if timeout != 1 {
            arguments.set("timeout", time(timeout));
        }
        let threshold = setting(probe, "failureThreshold", 3);
        if threshold != 3 {
            arguments.set("threshold", threshold.min(100));
        }
        if self.startup_seconds() != DEFAULT_GRACE {
            arguments.set("grace", time(self.startup_seconds()));
        }
        Some(enclose(function, &arguments.0, ")"))
    }

    pub(super) fn metrics(&self, rest: &mut SourceList) {
        let annotations = self.workload.template.at("metadata.annotations");
        let annotation = |name: &str| annotations.get(&format!("prometheus.io/{name}"));
        if annotation("scrape").is_some_and(is_true)
            && let Some(port) = annotation("port").and_then(|port| self.workload.exposure.port(port))
        {
            let path = annotation("path").map_or("/metrics", Yaml::as_text);
            rest.set("metrics", format!("http({}, port = {})", quote(path), quote(&port.name)));
        }
    }

    pub(super) fn grace_seconds(&self) -> u32 {
        number(self.pod.at("terminationGracePeriodSeconds")).unwrap_or(DEFAULT_GRACE).min(MAX_SECONDS)
    }

    pub(super) fn shutdown(&mut self, rest: &mut SourceList) {
        let hook = self.main.at("lifecycle.preStop");
        let command = scalars(hook.at("exec.command")).join(" ");
        let sleep =
            command.trim_end().rsplit_once("sleep ").filter(|(before, _)| !before.contains([';', '&', '|', '\n']));
        let mut grace = self.grace_seconds();
        if number(self.pod.at("terminationGracePeriodSeconds")) > Some(grace) {
            self.note(Changed, "is killed one hour after the stop signal at the latest");
        }
        match number(hook.at("sleep.seconds")).or(sleep.and_then(|(_, seconds)| seconds.parse().ok())) {
            Some(seconds) if !self.workload.is_job() => {
                rest.set("drain", time(seconds.min(grace)));
                // Kubernetes counts the hook as part of the grace period; `stop_grace` begins after it.
                grace = grace.saturating_sub(seconds);
            }
            _ if is_empty(hook) => {}
            _ => self.note(Changed, "preStop is ignored: the container only gets its stop signal"),
        }
        rest.set("stop_grace", time(grace.max(1)));
        match self.main.at("lifecycle.stopSignal").as_text().trim_start_matches("SIG") {
            "" => {}
            name @ ("TERM" | "INT" | "QUIT" | "HUP" | "USR1" | "USR2" | "WINCH") => {
                rest.set("stop", format!("signal({})", quote(name)))
            }
            _ => self.note(Changed, "stopSignal is ignored: see `icefield docs signal` for the supported ones"),
        }
    }
}
