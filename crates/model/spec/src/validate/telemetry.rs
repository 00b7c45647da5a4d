use std::collections::BTreeMap;

use super::Check;
use crate::{AlertReceiver, EmailReceiver, Millis, Name, Objective, Service, Telemetry, is_reserved_secret};

/// The maximum number of receivers of alerts, and the maximum number of recipients of one e-mail.
const MAX_RECEIVERS: usize = 16;
/// The longest path, name of a metric, or address.
const MAX_TEXT: usize = 256;

impl Check<'_> {
    /// Checks the metrics, the deadline and the objectives of a service.
    pub(super) fn monitoring(&mut self, path: &str, service: &Service) {
        if let Some(metrics) = &service.metrics {
            let at = format!("{path}.metrics");
            if !service.unit.ports.contains_key(&metrics.port) {
                let help = self.suggestion(metrics.port.as_str(), service.unit.ports.keys().map(Name::as_str));
                self.unknown_port(&at, &metrics.port).help = help;
            }
            if !metrics.path.starts_with('/') || !is_word(&metrics.path) || metrics.path.contains(['?', '#']) {
                self.report(
                    &at,
                    "the metrics path must start with \"/\", be at most 256 bytes, and have no whitespace or query",
                );
            }
            let is_name = |name: &str| {
                is_word(name) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_:".contains(&byte))
            };
            if !metrics.request_metric.as_deref().is_none_or(is_name) {
                self.report(
                    format!("{path}.request_metric"),
                    "a metric name must be at most 256 letters, digits and \"_\"",
                );
            }
        }
        let help = "add metrics = http(\"/metrics\", port = \"http\")";
        if service.deadline.is_some() && service.metrics.is_none() {
            self.report(format!("{path}.deadline"), "a deadline requires a metrics endpoint").help = Some(help.into());
        }
        if let Some(sender) = &service.deadline_from {
            let at = format!("{path}.deadline_from");
            self.find_or_report(&at, &sender.clone().into());
            if service.deadline.is_none() {
                self.report(at, "deadline_from needs a deadline");
            }
        }
        let at = format!("{path}.name");
        let latencies = service.objectives.values().filter_map(|objective| objective.latency);
        if latencies.chain(service.deadline).any(|limit| limit.get() == 0) {
            self.report(&at, "deadlines and latency thresholds must be greater than 0s");
        }
        for (name, objective) in &service.objectives {
            if objective.latency.is_some() && service.metrics.is_none() {
                self.report(&at, format!("the latency threshold of SLO {name} requires a metrics endpoint")).help =
                    Some(help.into());
            }
            if !(Objective::MIN_WINDOW..=Objective::MAX_WINDOW).contains(&objective.window) {
                self.report(&at, format!("the window of SLO {name} must be from 1h to 30d"));
            }
        }
        if service.objectives.len() > Objective::MAX_PER_SERVICE {
            self.report(&at, format!("{} SLOs; the limit is {}", service.objectives.len(), Objective::MAX_PER_SERVICE));
        }
    }

    /// Limits the number of SLOs. The fleet has a separate quota, and no namespace can exhaust the shared one.
    fn count_objectives(&mut self) {
        let mut counts: BTreeMap<Option<&str>, usize> = BTreeMap::new();
        for (name, service) in &self.spec.services {
            let own = service.objectives.values().filter(|objective| !objective.inherited);
            *counts.entry(name.namespace()).or_default() += own.count();
        }
        let for_stacks: Vec<&Objective> = self.spec.stack_objectives.values().flat_map(BTreeMap::values).collect();
        if for_stacks.iter().any(|slo| !(Objective::MIN_WINDOW..=Objective::MAX_WINDOW).contains(&slo.window)) {
            self.report("stack_objectives", "the window of an SLO must be from 1h to 30d");
        }
        let fleet = counts.remove(&None).unwrap_or(0) + for_stacks.len();
        let mut limits = vec![
            ("the services without a namespace have".to_owned(), fleet, Objective::MAX_TOTAL),
            ("all namespaces together have".to_owned(), counts.values().sum(), Objective::MAX_TOTAL),
        ];
        let of_one = |(namespace, count): (Option<&str>, usize)| {
            (format!("the namespace {} has", namespace.unwrap_or_default()), count, Objective::MAX_PER_NAMESPACE)
        };
        limits.extend(counts.into_iter().map(of_one));
        for (owner, count, max) in limits.into_iter().filter(|(_, count, max)| count > max) {
            self.report("services", format!("{owner} {count} SLOs; the limit is {max}"));
        }
    }

    /// Rejects a spec that would leak a server-only secret to a workload or an external endpoint.
    fn reserved_secret(&mut self) {
        let spec = self.spec;
        let services = spec.services.values().filter(|service| service.namespace.is_none());
        let gateways = services.clone().flat_map(Service::ingress_secrets);
        let jobs = spec.jobs.values().filter(|job| job.namespace.is_none()).map(|job| &job.unit);
        let units = services.map(|service| &service.unit).chain(jobs).flat_map(|unit| unit.secret_names());
        let sinks =
            spec.log_sinks.values().filter(|sink| sink.namespace.is_none()).flat_map(|sink| sink.secret_names());
        let own = spec.telemetry.iter().flat_map(|telemetry| telemetry.secrets()).cloned();
        if let Some(name) = units.chain(gateways).chain(sinks).chain(own).find(is_reserved_secret) {
            self.report("cluster", format!("secret {name} is reserved for the servers"));
        }
    }

    /// Checks the settings of the whole cluster.
    pub(super) fn telemetry(&mut self) {
        self.count_objectives();
        self.reserved_secret();
        let Some(Telemetry { interval, export, prometheus, alerts, dead_mans_switch }) = self.spec.telemetry.as_deref()
        else {
            return;
        };
        if !(Millis::new(1_000)..=Millis::new(300_000)).contains(interval) {
            self.report("telemetry.interval", format!("{interval} is out of range: must be from 1s to 5m"));
        }
        export.iter().for_each(|endpoint| self.endpoint("telemetry.export", endpoint));
        prometheus.iter().for_each(|endpoint| self.endpoint("telemetry.prometheus", endpoint));
        dead_mans_switch.iter().for_each(|endpoint| self.endpoint("telemetry.dead_mans_switch", endpoint));
        if alerts.len() > MAX_RECEIVERS {
            self.report("telemetry.alerts", format!("{} receivers; the limit is {MAX_RECEIVERS}", alerts.len()));
        }
        for receiver in alerts {
            match receiver {
                AlertReceiver::Webhook { endpoint } => self.endpoint("telemetry.alerts", endpoint),
                AlertReceiver::Email(email) => self.email(email),
                AlertReceiver::Command { command } => {
                    if !command
                        .first()
                        .is_some_and(|name| is_word(name) && !name.contains('/') && !name.starts_with('.'))
                    {
                        self.report("telemetry.alerts", "an alert command must be a file name without a directory")
                            .help = Some("install the executable in /etc/icefield/alerts on each server".into());
                    }
                }
            }
        }
    }

    fn email(&mut self, EmailReceiver { to, sender, server, .. }: &EmailReceiver) {
        let at = "telemetry.alerts";
        for address in to.iter().chain([sender]) {
            if !is_word(address)
                || !address.split_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty())
            {
                self.report(at, format!("{address:?} is not an e-mail address"));
            }
        }
        if !(1..=MAX_RECEIVERS).contains(&to.len()) {
            self.report(at, format!("an e-mail has 1 to {MAX_RECEIVERS} recipients"));
        }
        // The message does not repeat the URL, because that may contain a password.
        if !is_word(server)
            || server.contains('@')
            || !["smtp://", "smtps://"].iter().any(|start| server.starts_with(start))
        {
            self.report(at, "the mail server must be a URL without credentials, like \"smtps://mail.example.org\"")
                .help = Some("give the user and the password as login = secret(\"…\")".into());
        }
    }
}

fn is_word(text: &str) -> bool {
    (1..=MAX_TEXT).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}
