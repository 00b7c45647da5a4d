//! The responses about forecasts and replays.

use std::sync::atomic::Ordering;

use icefield_api::{ErrorCode, ExpectedLoad, Forecast, PastLoad, Replay, SCHEMA, ScalingPolicy, ScalingRule};
use icefield_autoscale::{Observation, Profile, Replayer, Trace, propose, seconds};
use icefield_cluster::State;
use icefield_spec::{Autoscale, Millis, Service, ServiceName, Timestamp};

use super::Autoscaler;
use super::load::LoadHistory;
use crate::error::ApiError;
use crate::monitoring::{Monitoring, now};

/// The number of forecast buckets per day.
const BUCKETS_PER_DAY: u32 = 36;
/// The maximum number of changes in a forecast.
const MAX_CHANGES: usize = 12;

fn timestamp(time: u32) -> Timestamp {
    Timestamp::from_millis(u64::from(time) * 1_000)
}

fn millis(seconds: u32) -> Millis {
    Millis::new(u64::from(seconds) * 1_000)
}

impl Monitoring {
    /// Returns the policy that sets a service's replica count; `None` if it is fixed or pinned, or this server is not the leader.
    pub(crate) fn scaling_policy(&self, state: &State, service: &ServiceName) -> Option<ScalingPolicy> {
        let autoscalers = self.autoscalers.lock();
        let autoscaler = autoscalers.get(service)?;
        (!autoscaler.auto.recommend && state.scales.get(service).is_none()).then(|| autoscaler.policy())
    }
}

/// Returns the forecast for a service.
pub(crate) async fn forecast(
    monitoring: &Monitoring,
    name: ServiceName,
    service: Service,
) -> Result<Forecast, ApiError> {
    let Some(auto) = &service.autoscale else {
        let message = format!(
            "{name} has a fixed number of replicas; `icefield service replay {name}` shows what auto() would do"
        );
        return Err(ApiError::new(ErrorCode::Conflict, message));
    };
    let autoscaler =
        monitoring.autoscalers.lock().get(&name).filter(|autoscaler| autoscaler.matches_service(&service)).cloned();
    let autoscaler = autoscaler.unwrap_or_else(|| Autoscaler::new(&service, auto));
    let time = now(&monitoring.context);
    let step = monitoring.step.load(Ordering::Relaxed);
    let response = monitoring.history.read(move |history| {
        let auto = &autoscaler.auto;
        let lessons = &autoscaler.lessons;
        let day = seconds(autoscaler.auto.day);
        let loads = LoadHistory::read(history, (&name, &service, auto), 1, (time, step))?;
        let parts = |from: u32| {
            (0..BUCKETS_PER_DAY)
                .map(move |part| [part, part + 1].map(|part| from.saturating_add(part * day / BUCKETS_PER_DAY)))
        };
        // A part that is shorter than a step has the value of the step that it is in.
        let highest = |trace: &Trace, [from, to]: [u32; 2]| {
            trace.between(from.saturating_sub(trace.step - 1), to.max(from + 1)).measured().reduce(f32::max)
        };
        let past = parts(time.saturating_sub(day)).map(|part| PastLoad {
            at: timestamp(part[0]),
            need: highest(&loads.needs, part),
            healthy: highest(&loads.healthy, part),
        });
        let future = lessons
            .profile
            .as_ref()
            .map(|profile| (expected_trace(profile, autoscaler.need, (time, step), day), profile.band));
        let expected = future.iter().flat_map(|(trace, band)| {
            parts(time).map(move |part| {
                let need = highest(trace, part).unwrap_or(0.0);
                ExpectedLoad { at: timestamp(part[0]), need, band: band.map(|error| (need + error).max(0.0)) }
            })
        });
        Ok(Forecast {
            schema: SCHEMA,
            replicas: service.replicas,
            proposed: autoscaler.proposed,
            need: autoscaler.need,
            blocker: autoscaler.blocker.map(|(blocker, _)| blocker),
            policy: autoscaler.policy(),
            start: millis(lessons.start),
            forecasts: autoscaler.scaler.forecasts(auto, lessons, step),
            judged: autoscaler.scaler.accuracy.judged,
            too_high: autoscaler.scaler.accuracy.too_high,
            past: past.collect(),
            expected: expected.collect(),
            changes: future
                .iter()
                .flat_map(|(trace, _)| changes(&autoscaler, trace, autoscaler.proposed.unwrap_or(service.replicas)))
                .take(MAX_CHANGES)
                .collect(),
            autoscale: auto.clone(),
            service: name,
        })
    });
    response.await
}

