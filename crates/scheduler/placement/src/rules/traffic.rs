use icefield_spec::{Bytes, Rules};

use super::{POINT, SoftRule};
use crate::engine::{NodeId, ServiceId, State, World};

/// The bytes per second between nodes that cost one point.
const BYTES_PER_POINT: i128 = 1 << 20;

/// Soft rule: a node gains a point for each MiB per second of the traffic with another service that stays on it.
///
/// The replicas of each service share the traffic evenly. So the part that can stay on a node is the smaller of the two
/// services' shares there. A replica of the other service is never counted on for more than its share.
#[derive(Debug, Clone)]
pub(crate) struct Traffic {
    service: ServiceId,
    pub(crate) other: ServiceId,
    /// The bytes per second that the two services have declared together.
    bytes: u64,
}

impl Traffic {
    /// Returns a rule for each service that `service` has traffic with, declared by either of them, sorted by name.
    pub(crate) fn all_of(world: &World, service: ServiceId) -> Vec<Self> {
        let own = world.service(service);
        let named = own.demands.iter().flat_map(|demand| demand.rules.talks_to.keys());
        let named = named.filter_map(|name| world.find_service(name));
        let others = named.chain(own.referenced_by.iter().copied()).filter(|other| *other != service);
        let with =
            |other| Self { service, other, bytes: declared(world, service, other) + declared(world, other, service) };
        let mut all: Vec<Self> = others.map(with).filter(|traffic| traffic.bytes > 0).collect();
        all.sort_by_key(|traffic| &world.service(traffic.other).name);
        all.dedup_by_key(|traffic| traffic.other);
        all
    }

    /// Returns the cost that falls on each replica of the service and on each of the other, in billionths of a point.
    pub(crate) fn shares(&self, world: &World) -> (i64, i64) {
        let cost = i128::from(self.bytes) * i128::from(POINT) / BYTES_PER_POINT;
        let share = |service| (cost / world.service(service).replicas.len().max(1) as i128) as i64;
        (share(self.service), share(self.other))
    }
}

/// Returns the bytes per second that `service` has declared with `other`: the most of any demand that has replicas.
fn declared(world: &World, service: ServiceId, other: ServiceId) -> u64 {
    let demands = world.service(service).demands.iter().filter(|demand| !demand.indexes.is_empty());
    let most = demands.filter_map(|demand| demand.rules.talks_to.get(&world.service(other).name)).max();
    most.map_or(0, |bytes| Rules::MAX_TRAFFIC.min(*bytes).get())
}

impl SoftRule for Traffic {
    fn name(&self, world: &World) -> String {
        format!("traffic with {}", world.service(self.other).name)
    }

    fn points(&self, state: &State, node: NodeId) -> i64 {
        let others = state.tally(self.other).count_on_node(node);
        if others == 0 {
            return 0;
        }
        let (own, theirs) = self.shares(&state.world);
        let taken = own.saturating_mul(state.tally(self.service).count_on_node(node).into());
        (theirs.saturating_mul(others.into()) - taken).clamp(0, own)
    }

    fn upper_bound(&self, state: &State) -> Option<i64> {
        Some(state.tally(self.other).nodes().map(|(node, _)| self.points(state, node)).max().unwrap_or(0))
    }

    fn score_reason(&self, state: &State, node: NodeId) -> String {
        let name = state.world.name(node);
        let other = state.world.service(self.other);
        let there = state.tally(self.other).count_on_node(node);
        let all = other.replicas.len();
        format!(
            "{name} has {there} of {all} replicas of {}; the services exchange {} per second",
            other.name,
            Bytes::new(self.bytes)
        )
    }
}
