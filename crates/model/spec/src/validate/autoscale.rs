use std::fmt::Display;

use super::Check;
use crate::{Autoscale, Bounds, LoadTarget, Millis, Name, Service, Unit};

/// The most own metrics in a target.
const MAX_METRICS: usize = 4;
/// The longest name of such a metric.
const MAX_NAME: usize = 128;

impl Check<'_> {
    /// Checks the settings by which the cluster chooses the number of replicas.
    pub(super) fn autoscale(&mut self, path: &str, service: &Service) {
        let Some(Autoscale { min, max, target, scale_down_delay, day, .. }) = &service.autoscale else { return };
        let at = format!("{path}.replicas");
        if *min == 0 {
            self.report(&at, "min is 0, and a service without replicas has no load to measure").help =
                Some("write min = 1".into());
        }
        if max < min || *max > Service::MAX_REPLICAS {
            self.report(&at, format!("max is {max}, and must be from min ({min}) to {}", Service::MAX_REPLICAS));
        }
        if service.daemon || service.unit.is_singleton() || service.unit.is_pinned() {
            self.report(
                &at,
                "the replicas of a daemon, a singleton or a service with data cannot come and go with the load",
            )
            .help = Some("give it a fixed number".into());
        }
        if !(Millis::new(1_000)..=Millis::new(3_600_000)).contains(scale_down_delay) {
            self.report(&at, format!("scale_down_delay is {scale_down_delay}, and must be from 1s to 1h"));
        }
        self.day(&at, *day);
        self.load_target(&at, target, service);
    }

    /// Checks the settings by which the cluster chooses the size of replicas.
    pub(super) fn autosize(&mut self, path: &str, unit: &Unit) {
        let Some(auto) = &unit.autosize else { return };
        let cpu = format!("{path}.cpu");
        let memory = format!("{path}.memory");
        self.day(if auto.cpu.is_some() { &cpu } else { &memory }, auto.day);
        self.bounds(&cpu, auto.cpu, unit.cpu);
        self.bounds(&memory, auto.memory, unit.memory);
        if let Some(bounds) = auto.memory.filter(|bounds| bounds.min < unit.memory) {
            self.tiny_memory(&memory, bounds.min, "no program can run in that");
        }
        if unit.run.is_proxy() {
            self.report(path, "a proxy has a fixed size");
        }
    }

    fn bounds<T: Ord + Copy + Default + Display>(&mut self, at: &str, bounds: Option<Bounds<T>>, start: T) {
        let Some(Bounds { min, max, .. }) = bounds else { return };
        if min == T::default() {
            self.report(at, "min is 0, and must be more");
        } else if max < min {
            self.report(at, format!("max is {max}, and must be at least min ({min})"));
        } else if !(min..=max).contains(&start) {
            self.report(at, format!("start is {start}, and must be from min ({min}) to max ({max})"));
        }
    }

    fn day(&mut self, at: &str, day: Millis) {
        if !(Millis::new(10_000)..=Autoscale::DAY).contains(&day) || !day.get().is_multiple_of(1_000) {
            self.report(at, format!("day is {day}, and must be whole seconds from 10s to 24h"));
        }
    }

    fn load_target(&mut self, at: &str, target: &LoadTarget, service: &Service) {
        let LoadTarget { cpu, requests, latency, slo, metrics } = target;
        if *target == LoadTarget::default() {
            self.report(at, "the target is empty").help = Some("write target = {\"cpu\": 0.7}".into());
        }
        if let Some(cpu) = cpu.filter(|cpu| f64::from(*cpu) > 1.0) {
            self.report(at, format!("the target for cpu is {cpu}, but it is a share of the service's cpu")).help =
                Some("write 0.7 for 70 %".into());
        }
        if cpu.is_some() && service.unit.cpu.millis() == 0 {
            self.report(at, "the target for cpu is a share of the service's cpu, which is 0");
        }
        if cpu.is_some() && service.unit.auto_cpu().is_some() {
            self.report(at, "the target for cpu is a share of the service's cpu, which auto() changes as well").help =
                Some("give it a fixed cpu, or another target, such as \"requests\"".into());
        }
        if latency.is_some_and(|latency| latency.get() == 0) {
            self.report(at, "no request is answered within 0ms");
        }
        let is_name = |name: &String| {
            (1..=MAX_NAME).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_:".contains(&byte))
        };
        if metrics.len() > MAX_METRICS || !metrics.keys().all(is_name) {
            self.report(at, format!("a target has at most {MAX_METRICS} own metrics, each named without labels"));
        }
        if service.metrics.is_none() && (requests.is_some() || latency.is_some() || !metrics.is_empty()) {
            self.report(at, "only the target \"cpu\" is measured without the service's own metrics").help =
                Some("declare where it serves them: metrics = http(\"/metrics\", port = \"http\")".into());
        }
        let Some(slo) = slo else { return };
        match service.objectives.get(slo) {
            None => {
                let help = self.suggestion(slo.as_str(), service.objectives.keys().map(Name::as_str));
                self.report(at, format!("the service has no objective {:?}", slo.as_str())).help = help;
            }
            Some(objective) if objective.latency.is_none() => {
                self.report(
                    at,
                    format!("the objective {slo} has no latency, and more replicas help only against slow answers"),
                );
            }
            Some(_) => {}
        }
    }
}
