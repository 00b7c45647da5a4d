use std::fmt::Display;

use super::Check;
use crate::{Autoscale, Bounds, LoadTarget, Millis, Name, Service, Unit};

/// The maximum number of custom metrics in a target.
const MAX_METRICS: usize = 4;
/// The longest name of such a metric.
const MAX_NAME: usize = 128;

impl Check<'_> {
    /// Checks the horizontal autoscaling settings.
    pub(super) fn autoscale(&mut self, path: &str, service: &Service) {
        let Some(Autoscale { min, max, idle, target, scale_down_delay, day, recommend, .. }) = &service.autoscale
        else {
            return;
        };
        let at = format!("{path}.replicas");
        if *min == 0 || idle.is_some() && *min != 1 {
            self.report(&at, format!("min is {min}, but a spec declares scale to zero with `idle` and a min of 1"));
        }
        if let Some(idle) = idle {
            if !(Millis::new(1_000)..=Autoscale::DAY).contains(idle) {
                self.report(&at, format!("idle is {idle}, but must be from 1s to 24h"));
            }
            if *recommend {
                self.report(&at, "mode = \"recommend\" changes nothing, so it cannot scale to zero").help =
                    Some("remove mode, or write min = 1".into());
            }
        }
        if max < min || *max > Service::MAX_REPLICAS {
            self.report(&at, format!("max is {max}, but must be from min ({min}) to {}", Service::MAX_REPLICAS));
        }
        let is_stateful = service.unit.own_volumes().next().is_some();
        if service.standby.is_some() {
            self.report(&at, "a service that has a standby, or shares a volume with one, cannot be autoscaled").help =
                Some("set a fixed replica count".into());
        } else if service.daemon || service.unit.is_singleton() || is_stateful && *max > 1 {
            self.report(&at, "daemons, singletons and stateful services cannot be autoscaled horizontally").help =
                Some("set a fixed replica count; one with local volumes may also have auto(min = 0, max = 1)".into());
        }
        if !(Millis::new(1_000)..=Millis::new(3_600_000)).contains(scale_down_delay) {
            self.report(&at, format!("scale_down_delay is {scale_down_delay}, but must be from 1s to 1h"));
        }
        self.day(&at, *day);
        self.load_target(&at, target, service);
    }

    /// Checks the vertical autoscaling settings.
    pub(super) fn autosize(&mut self, path: &str, unit: &Unit) {
        let Some(auto) = &unit.autosize else { return };
        let cpu = format!("{path}.cpu");
        let memory = format!("{path}.memory");
        self.day(if auto.cpu.is_some() { &cpu } else { &memory }, auto.day);
        self.bounds(&cpu, auto.cpu, unit.cpu);
        self.bounds(&memory, auto.memory, unit.memory);
        if let Some(bounds) = auto.memory.filter(|bounds| bounds.min < unit.memory) {
            self.check_min_memory(&memory, bounds.min, "too little to run a process");
        }
        if unit.run.is_proxy() {
            self.report(path, "proxies cannot be autoscaled vertically");
        }
    }

    fn bounds<T: Ord + Copy + Default + Display>(&mut self, at: &str, bounds: Option<Bounds<T>>, start: T) {
        let Some(Bounds { min, max, .. }) = bounds else { return };
        if min == T::default() {
            self.report(at, "min must be greater than 0");
        } else if max < min {
            self.report(at, format!("max is {max}, but must be at least min ({min})"));
        } else if !(min..=max).contains(&start) {
            self.report(at, format!("start is {start}, but must be from min ({min}) to max ({max})"));
        }
    }

    fn day(&mut self, at: &str, day: Millis) {
        if !(Millis::new(10_000)..=Autoscale::DAY).contains(&day) || !day.get().is_multiple_of(1_000) {
            self.report(at, format!("day is {day}, but must be whole seconds from 10s to 24h"));
        }
    }

    fn load_target(&mut self, at: &str, target: &LoadTarget, service: &Service) {
        let LoadTarget { cpu, requests, latency, slo, metrics, queries: _ } = target;
        if *target == LoadTarget::default() {
            self.report(at, "the target is empty").help = Some("write target = {\"cpu\": 0.7}".into());
        }
        if let Some(cpu) = cpu.filter(|cpu| f64::from(*cpu) > 1.0) {
            self.report(at, format!("the cpu target is {cpu}, but must be a fraction of the service's cpu")).help =
                Some("write 0.7 for 70 %".into());
        }
        if cpu.is_some() && service.unit.cpu.millis() == 0 {
            self.report(at, "the cpu target is a fraction of the service's cpu, which is 0");
        }
        if cpu.is_some() && service.unit.auto_cpu().is_some() {
            self.report(at, "the cpu target is a fraction of the service's cpu, which auto() changes as well").help =
                Some("give the service a fixed cpu, or scale on another target, such as \"requests\"".into());
        }
        if latency.is_some_and(|latency| latency.get() == 0) {
            self.report(at, "the latency target must be greater than 0ms");
        }
        let is_name = |name: &String| {
            (1..=MAX_NAME).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_:".contains(&byte))
        };
        if metrics.len() > MAX_METRICS || !metrics.keys().all(is_name) {
            self.report(
                at,
                format!("a target may have at most {MAX_METRICS} custom metrics, each named without labels"),
            );
        }
        if service.metrics.is_none() && (requests.is_some() || latency.is_some() || !metrics.is_empty()) {
            self.report(at, "targets other than \"cpu\" require a metrics endpoint").help =
                Some("add metrics = http(\"/metrics\", port = \"http\")".into());
        }
        let Some(slo) = slo else { return };
        match service.objectives.get(slo) {
            None => {
                let help = self.suggestion(slo.as_str(), service.objectives.keys().map(Name::as_str));
                self.report(at, format!("the service has no SLO {:?}", slo.as_str())).help = help;
            }
            Some(objective) if objective.latency.is_none() => {
                self.report(
                    at,
                    format!("cannot scale on SLO {slo}: it has no latency threshold, and more replicas only help with slow responses"),
                );
            }
            Some(_) => {}
        }
    }
}
