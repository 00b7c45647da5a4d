//! Converts metrics to a required replica count.

use icefield_spec::{Level, LoadTarget, Service};

/// The maximum sampling interval, in seconds, for which requests are averaged over three samples.
const SHORT_STEP: u32 = 30;

/// The aggregated metrics of a service for one sampling interval. Missing metrics are `None`.
#[derive(Debug, Clone, Default)]
pub struct Reading {
    /// The sampling interval, in seconds.
    pub seconds: u32,
    /// The number of healthy replicas.
    pub healthy: Option<f32>,
    /// The CPU usage, in cores.
    pub cpu: Option<f32>,
    /// The number of requests.
    pub requests: Option<f32>,
    /// The number of requests that missed the target's latency SLO.
    pub slow: Option<f32>,
    /// The p99 latency, in seconds.
    pub latency: Option<f32>,
    /// The sums of the target's custom metrics, in order.
    pub metrics: Vec<Option<f32>>,
    /// The results of the target's queries, in order.
    pub queries: Vec<Option<f32>>,
}

/// One metric of a [`LoadTarget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// CPU utilization.
    Cpu,
    /// The request rate.
    Requests,
    /// Request latency.
    Latency,
    /// Compliance with a latency SLO.
    Slo,
    /// One of [`LoadTarget::metrics`], by its position.
    Metric(usize),
    /// One of [`LoadTarget::queries`], by its position.
    Query(usize),
}

impl Signal {
    /// Returns the display name.
    pub fn name(self, target: &LoadTarget) -> String {
        match self {
            Self::Cpu => "cpu".into(),
            Self::Requests => "requests".into(),
            Self::Latency => "latency".into(),
            Self::Slo => target.slo.iter().map(|slo| format!("SLO {slo}")).collect(),
            Self::Metric(at) => target.metrics.keys().nth(at).cloned().unwrap_or_default(),
            Self::Query(at) => target.queries.keys().nth(at).map(ToString::to_string).unwrap_or_default(),
        }
    }
}

/// The replica count required to serve a load.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Need {
    /// The fractional replica count; finite and non-negative.
    pub replicas: f32,
    /// The signal that requires the most replicas.
    pub signal: Signal,
    /// True if all signals were measured.
    pub is_complete: bool,
}

/// Converts a service's metric samples into required replica counts.
#[derive(Debug, Clone, Default)]
pub struct Meter {
    /// The request count, slow request count and duration of recent samples, newest first.
    recent: [[f32; 3]; 3],
}

impl Meter {
    /// Returns the replica count required by the next sample; `None` if no target metric has a plausible value.
    pub fn need(&mut self, service: &Service, target: &LoadTarget, reading: &Reading) -> Option<Need> {
        let plausible = |value: Option<f32>| value.filter(|value| (0.0..f32::INFINITY).contains(value));
        let requests = plausible(reading.requests);
        // A node's sample can miss its step and come with the next one, so single steps have gaps and doubles.
        if reading.seconds > SHORT_STEP {
            self.recent = Default::default();
        }
        self.recent.rotate_right(1);
        self.recent[0] = [requests.unwrap_or(0.0), plausible(reading.slow).unwrap_or(0.0), reading.seconds as f32];
        let [all, slow, seconds] = [0, 1, 2].map(|at| self.recent.iter().map(|step| step[at]).sum::<f32>());
        let per_replica = |sum: Option<f32>, level: Level| Some(plausible(sum)? / f64::from(level) as f32);
        let pressed = |ratio: Option<f32>| match requests? {
            0.0 => Some(0.0),
            _ => Some(latency_need(plausible(reading.healthy).filter(|healthy| *healthy > 0.0)?, plausible(ratio)?)),
        };
        let cores = service.unit.cpu.millis() as f32 / 1e3;
        let budget = target.slo.as_ref().and_then(|slo| service.objectives.get(slo)).map(|slo| slo.budget() as f32);
        let parts = [
            target.cpu.map(|level| (Signal::Cpu, per_replica(reading.cpu.map(|used| used / cores), level))),
            target.requests.map(|level| (Signal::Requests, per_replica(requests.map(|_| all / seconds), level))),
            target
                .latency
                .map(|limit| (Signal::Latency, pressed(reading.latency.map(|p99| p99 * 1e3 / limit.get() as f32)))),
            budget.map(|budget| (Signal::Slo, pressed(reading.slow.map(|_| slow / all / budget)))),
        ];
        let own = target.metrics.values().zip(&reading.metrics).enumerate();
        let own = own.map(|(at, (level, sum))| (Signal::Metric(at), per_replica(*sum, *level)));
        let queries = target.queries.values().zip(&reading.queries).enumerate();
        let queries = queries.map(|(at, (query, result))| (Signal::Query(at), per_replica(*result, query.per_replica)));
        let mut most = None::<(Signal, f32)>;
        let mut is_complete = true;
        for (signal, replicas) in parts.into_iter().flatten().chain(own).chain(queries) {
            match plausible(replicas) {
                Some(replicas) if most.is_none_or(|(_, most)| replicas > most) => most = Some((signal, replicas)),
                Some(_) => {}
                None => is_complete = false,
            }
        }
        // Clamp: a higher value would change no decision, and one bogus sample would outweigh weeks in a replay.
        let limit = (10.0 * service.max_replicas() as f32).max(1_000.0);
        most.map(|(signal, replicas)| Need { replicas: replicas.min(limit), signal, is_complete })
    }
}

