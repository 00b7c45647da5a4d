//! The leader's averages of the traffic between services, and the changes that are worth recording.

use std::collections::BTreeMap;

use icefield_spec::{Flow, ServiceIndex, ServiceName, Spec};

use crate::State;

/// The time constant of the exponential moving average, in history steps.
const DECAY_STEPS: f64 = 30.0;
/// The minimum rate of a recorded flow, in bytes per second. It is worth one point in the placement score.
const MIN_RATE: f64 = (1 << 20) as f64;
/// The cap on the rate per replica of the smaller service. It is half of what outweighs a spread preference.
const MAX_RATE: f64 = 64.0 * MIN_RATE;
/// The factor by which a rate must differ from the recorded one to be recorded again.
const MIN_CHANGE_FACTOR: f64 = 1.5;
/// The maximum number of recorded flows, and of changes per step.
const MAX_FLOWS: usize = 20_000;
const MAX_CHANGES: usize = 1_000;

/// The average bytes per second of each caller with each service.
#[derive(Debug, Default)]
pub struct TrafficAverages(BTreeMap<(ServiceName, ServiceName), f64>);

impl TrafficAverages {
    /// Adds the flows that nodes have reported in one step of the history. Returns the changes for [`crate::Command::Traffic`].
    pub fn step(&mut self, state: &State, reported: Vec<Flow>) -> Vec<Flow> {
        let mut sums = BTreeMap::new();
        for Flow { caller, service, rate } in reported {
            *sums.entry((caller, service)).or_default() += rate as f64;
        }
        let mut recorded = BTreeMap::new();
        for (caller, partners) in state.traffic.iter() {
            recorded
                .extend(partners.iter().map(|(service, rate)| ((caller.clone(), service.clone()), rate.get() as f64)));
        }
        // A new leader continues from the recorded rates.
        for pair in recorded.keys().chain(sums.keys()) {
            self.0.entry(pair.clone()).or_insert_with(|| recorded.get(pair).copied().unwrap_or(0.0));
        }
        if self.0.is_empty() {
            return Vec::new();
        }
        let spec = if state.measures_traffic() { state.spec.as_deref() } else { None };
        let index = ServiceIndex::of(spec.into_iter().flat_map(|spec| spec.services.keys()));
        let mut changes = Vec::new();
        let mut room = MAX_FLOWS.saturating_sub(recorded.len());
        self.0.retain(|pair, average| {
            let most = spec.and_then(|spec| limit(spec, &index, &pair.0, &pair.1)).unwrap_or(0.0);
            let now: f64 = sums.get(pair).copied().unwrap_or(0.0);
            *average = (*average + (now.min(most) - *average) / DECAY_STEPS).min(most);
            let rate = match recorded.get(pair) {
                None if *average >= MIN_RATE && room > 0 => {
                    room -= 1;
                    Some(*average)
                }
                Some(_) if *average < MIN_RATE / MIN_CHANGE_FACTOR => Some(0.0),
                Some(before) if *average > before * MIN_CHANGE_FACTOR || *average < before / MIN_CHANGE_FACTOR => {
                    Some(*average)
                }
                _ => None,
            };
            changes.extend(rate.map(|rate| Flow {
                caller: pair.0.clone(),
                service: pair.1.clone(),
                rate: rate as u64,
            }));
            *average >= MIN_RATE / 1_024.0 || recorded.contains_key(pair)
        });
        changes.truncate(MAX_CHANGES);
        changes
    }
}

/// Returns the cap on the traffic between two services, in bytes per second; `None` if their traffic does not count.
///
/// A node may lie, and traffic pulls the called service towards its caller. So it counts only where the caller's author could have declared
/// it: within one namespace, and for a service that the caller uses. Daemons are on every node anyway.
fn limit(spec: &Spec, index: &ServiceIndex<'_>, caller: &ServiceName, called: &ServiceName) -> Option<f64> {
    let one = spec.services.get(caller)?;
    let other = spec.mesh_member(called)?;
    let is_used =
        || one.unit.peers().iter().any(|used| index.find(used, caller.namespace()).is_ok_and(|found| found == called));
    let counts = caller != called && one.namespace == other.namespace && !one.daemon && !other.daemon && is_used();
    counts.then(|| MAX_RATE * f64::from(one.replicas.min(other.replicas)))
}
