//! Readiness and liveness checks as the probes of a container.

use icefield_platforms::workload::{Variables, listening_ports};
use icefield_spec::{CheckTls, Health, HttpCheck, HttpMethod, Probe, Unit};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::pod::PodBuilder;
use super::{Compiler, int, non_empty, seconds};

impl Compiler<'_> {
    pub(super) fn probes(&mut self, unit: &Unit, variables: &Variables, pod: &mut PodBuilder) {
        if unit.active.is_some() {
            self.findings.reject("active", "standbys would get traffic");
        }
        if unit.store.as_ref().is_some_and(icefield_spec::Store::is_replicated) {
            self.findings.reject("store", "nothing would decide which replica creates the data");
        }
        pod.container.readiness_probe = unit.health.as_ref().map(|check| self.probe("health", check, unit, variables));
        let Some(liveness) = &unit.liveness else { return };
        let probe = self.probe("liveness", liveness, unit, variables);
        let period = seconds(liveness.interval).max(1);
        let attempts = Some(((seconds(liveness.grace) + period - 1) / period).max(1));
        pod.container.startup_probe = Some(core::Probe { failure_threshold: attempts, ..probe.clone() });
        pod.container.liveness_probe = Some(probe);
    }

    fn probe(&mut self, setting: &'static str, check: &Health, unit: &Unit, variables: &Variables) -> core::Probe {
        let Health { probe, interval, timeout, threshold, grace: _ } = check;
        let is_fractional = [interval, timeout].iter().any(|time| !time.get().is_multiple_of(1000));
        self.findings.differ([(is_fractional, setting, "durations are rounded up to whole seconds")]);
        let port = probe.port().and_then(|port| listening_ports(unit).get(port).copied()).map_or(0, i32::from);
        core::Probe {
            period_seconds: Some(seconds(*interval).max(1)),
            timeout_seconds: Some(seconds(*timeout).max(1)),
            failure_threshold: Some(int(*threshold)),
            ..self.handler(probe, port, variables)
        }
    }

    fn handler(&mut self, probe: &Probe, port: i32, variables: &Variables) -> core::Probe {
        let tcp_socket = Some(core::TCPSocketAction { port: IntOrString::Int(port), host: None });
        match probe {
            Probe::Http { path, http, port: _ } => {
                let HttpCheck { method, headers, tls, status, contains, follow: _ } = &**http;
                self.findings.differ([
                    (*method != HttpMethod::Get, "http(method)", "the probe always uses GET"),
                    (!status.is_empty(), "http(status)", "any status from 200 to 399 passes"),
                    (contains.is_some(), "http(contains)", "the response body is not checked"),
                    (*tls == Some(CheckTls::Verified), "http(tls)", "the certificate is not verified"),
                ]);
                let headers =
                    headers.iter().map(|(name, value)| core::HTTPHeader { name: name.clone(), value: value.clone() });
                let action = core::HTTPGetAction {
                    path: Some(path.clone()),
                    port: IntOrString::Int(port),
                    scheme: tls.map(|_| "HTTPS".into()),
                    http_headers: non_empty(headers.collect()),
                    ..Default::default()
                };
                core::Probe { http_get: Some(action), ..Default::default() }
            }
            Probe::Grpc { tls: Some(_), .. } => {
                self.findings.differs("grpc(tls)", "falls back to a TCP probe");
                core::Probe { tcp_socket, ..Default::default() }
            }
            Probe::Grpc { service, host, .. } => {
                self.findings.differ([(host.is_some(), "grpc(host)", "the probe sends the pod IP as its Host header")]);
                let service = (!service.is_empty()).then(|| service.clone());
                core::Probe { grpc: Some(core::GRPCAction { port, service }), ..Default::default() }
            }
            Probe::Tcp { .. } => core::Probe { tcp_socket, ..Default::default() },
            Probe::Exec { command } => {
                let command: Vec<String> = command.iter().map(|word| variables.expand(word)).collect();
                if command.iter().any(|word| word.replace("$$", "").contains("$(")) {
                    let reason =
                        "the kubelet does not expand secrets and ICEFIELD_… in probe arguments; use a shell and $$NAME";
                    self.findings.reject("command()", reason);
                }
                core::Probe { exec: Some(core::ExecAction { command: Some(command) }), ..Default::default() }
            }
        }
    }
}
