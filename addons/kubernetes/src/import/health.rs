//! Probes, and the settings for updates.

use icefield_compose::starlark::{SourceList, enclose, quote};
use icefield_compose::yaml::Yaml;

use super::environment::literal;
use super::number;
use super::workload::{WorkloadReader, is_empty, time};

impl WorkloadReader<'_, '_> {
    pub(super) fn health(&mut self, rest: &mut SourceList) {
        let [readiness, liveness, startup] =
            ["readinessProbe", "livenessProbe", "startupProbe"].map(|name| self.container.at(name));
        // By itself, a startup probe only delays readiness.
        let readiness = if is_empty(readiness) && is_empty(liveness) { startup } else { readiness };
        for (setting, probe) in [("health", readiness), ("liveness", liveness)] {
            if is_empty(probe) {
                continue;
            }
            match self.check(probe, &[readiness, liveness, startup]) {
                Some(check) => rest.set(setting, check),
                None => self.note("skipped a probe for an undeclared port"),
            }
        }
    }

    /// Converts `probe` to a Starlark call, using the longest grace period of `probes`; `None` if its port is unknown.
    fn check(&self, probe: &Yaml, probes: &[&Yaml]) -> Option<String> {
        let port = |path: &str| {
            let wanted = probe.at(path).as_text();
            let mut ports = self.workload.exposure.ports.iter();
            let found = ports.clone().find(|own| own.container_port.to_string() == wanted);
            found
                .or_else(|| {
                    ports.find(|own| number(probe.at(path)).is_none() && own.aliases.iter().any(|own| own == wanted))
                })
                .map(|own| quote(&own.name))
        };
        let command: Vec<String> =
            probe.at("exec.command").as_list().iter().map(|word| quote(&literal(word.as_text()))).collect();
        let (function, arguments) = if let Some(port) = port("httpGet.port") {
            let path = format!("/{}", probe.at("httpGet.path").as_text().trim_start_matches('/'));
            ("http(", vec![quote(&path), format!("port = {port}")])
        } else if let Some(port) = port("grpc.port") {
            ("grpc(", vec![port])
        } else if let Some(port) = port("tcpSocket.port") {
            ("tcp(", vec![port])
        } else if command.is_empty() {
            return None;
        } else {
            ("command(", vec![enclose("[", &command, "]")])
        };
        let mut arguments = SourceList(arguments);
        let mut headers = SourceList::default();
        for header in probe.at("httpGet.httpHeaders").as_list() {
            headers.entry(header.at("name").as_text(), quote(header.at("value").as_text()));
        }
        arguments.group("headers", "{", &headers.0, "}");
        if probe.at("httpGet.scheme").as_text() == "HTTPS" {
            arguments.set("tls", "\"unverified\"");
        }
        let field = |probe: &Yaml, name: &str, usual: u32| {
            number(probe.at(name)).filter(|value| *value > 0).unwrap_or(usual).min(3600)
        };
        arguments.set("interval", time(field(probe, "periodSeconds", 10)));
        Some(field(probe, "timeoutSeconds", 1))
            .filter(|seconds| *seconds > 1)
            .into_iter()
            .for_each(|seconds| arguments.set("timeout", time(seconds)));
        Some(field(probe, "failureThreshold", 3))
            .filter(|count| *count != 3)
            .into_iter()
            .for_each(|count| arguments.set("threshold", count.min(100)));
        let timeout = |probe: &Yaml| {
            field(probe, "initialDelaySeconds", 0)
                + field(probe, "periodSeconds", 10) * field(probe, "failureThreshold", 3)
        };
        let grace =
            probes.iter().copied().filter(|probe| !is_empty(probe)).map(timeout).max().filter(|seconds| *seconds > 30);
        grace.into_iter().for_each(|seconds| arguments.set("grace", time(seconds.min(3600))));
        Some(enclose(function, &arguments.0, ")"))
    }

    /// Returns the sleep duration of the `preStop` hook.
    pub(super) fn drain_seconds(&self) -> Option<u32> {
        let stop = self.container.at("lifecycle.preStop");
        let command = stop.at("exec.command").as_list().iter().map(Yaml::as_text).collect::<Vec<_>>().join(" ");
        let slept = command
            .rsplit_once("sleep ")
            .filter(|(before, _)| !before.contains([';', '&']))
            .and_then(|(_, seconds)| seconds.parse().ok());
        number(stop.at("sleep.seconds")).or(slept)
    }

    pub(super) fn update(&mut self, rest: &mut SourceList) {
        let spec = self.workload.manifest.yaml.at("spec");
        let replicas = number(spec.at("replicas")).unwrap_or(1);
        let count = |name: &str| {
            let text = spec.at("strategy.rollingUpdate").at(name).as_text();
            let share = |percent: &str| {
                percent.parse::<u32>().ok().map(|percent| percent.saturating_mul(replicas).div_ceil(100))
            };
            // Live objects have the default filled in, so it is not an explicit choice.
            if text != "25%" { text.strip_suffix('%').map_or_else(|| text.parse().ok(), share) } else { None }
        };
        let mut arguments = SourceList::default();
        let is_at_once = spec.at("strategy.type").as_text() == "Recreate";
        let unavailable = if is_at_once { replicas.max(1) } else { count("maxUnavailable").unwrap_or(1) };
        let surge = count("maxSurge").unwrap_or(0).max((unavailable == 0).into());
        let has_volumes = rest.0.iter().any(|argument| argument.starts_with("volumes"));
        if unavailable != 1 && !has_volumes {
            arguments.set("max_unavailable", unavailable);
        }
        if surge > 0 && !has_volumes {
            arguments.set("max_surge", surge);
        }
        number(spec.at("minReadySeconds"))
            .filter(|seconds| *seconds > 1)
            .into_iter()
            .for_each(|seconds| arguments.set("healthy_for", time(seconds)));
        rest.group("update", "rolling(", &arguments.0, ")");
        match self.drain_seconds() {
            Some(seconds) => rest.set("drain", time(seconds)),
            None if !is_empty(self.container.at("lifecycle.preStop")) => self.note("skipped lifecycle.preStop"),
            None => {}
        }
        let annotation = |name: &str| {
            self.workload.template.at("metadata.annotations").get(&format!("prometheus.io/{name}")).map(Yaml::as_text)
        };
        let port = self
            .workload
            .exposure
            .ports
            .iter()
            .find(|own| Some(own.container_port.to_string().as_str()) == annotation("port"));
        if let Some(port) = port
            && annotation("scrape") == Some("true")
        {
            rest.set(
                "metrics",
                format!("http({}, port = {})", quote(annotation("path").unwrap_or("/metrics")), quote(&port.name)),
            );
        }
    }
}
