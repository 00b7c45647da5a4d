use icefield_placement::Demand;
use icefield_spec::ServiceName;

use super::basic;
use crate::placement::fleet::{name, service};
use crate::placement::timed_engine::TimedEngine;

/// The number of replicas that are added at a time.
pub(super) const BATCH: u32 = 500;

/// Services that grow by a batch of replicas at a time, one service after the other, until all have their full size.
pub(super) struct Batches {
    whole: Vec<u32>,
    at: usize,
    replicas: u32,
}

impl Batches {
    pub(super) fn new(whole: Vec<u32>) -> Self {
        Self { whole, at: 0, replicas: 0 }
    }

    /// Returns the full sizes of the services that have reached them.
    pub(super) fn whole(&self) -> &[u32] {
        &self.whole[..self.at]
    }

    /// Adds the next batch. Returns `false` if there is none left.
    pub(super) fn ask(&mut self, engine: &mut TimedEngine) -> bool {
        let mut left = BATCH;
        while left > 0 && self.at < self.whole.len() {
            let more = left.min(self.whole[self.at] - self.replicas);
            self.replicas += more;
            left -= more;
            let number = self.at as u32;
            let (name, demand) = asked(number, self.replicas);
            engine.set_service(&name, vec![demand]);
            if self.replicas == self.whole[self.at] {
                self.at += 1;
                self.replicas = 0;
            }
        }
        left < BATCH
    }
}

/// Returns the name and the demand of the service `number` with this many replicas.
pub(super) fn asked(number: u32, replicas: u32) -> (ServiceName, Demand) {
    let service = service(number, replicas, basic::CPU, basic::MEMORY);
    (name("service", number), Demand::whole(&service))
}
