use serde::{Deserialize, Serialize};

use crate::BitSet;

/// The domain of a node that does not have the label.
pub const NO_DOMAIN: u32 = u32::MAX;

/// A numeric placement problem. Everything is referenced by index.
///
/// All sums must fit in 64 bits: [`Problem::check`] rejects a problem in which one may not.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Problem {
    /// The resource types.
    pub resources: Vec<Resource>,
    /// The candidate nodes.
    pub nodes: Vec<Node>,
    /// Pairs of resources that should stay free in proportion.
    pub balances: Vec<Balance>,
    /// The topology labels, each of which partitions the nodes into domains.
    pub labels: Vec<Label>,
    /// The kinds of identical replicas.
    pub kinds: Vec<Kind>,
    /// The services: groups of replicas that share constraints.
    pub services: Vec<Service>,
    /// The replicas to place.
    pub replicas: Vec<Replica>,
    /// The cost of moves.
    pub moves: Moves,
    /// The cost of a node that is fully used by replicas with [`Kind::fill`] 1. With −1 it is a gain.
    ///
    /// The share of a node is the greatest of use / capacity over the resources that [fill](Resource::fills) it, in
    /// millionths, rounded down. A node costs `fill_scale` × its share × the sum over its replicas of (fill × the share
    /// of that replica alone) / 10^12. This is multiplied by [`Node::size`] / 10^6. Both results are rounded toward zero.
    pub fill_scale: i64,
}

/// A quantifiable node resource.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Resource {
    /// True if a replica that has moved also uses it on the node that it left.
    pub transient: bool,
    /// The cost of each unit that is used above a node's [soft capacity](Node::soft_capacity).
    pub load_weight: i64,
    /// True if the resource counts towards node utilization; see [`Problem::fill_scale`].
    pub fills: bool,
}

/// A node and its capacity.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Node {
    /// The capacity for each resource, which must not be exceeded.
    pub capacity: Box<[i64]>,
    /// The amount of each resource that can be used at no cost.
    pub soft_capacity: Box<[i64]>,
    /// The node's size in millionths of the largest node. The cost of its utilization is reduced accordingly.
    pub size: i64,
}

/// A cost of `weight` × max(0, `target` × free(`of`) − free(`against`)) on every node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Balance {
    /// The resource that is stranded unless `against` is free too.
    pub of: u32,
    /// The resource without which free capacity of `of` is stranded.
    pub against: u32,
    /// The number of units of `against` that should be free for each free unit of `of`.
    pub target: i64,
    /// The cost of each missing unit.
    pub weight: i64,
}

/// A topology label, which partitions the nodes into domains.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Label {
    /// The domain of each node, or [`NO_DOMAIN`].
    pub domain_of: Vec<u32>,
    /// The number of domains.
    pub domains: u32,
}

/// A kind of identical replicas.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Kind {
    /// The service that the replicas belong to.
    pub service: u32,
    /// The resource requests of one replica.
    pub need: Box<[i64]>,
    /// The cost of leaving one replica unplaced. It is compared before all other costs.
    pub importance: i64,
    /// The nodes that the replicas may be on; `None` for all nodes.
    pub allowed: Option<BitSet>,
    /// The domains that the replicas prefer.
    pub gains: Vec<Gain>,
    /// Resources that only one replica per node can hold, such as fixed ports.
    pub exclusive: Box<[u32]>,
    /// 1 to balance the use of the nodes, −1 to pack the replicas on few nodes, 0 if neither matters.
    pub fill: i64,
    /// The cost of moving one replica; it is multiplied by [`Moves::replica`].
    pub move_cost: i64,
}

impl Default for Kind {
    /// Creates a kind with no resource requests, no node restrictions and importance 1.
    fn default() -> Self {
        Self {
            service: 0,
            need: Box::default(),
            importance: 1,
            allowed: None,
            gains: Vec::new(),
            exclusive: Box::default(),
            fill: 0,
            move_cost: 0,
        }
    }
}

/// A preference: each replica in this domain takes `points` off the cost.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Gain {
    /// The topology label.
    pub label: u32,
    /// The index of the preferred topology domain.
    pub domain: u32,
    /// The points that are taken off the cost. Negative points add to it.
    pub points: i64,
}

/// The rules of a group of replicas.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Service {
    /// The maximum number of replicas per domain.
    pub limits: Vec<Limit>,
    /// The minimum number of occupied domains.
    pub min_domains: Vec<MinDomains>,
    /// The maximum difference in replica count between domains.
    pub max_skew: Vec<Skew>,
    /// The costs of uneven spreading.
    pub even: Vec<Even>,
    /// Affinity: each replica needs a replica of the other service in its domain. With self-affinity, all replicas must be in one domain.
    pub near: Vec<Link>,
    /// Anti-affinity: the two services must not share a domain. With self-anti-affinity, each domain holds at most one replica.
    pub apart: Vec<Link>,
    /// The gains from sharing domains with other services.
    pub traffic: Vec<Traffic>,
}

/// Traffic with another service. A domain with a replicas of this service and b of the other takes min(a × `own`,
/// b × `theirs`) off the cost: the traffic that can stay in it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Traffic {
    /// The other service, which must not be this one.
    pub service: u32,
    /// The topology label.
    pub label: u32,
    /// The part of the traffic's cost that falls on each replica of this service.
    pub own: i64,
    /// The part of the traffic's cost that falls on each replica of the other service.
    pub theirs: i64,
}

/// A limit of `max` replicas of the service in each domain. None may be on a node without the label.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Limit {
    /// The topology label.
    pub label: u32,
    /// The maximum number of replicas per domain.
    pub max: u32,
}

/// A minimum of `count` domains that have a replica of the service. While not all replicas are placed, one domain for
/// each placed replica is enough.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MinDomains {
    /// The topology label.
    pub label: u32,
    /// The minimum number of domains.
    pub count: u32,
}

/// A max-skew constraint on the replica counts of the eligible domains. Nodes without the label are excluded.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Skew {
    /// The topology label.
    pub label: u32,
    /// The maximum skew.
    pub skew: u32,
    /// The eligible domains.
    pub domains: Box<[u32]>,
}

/// A soft spread constraint. A domain with k replicas costs `step` × k (k − 1) / 2. A replica on a node without the label costs `step` ×
/// the service's replica count.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Even {
    /// The topology label.
    pub label: u32,
    /// The cost of each pair of replicas in the same domain.
    pub step: i64,
}

/// The target service and topology label of an affinity or anti-affinity rule.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Link {
    /// The other service.
    pub service: u32,
    /// The topology label.
    pub label: u32,
}

/// A replica to place.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Replica {
    /// The replica's kind.
    pub kind: u32,
    /// The node that the replica runs on now, from which moves are counted; `None` for a new replica.
    pub start: Option<u32>,
    /// True if the search may move the replica.
    pub movable: bool,
}

/// The cost weights for moving replicas off their initial nodes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Moves {
    /// The cost for each unit of [`Kind::move_cost`] of every moved replica.
    pub replica: i64,
    /// The cost for each moved replica of the service that has the most of them.
    pub service: i64,
    /// The cost for each unit of distance of every moved replica.
    pub node: i64,
    /// The node distance matrix in row-major order; `None` to ignore distance.
    pub distance: Option<Box<[i64]>>,
}
