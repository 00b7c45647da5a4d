use crate::Demand;

/// The replicas of a service that a rule counts.
///
/// While a service has a parallel set of replicas, as in a blue/green rollout, only one of the two sets will survive, so each is spread
/// independently. Otherwise all replicas are in the main set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum ReplicaSubset {
    /// All replicas.
    #[default]
    All,
    /// The main set, while a parallel set exists.
    Main,
    /// The temporary second set of replicas, as in a blue/green rollout.
    Parallel,
}

impl ReplicaSubset {
    /// Returns the set of replicas that the rules of `demand` count.
    pub(crate) fn of(demand: &Demand, has_parallel_set: bool) -> Self {
        match (has_parallel_set, demand.beside) {
            (false, _) => Self::All,
            (true, false) => Self::Main,
            (true, true) => Self::Parallel,
        }
    }

    /// True if this subset includes replicas with this value of [`Demand::beside`].
    pub(crate) const fn counts(self, beside: bool) -> bool {
        match self {
            Self::All => true,
            Self::Main => !beside,
            Self::Parallel => beside,
        }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{ReplicaIndex, Spread};

    use crate::examples::{spread, three, with};
    use crate::fleet::Fleet;

    /// Returns the number of replicas with these indexes on each node after solving.
    fn counts(fleet: &Fleet, indexes: std::ops::Range<u32>) -> Vec<usize> {
        let after = fleet.after(&fleet.solve()).placement;
        let on = |node| after.iter().filter(|(id, at)| indexes.contains(&id.index.get()) && at.node == node).count();
        fleet.hosts.keys().map(|node| on(node.clone())).collect()
    }

    #[test]
    fn parallel_replica_set_is_spread_independently() {
        let mut fleet = three();
        // All of the service's own replicas are in zone a, as if there had been no other zone when they were placed.
        for (replica, node) in [("web/0", "n1"), ("web/1", "n1"), ("web/2", "n2"), ("web/3", "n2")] {
            fleet.put(replica, node, "one", &[]);
        }
        let even = Spread { max_skew: Some(1), ..Spread::over("zone") };
        let own = with(|web| {
            web.indexes = ReplicaIndex::first(4).collect();
            web.rules.spread = vec![even.clone()];
        });
        let beside = with(|web| {
            web.indexes = (4..8).map(ReplicaIndex::new).collect();
            web.beside = true;
            web.rules.spread = vec![even];
        });
        fleet.add_service("web", [own.clone(), beside]);
        assert_eq!(counts(&fleet, 4..8), [1, 1, 2], "two in each zone, as if the others were not there");
        assert_eq!(counts(&fleet, 0..4), [2, 2, 0]);
        let one = |indexes: std::ops::Range<u32>, beside| {
            with(|web| {
                web.indexes = indexes.map(ReplicaIndex::new).collect();
                web.beside = beside;
                web.rules.spread = vec![spread("node", Some(1))];
            })
        };
        let mut fleet = three();
        fleet.add_service("web", [one(0..3, false), one(3..6, true)]);
        assert_eq!((counts(&fleet, 0..3), counts(&fleet, 3..6)), (vec![1, 1, 1], vec![1, 1, 1]));
        fleet.add_service("web", [one(0..3, false), one(3..6, false)]);
        assert_eq!(counts(&fleet, 0..6), [1, 1, 1], "no node has two otherwise");
    }
}
