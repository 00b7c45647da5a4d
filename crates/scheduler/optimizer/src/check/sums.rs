use crate::{InvalidProblem, Problem};

/// The limit for sums: a quarter of the range of `i64`, so that two sums and a change still fit.
const MAX_SUM: i128 = 1 << 61;

/// An upper bound for a sum. It saturates instead of overflowing.
#[derive(Debug, Clone, Copy)]
struct SumBound(i128);

impl SumBound {
    fn plus(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    fn times(self, factor: i64) -> Self {
        Self(self.0.saturating_mul(i128::from(factor)))
    }

    fn check(self, what: &str) -> Result<Self, InvalidProblem> {
        if self.0 <= MAX_SUM {
            return Ok(self);
        }
        Err(InvalidProblem::new(format!("{what} can exceed 64 bits; use larger units or smaller weights")))
    }
}

fn sum(numbers: impl Iterator<Item = i64>) -> SumBound {
    numbers.fold(SumBound(0), |sum, number| sum.plus(SumBound(i128::from(number).abs())))
}

impl Problem {
    /// Checks that no sum can exceed 64 bits, whatever the layout.
    pub(super) fn check_sums(&self) -> Result<(), InvalidProblem> {
        let mut cost = SumBound(0);
        let uses: Vec<SumBound> = (0..self.resources.len()).map(|resource| self.max_usage(resource)).collect();
        let mut capacities = Vec::new();
        for (index, (resource, used)) in self.resources.iter().zip(&uses).enumerate() {
            let capacity = sum(self.nodes.iter().map(|node| node.capacity[index]));
            let soft_capacity = sum(self.nodes.iter().map(|node| node.soft_capacity[index]));
            let all = used.plus(capacity).plus(soft_capacity).check(&format!("the sums of resource {index}"))?;
            cost = cost.plus(all.times(resource.load_weight));
            capacities.push(all);
        }
        for balance in &self.balances {
            let expected = capacities[balance.of as usize].times(balance.target).check("a balance")?;
            cost = cost.plus(expected.plus(capacities[balance.against as usize]).times(balance.weight));
        }
        let kinds = || self.replicas.iter().map(|replica| &self.kinds[replica.kind as usize]);
        sum(kinds().map(|kind| kind.importance)).check("the importance of all replicas")?;
        for kind in kinds() {
            cost = cost.plus(sum(kind.gains.iter().map(|gain| gain.points)));
            cost = cost.plus(SumBound(i128::from(kind.move_cost)).times(self.moves.replica));
        }
        let replicas = self.replicas.len() as i64;
        cost = cost.plus(SumBound(replicas.into()).times(self.moves.service));
        let farthest = self.moves.distance.iter().flatten().copied().max().unwrap_or(0);
        cost = cost.plus(SumBound(farthest.into()).times(self.moves.node).times(replicas));
        let mut sizes = vec![0i64; self.services.len()];
        kinds().for_each(|kind| sizes[kind.service as usize] += 1);
        for (service, size) in self.services.iter().zip(sizes.iter().copied()) {
            for traffic in &service.traffic {
                cost = cost.plus(SumBound(traffic.own.into()).times(size));
                cost = cost.plus(SumBound(traffic.theirs.into()).times(sizes[traffic.service as usize]));
            }
            let steps = sum(service.even.iter().map(|even| even.step));
            cost = cost.plus(steps.times(size).times(size));
            let links = (service.near.len() + service.apart.len()) as i64 + 1;
            SumBound(replicas.into())
                .times(replicas)
                .times(links)
                .check("the number of affinity and anti-affinity pairs")?;
        }
        cost.check("the cost")?;
        self.check_fill(&uses)
    }

    /// Returns an upper bound for the usage of a resource on one node.
    fn max_usage(&self, resource: usize) -> SumBound {
        sum(self.replicas.iter().map(|replica| self.kinds[replica.kind as usize].need[resource]))
    }

    /// Checks the cost of fill. It grows with the square of the use, so the bound assumes that all replicas are on the smallest node.
    fn check_fill(&self, uses: &[SumBound]) -> Result<(), InvalidProblem> {
        if self.fill_scale == 0 || self.kinds.iter().all(|kind| kind.fill == 0) {
            return Ok(());
        }
        let share = |(resource, used): (usize, &SumBound)| {
            let capacities = self.nodes.iter().map(|node| node.capacity[resource]);
            let min = capacities.filter(|capacity| *capacity > 0).min();
            min.map_or(0, |min| used.times(1_000_000).0 / i128::from(min) + 1)
        };
        // Each replica's share is the greatest over the resources. So the sum of all shares is at most the sum over all resources.
        let share: i128 = uses.iter().enumerate().map(share).fold(0, i128::saturating_add);
        let share = SumBound(share).check("the share of a node that is used")?;
        let product = SumBound(share.0.saturating_mul(share.0)).times(self.fill_scale.saturating_abs());
        let overflows = product.0 == i128::MAX || product.0 == i128::MIN;
        let cost = if overflows { i128::MAX } else { product.0 / 1_000_000_000_000 };
        SumBound(cost).check("the cost of fill").map(|_| ())
    }
}
