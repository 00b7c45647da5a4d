//! Load-balancing weights for a service's replicas.

use icefield_api::{RiskLevel, RolloutPhase, RolloutState};
use icefield_plan::Endpoint;
use icefield_spec::ServiceName;

use crate::State;

/// The weight of a replica with an even share.
const EVEN_WEIGHT: f64 = 10_000.0;
/// The maximum weight of a replica, as a multiple of an even share.
const HEADROOM: f64 = 2.0;

/// Sets the endpoint weights of `service`, if a canary has a traffic share or at-risk nodes are avoided.
pub(super) fn set_endpoint_weights(state: &State, service: &ServiceName, endpoints: &mut [Endpoint]) {
    let canary = canary_shares(state, service, endpoints);
    if canary.is_none() && endpoints.iter().all(|endpoint| state.avoided_risk_level(&endpoint.node).is_none()) {
        return;
    }
    let mut shares = canary.unwrap_or_else(|| vec![1.0; endpoints.len()]);
    for (share, endpoint) in shares.iter_mut().zip(&*endpoints) {
        *share *= state.avoided_risk_level(&endpoint.node).map_or(1.0, RiskLevel::weight);
    }
    let sum: f64 = shares.iter().sum();
    shares.iter_mut().for_each(|share| *share /= sum);
    for (endpoint, weight) in endpoints.iter_mut().zip(capped_weights(&shares)) {
        endpoint.weight = Some(weight);
    }
}

/// Returns each endpoint's traffic share, if the rollout sets one for its canaries.
fn canary_shares(state: &State, service: &ServiceName, endpoints: &[Endpoint]) -> Option<Vec<f64>> {
    let percent = state.spec.as_ref()?.services.get(service)?.update.traffic?;
    let rollout = &state.services.get(service)?.rollout;
    if rollout.state != RolloutState::Progressing || !matches!(rollout.phase, RolloutPhase::Trial | RolloutPhase::Held)
    {
        return None;
    }
    let is_canary =
        |endpoint: &Endpoint| rollout.advanced.contains(&endpoint.index) || rollout.surge.contains(&endpoint.index);
    let canaries = endpoints.iter().filter(|endpoint| is_canary(endpoint)).count();
    if canaries == 0 || canaries == endpoints.len() {
        return None;
    }
    let share = f64::from(percent.min(100)) / 100.0;
    let new = share / canaries as f64;
    let old = (1.0 - share) / (endpoints.len() - canaries) as f64;
    Some(endpoints.iter().map(|endpoint| if is_canary(endpoint) { new } else { old }).collect())
}

/// Converts `shares`, which sum to 1, to weights. They are blended towards an even split until no replica exceeds its headroom.
fn capped_weights(shares: &[f64]) -> impl Iterator<Item = u16> {
    let loads = shares.iter().map(|share| share * shares.len() as f64);
    let most = loads.clone().fold(HEADROOM, f64::max);
    loads.map(move |load| (EVEN_WEIGHT * (1.0 + (load - 1.0) * (HEADROOM - 1.0) / (most - 1.0))).round() as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_replica_gets_more_than_twice_an_even_share() {
        let weights = |shares: &[f64]| capped_weights(shares).collect::<Vec<_>>();
        assert_eq!(weights(&[0.1, 0.45, 0.45]), [3_000, 13_500, 13_500]);
        assert_eq!(weights(&[0.0, 1.0]), [0, 20_000]);
        assert_eq!(weights(&[1.0, 0.0, 0.0]), [20_000, 5_000, 5_000]);
    }
}