/// Returns the forecast demand for the `day` after `now`.
fn expected_trace(profile: &Profile, need: Option<f32>, (now, step): (u32, u32), day: u32) -> Trace {
    let today = (now, need.unwrap_or_else(|| profile.baseline(now)));
    Trace {
        start: now,
        step,
        needs: (0..day).step_by(step as usize).map(|ahead| profile.expected(today, ahead)).collect(),
    }
}

/// Returns the maximum number of replicas that a service with `replicas` is expected to have within `ahead` seconds.
pub(in crate::monitoring) fn max_replicas(autoscaler: &Autoscaler, replicas: u32, time: (u32, u32), ahead: u32) -> u32 {
    let Some(profile) = &autoscaler.lessons.profile else { return replicas };
    let trace = expected_trace(profile, autoscaler.need, time, ahead.min(seconds(autoscaler.auto.day)));
    changes(autoscaler, &trace, replicas).map(|(_, replicas)| replicas).fold(replicas, u32::max)
}

/// Returns the changes that the service's scaler would make for `trace`.
fn changes(autoscaler: &Autoscaler, trace: &Trace, mut replicas: u32) -> impl Iterator<Item = (Timestamp, u32)> {
    let mut scaler = autoscaler.scaler.clone();
    let change = move |(at, need): (usize, &f32)| {
        let now = trace.time(at);
        let seen = Observation { now, step: trace.step, replicas, unhealthy: 0, need: Some(*need), may_shrink: true };
        let (next, _) = scaler.decide(&autoscaler.auto, &autoscaler.lessons, seen);
        (std::mem::replace(&mut replicas, next) != next).then(|| (timestamp(now), next))
    };
    trace.needs.iter().enumerate().filter_map(change)
}

/// Replays the last `days` of a service's load against each autoscaling rule.
pub(crate) async fn replay(
    monitoring: &Monitoring,
    name: ServiceName,
    service: Service,
    days: u32,
) -> Result<Replay, ApiError> {
    let baseline = || {
        Autoscale::new(
            service.replicas.clamp(1, 2),
            service.replicas.saturating_mul(4).clamp(10, Service::MAX_REPLICAS),
        )
    };
    let auto = service.autoscale.clone().unwrap_or_else(baseline);
    let time = now(&monitoring.context);
    let step = monitoring.step.load(Ordering::Relaxed);
    let response = monitoring.history.read(move |history| {
        let LoadHistory { needs, start, .. } =
            LoadHistory::read(history, (&name, &service, &auto), days, (time, step))?;
        let peak = || auto.clamp(needs.measured().fold(0.0, f32::max).ceil() as u32);
        let fixed = if service.autoscale.is_some() { peak() } else { service.replicas };
        let budget = service.error_budget();
        let replayer = Replayer { trace: &needs, auto: &auto, start, fixed, budget };
        let outcomes = ScalingRule::ALL.map(|rule| replayer.run(rule));
        Ok(Replay {
            schema: SCHEMA,
            service: name,
            autoscale: auto,
            fixed,
            measured: millis(needs.step.saturating_mul(needs.measured().count() as u32)),
            start: millis(start),
            budget,
            proposed: propose(&outcomes, budget),
            outcomes: outcomes.into(),
        })
    });
    response.await
}