/// Returns the need of replicas whose latency is `ratio` times the target. Latency does not fall in proportion to the replica count, so
/// this gives only a direction and a bounded step.
fn latency_need(healthy: f32, ratio: f32) -> f32 {
    match ratio {
        ..0.5 => (healthy * 0.8).min(healthy - 1.0).max(0.0),
        ..=1.0 => healthy,
        _ => healthy * ratio.clamp(1.2, 2.0),
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Bytes, Millis, Objective, Run, Unit};

    use super::*;

    fn need(target: &LoadTarget, readings: &[Reading]) -> Option<(f32, Signal, bool)> {
        let mut service = Service::new(1, Unit::new(Run::Mesh {}, "500m".parse().unwrap(), Bytes::new(1)));
        let fast = Objective {
            inherited: false,
            objective: 99.0.try_into().unwrap(),
            latency: Some(Millis::new(1)),
            window: Objective::MAX_WINDOW,
        };
        service.objectives.insert("fast".parse().unwrap(), fast);
        let mut meter = Meter::default();
        let needs = Vec::from_iter(readings.iter().map(|reading| meter.need(&service, target, reading)));
        needs[needs.len() - 1].map(|need| ((need.replicas * 100.0).round() / 100.0, need.signal, need.is_complete))
    }

    fn reading(requests: f32) -> Reading {
        Reading { seconds: 10, healthy: Some(4.0), requests: Some(requests), ..Reading::default() }
    }

    #[test]
    fn highest_signal_wins_and_implausible_values_are_ignored() {
        let level = |number: f64| Level::try_from(number).unwrap();
        let metrics = [("queue".into(), level(10.0))].into();
        let target =
            LoadTarget { cpu: Some(level(0.5)), requests: Some(level(20.0)), metrics, ..LoadTarget::default() };
        let with = |cpu, queue| [Reading { cpu: Some(cpu), metrics: vec![Some(queue)], ..reading(600.0) }];
        assert_eq!(need(&target, &with(1.0, 5.0)), Some((4.0, Signal::Cpu, true)));
        assert_eq!(need(&target, &with(0.1, 70.0)), Some((7.0, Signal::Metric(0), true)));
        assert_eq!(need(&target, &with(f32::NAN, -5.0)), Some((3.0, Signal::Requests, false)));
        assert_eq!(need(&target, &[reading(f32::INFINITY)]), None);
        assert_eq!(need(&target, &[600.0, 0.0, 1_200.0].map(reading)).unwrap().0, 3.0, "a late sample is no burst");
    }

    #[test]
    fn high_latency_at_most_doubles_the_replicas() {
        let target = LoadTarget { latency: Some(Millis::new(100)), ..LoadTarget::default() };
        let at = |p99| need(&target, &[Reading { latency: Some(p99), ..reading(50.0) }]).unwrap().0;
        assert_eq!([0.01, 0.08, 0.15, 60.0].map(at), [3.0, 4.0, 6.0, 8.0]);
        assert_eq!(need(&target, &[reading(0.0)]).unwrap().0, 0.0);
        let target = LoadTarget { slo: "fast".parse().ok(), ..LoadTarget::default() };
        let with = |slow| need(&target, &[Reading { slow: Some(slow), ..reading(1_000.0) }]).unwrap().0;
        assert_eq!([0.0, 8.0, 15.0].map(with), [3.0, 4.0, 6.0]);
    }
}
