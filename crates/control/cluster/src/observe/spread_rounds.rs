use icefield_api::StateVersion;
use icefield_spec::{Millis, ServiceName, Timestamp};

use crate::State;

/// Schedules spread checks round-robin, a few services per reconcile pass, because a pass blocks heartbeats.
#[derive(Debug, Clone, Default)]
pub(crate) struct SpreadRounds {
    /// The services to check in this pass.
    batch: Vec<ServiceName>,
    /// The service with which the round continues; `None` between rounds.
    next: Option<ServiceName>,
    next_round: Timestamp,
    /// The state's basis at the start of the last round, and the number of rounds that have started with it.
    basis: (StateVersion, u32),
}

impl SpreadRounds {
    const INTERVAL: Millis = Millis::new(5_000);
    /// The number of rounds after which an unchanged cluster is left alone. They outlast the wait for a node that has returned.
    const MAX_ROUNDS: u32 = 8;
    /// The maximum number of services in a batch, and the replica count at which it is full.
    const MAX_SERVICES: usize = 8;
    const MAX_REPLICAS: u32 = 5_000;

    /// Returns the services to check in this pass.
    pub(crate) fn batch(&self) -> &[ServiceName] {
        &self.batch
    }

    /// Selects the batch for the next reconcile pass.
    pub(crate) fn advance(&mut self, state: &State, now: Timestamp) {
        self.batch.clear();
        let Some(spec) = &state.spec else { return };
        let first = self.next.take();
        if first.is_none() && !self.start_round(state.basis, now) {
            return;
        }
        let mut replicas = 0;
        for (name, service) in spec.services.iter().skip_while(|(name, _)| Some(*name) < first.as_ref()) {
            if self.batch.len() >= Self::MAX_SERVICES || replicas >= Self::MAX_REPLICAS {
                self.next = Some(name.clone());
                return;
            }
            // A declared `move_cost` leaves it to `rebalance`.
            if !service.rules.spread.is_empty() && service.rules.move_cost.is_none() && service.is_stateless() {
                self.batch.push(name.clone());
                replicas += service.replicas;
            }
        }
    }

    /// Returns true if a round is due, and counts it.
    fn start_round(&mut self, basis: StateVersion, now: Timestamp) -> bool {
        let rounds = if self.basis.0 == basis { self.basis.1 } else { 0 };
        // The clock may have been set back.
        let is_early = now < self.next_round && self.next_round - now <= Self::INTERVAL;
        if is_early || rounds >= Self::MAX_ROUNDS {
            return false;
        }
        self.basis = (basis, rounds + 1);
        self.next_round = now + Self::INTERVAL;
        true
    }
}
