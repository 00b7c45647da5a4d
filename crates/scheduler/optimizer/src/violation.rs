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
    /// A node's capacity for a resource is not exceeded by what its replicas use and what is held for replicas that have left.
    Capacity {
        /// The node.
        node: u32,
        /// The resource.
        resource: u32,
    },
    /// A replica is on a node that its kind allows.
    Allowed {
        /// The replica.
        replica: u32,
    },
    /// An exclusive resource of a node is taken only once.
    Exclusive {
        /// The node.
        node: u32,
        /// The exclusive resource.
        key: u32,
    },
    /// The number of a service's replicas in a domain is within the limit.
    Limit {
        /// The service.
        service: u32,
        /// The topology label.
        label: u32,
    },
    /// Enough domains have a replica of a service.
    MinDomains {
        /// The service.
        service: u32,
        /// The topology label.
        label: u32,
    },
    /// The numbers of a service's replicas in the domains do not differ too much.
    Skew {
        /// The service.
        service: u32,
        /// The topology label.
        label: u32,
    },
    /// Each replica of a service has one of another service in its domain.
    Near {
        /// The service.
        service: u32,
        /// The affinity target.
        other: u32,
        /// The topology label.
        label: u32,
    },
    /// No replica of a service is in a domain with replicas of another service.
    Apart {
        /// The service.
        service: u32,
        /// The anti-affinity target.
        other: u32,
        /// The topology label.
        label: u32,
    },
}
