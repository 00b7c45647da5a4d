mod sums;
#[cfg(test)]
mod tests;

use crate::{InvalidProblem, Kind, NO_DOMAIN, Problem, Service};

type Checked = Result<(), InvalidProblem>;

impl Problem {
    /// Validates the problem: list lengths, index bounds, signs, and that no sum can overflow 64 bits.
    ///
    /// # Errors
    /// The error says what is wrong, and where.
    pub fn check(&self) -> Result<(), InvalidProblem> {
        self.check_nodes()?;
        for (index, balance) in self.balances.iter().enumerate() {
            let place = || format!("balance {index}");
            below(balance.of, self.resources.len(), "resource", place)?;
            below(balance.against, self.resources.len(), "resource", place)?;
            not_negative(balance.target, "target", place)?;
            not_negative(balance.weight, "weight", place)?;
        }
        for (index, label) in self.labels.iter().enumerate() {
            let place = || format!("label {index}");
            length(label.domain_of.len(), self.nodes.len(), "domains of nodes", place)?;
            let domains = label.domain_of.iter().filter(|domain| **domain != NO_DOMAIN);
            for domain in domains {
                below(*domain, label.domains as usize, "domain", place)?;
            }
        }
        self.kinds.iter().enumerate().try_for_each(|(index, kind)| self.check_kind(index, kind))?;
        self.services.iter().enumerate().try_for_each(|(index, service)| self.check_service(index, service))?;
        for (index, replica) in self.replicas.iter().enumerate() {
            let place = || format!("replica {index}");
            below(replica.kind, self.kinds.len(), "kind", place)?;
            replica.start.map_or(Ok(()), |start| below(start, self.nodes.len(), "node", place))?;
        }
        if u32::try_from(self.replicas.len()).is_err() {
            return reject("there are more replicas than 32 bits can count".into());
        }
        self.check_sums()
    }

    /// Checks that a layout has one entry for every replica, and only nodes of the problem.
    pub(crate) fn check_layout(&self, layout: &[Option<u32>]) -> Checked {
        let place = || "the layout".to_owned();
        length(layout.len(), self.replicas.len(), "places", place)?;
        layout.iter().flatten().try_for_each(|node| below(*node, self.nodes.len(), "node", place))
    }

    fn check_nodes(&self) -> Checked {
        for (index, resource) in self.resources.iter().enumerate() {
            not_negative(resource.load_weight, "load weight", || format!("resource {index}"))?;
        }
        for (index, node) in self.nodes.iter().enumerate() {
            let place = || format!("node {index}");
            length(node.capacity.len(), self.resources.len(), "capacities", place)?;
            length(node.soft_capacity.len(), self.resources.len(), "soft capacities", place)?;
            node.capacity.iter().try_for_each(|capacity| not_negative(*capacity, "capacity", place))?;
            node.soft_capacity
                .iter()
                .try_for_each(|soft_capacity| not_negative(*soft_capacity, "soft capacity", place))?;
            if !(0..=1_000_000).contains(&node.size) {
                return reject(format!("{} has size {}; it must be from 0 to 1000000", place(), node.size));
            }
        }
        let moves = || "the cost of moves".to_owned();
        for weight in [self.moves.replica, self.moves.service, self.moves.node] {
            not_negative(weight, "weight", moves)?;
        }
        if let Some(distance) = &self.moves.distance {
            length(distance.len(), self.nodes.len() * self.nodes.len(), "distances", moves)?;
            distance.iter().try_for_each(|distance| not_negative(*distance, "distance", moves))?;
        }
        Ok(())
    }

    fn check_kind(&self, index: usize, kind: &Kind) -> Checked {
        let place = || format!("kind {index}");
        below(kind.service, self.services.len(), "service", place)?;
        length(kind.need.len(), self.resources.len(), "needs", place)?;
        kind.need.iter().try_for_each(|need| not_negative(*need, "need", place))?;
        not_negative(kind.importance, "importance", place)?;
        not_negative(kind.move_cost, "move cost", place)?;
        if !(-1..=1).contains(&kind.fill) {
            return reject(format!("{} has fill {}; it must be -1, 0 or 1", place(), kind.fill));
        }
        for gain in &kind.gains {
            below(gain.label, self.labels.len(), "label", place)?;
        }
        if let Some(greatest) = kind.allowed.as_ref().and_then(crate::BitSet::greatest) {
            below(greatest, self.nodes.len(), "node", place)?;
        }
        let mut keys = kind.exclusive.to_vec();
        keys.sort_unstable();
        match keys.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => reject(format!("{} lists exclusive resource {} twice; list it once", place(), pair[0])),
            None => Ok(()),
        }
    }

    fn check_service(&self, index: usize, service: &Service) -> Checked {
        let place = || format!("service {index}");
        let limits = service.limits.iter().map(|limit| limit.label);
        let labels = limits
            .chain(service.min_domains.iter().map(|min| min.label))
            .chain(service.max_skew.iter().map(|skew| skew.label))
            .chain(service.even.iter().map(|even| even.label))
            .chain(service.traffic.iter().map(|traffic| traffic.label))
            .chain(service.near.iter().chain(&service.apart).map(|link| link.label));
        for label in labels {
            below(label, self.labels.len(), "label", place)?;
        }
        for skew in &service.max_skew {
            let domains = self.labels[skew.label as usize].domains as usize;
            skew.domains.iter().try_for_each(|domain| below(*domain, domains, "domain", place))?;
            let mut eligible = skew.domains.to_vec();
            eligible.sort_unstable();
            if let Some(pair) = eligible.windows(2).find(|pair| pair[0] == pair[1]) {
                return reject(format!("{} has domain {} twice in a skew; name it once", place(), pair[0]));
            }
        }
        service.even.iter().try_for_each(|even| not_negative(even.step, "step", place))?;
        for link in service.near.iter().chain(&service.apart) {
            below(link.service, self.services.len(), "service", place)?;
        }
        for traffic in &service.traffic {
            below(traffic.service, self.services.len(), "service", place)?;
            not_negative(traffic.own.min(traffic.theirs), "traffic", place)?;
            if traffic.service as usize == index {
                return reject(format!("{} has traffic with itself; name another service", place()));
            }
        }
        Ok(())
    }
}

fn reject(reason: String) -> Checked {
    Err(InvalidProblem::new(reason))
}

fn below(index: u32, bound: usize, what: &str, place: impl Fn() -> String) -> Checked {
    if (index as usize) < bound {
        return Ok(());
    }
    reject(format!("{} names {what} {index}, but there are only {bound} (counted from 0)", place()))
}

fn length(found: usize, expected: usize, what: &str, place: impl Fn() -> String) -> Checked {
    if found == expected { Ok(()) } else { reject(format!("{} has {found} {what}; it must have {expected}", place())) }
}

fn not_negative(number: i64, what: &str, place: impl Fn() -> String) -> Checked {
    if number >= 0 { Ok(()) } else { reject(format!("{} has {what} {number}; it must not be less than 0", place())) }
}
