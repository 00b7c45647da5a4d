use icefield_optimizer as search;

use super::Lowering;
use crate::rules::Traffic;

impl Lowering<'_> {
    /// Adds the traffic between services, once for each pair.
    pub(super) fn traffic(&mut self) {
        let world = &self.state.world;
        let label = self.problem.labels.len() as u32;
        for (service, number) in &self.services {
            for traffic in Traffic::all_of(world, *service) {
                let other = self.services[&traffic.other];
                if *number < other {
                    let (own, theirs) = traffic.shares(world);
                    let made =
                        search::Traffic { service: other, label, own: self.cost(own), theirs: self.cost(theirs) };
                    self.problem.services[*number as usize].traffic.push(made);
                }
            }
        }
        if self.problem.services.iter().any(|service| !service.traffic.is_empty()) {
            let domains = self.problem.nodes.len() as u32;
            self.problem.labels.push(search::Label { domain_of: (0..domains).collect(), domains });
        }
    }
}
