/// A hard rule that a layout violates, and by how much.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The violated rule.
    pub rule: Rule,
    /// The number of units above the capacity, or of replicas or domains that are too many or too few.
    pub by: i64,
}

/// A hard rule, with the objects that it applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rule {
    /// A node's usage of a resource, including transient usage by moved replicas, is within its capacity.
    Capacity {
        /// The node index.
        node: u32,
        /// The resource index.
        resource: u32,
    },
    /// A replica is on a node that its kind allows.
    Allowed {
        /// The replica index.
        replica: u32,
    },
    /// An exclusive resource of a node is taken only once.
    Exclusive {
        /// The node index.
        node: u32,
        /// The exclusive resource.
        key: u32,
    },
    /// The number of a service's replicas in a domain is within the limit.
    Limit {
        /// The service index.
        service: u32,
        /// The topology label.
        label: u32,
    },
    /// Enough domains have a replica of a service.
    MinDomains {
        /// The service index.
        service: u32,
        /// The topology label.
        label: u32,
    },
    /// The skew of a service's replicas across domains is within the limit.
    Skew {
        /// The service index.
        service: u32,
        /// The topology label.
        label: u32,
    },
    /// Each replica of a service has one of another service in its domain.
    Near {
        /// The service index.
        service: u32,
        /// The affinity target.
        other: u32,
        /// The topology label.
        label: u32,
    },
    /// No replica of a service is in a domain with replicas of another service.
    Apart {
        /// The service index.
        service: u32,
        /// The anti-affinity target.
        other: u32,
        /// The topology label.
        label: u32,
    },
}
