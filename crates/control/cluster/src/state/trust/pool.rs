//! Machines that join a pool: one token for many of them, their names, and the labels that they report.

use std::collections::BTreeMap;

use icefield_api::PoolLimit;
use icefield_pki::Identity;
use icefield_spec::{FleetNode, MachineFacts, Name, Revision};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::state::{State, TrustRejection};

/// The part of a join token that lets several machines join one pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolGrant {
    /// The pool, and the number of machines.
    pub pool: PoolLimit,
    /// The machines that have joined, by the hashes of their requests. One whose response was lost gets the same name again.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub joined: OrdMap<Revision, Name>,
}

impl PoolGrant {
    /// Checks that one more machine may join.
    pub(super) fn check_limit(&self) -> Result<(), TrustRejection> {
        match self.joined.len() < self.pool.limit as usize {
            true => Ok(()),
            false => Err(TrustRejection::JoinTokenSpent { limit: self.pool.limit }),
        }
    }
}

impl State {
    /// Returns the name of a pool with the lowest number that no machine has, and for which `is_reserved` is false.
    ///
    /// # Errors
    /// The pool is not declared, or has no such name.
    pub fn free_name(&self, pool: &Name, is_reserved: impl Fn(&Name) -> bool) -> Result<Name, TrustRejection> {
        let declared = self.spec.as_deref().and_then(|spec| spec.pools.get(pool));
        let count = declared.ok_or_else(|| TrustRejection::NoPool(pool.clone()))?.count;
        let mut names = (1..=count).filter_map(|number| Name::new(&format!("{pool}-{number}")).ok());
        let free = names.find(|name| !self.is_enrolled(name) && !is_reserved(name));
        free.ok_or_else(|| TrustRejection::PoolFull { pool: pool.clone(), count })
    }

    /// Returns true if a machine has a certificate as the node `name`.
    pub fn is_enrolled(&self, name: &Name) -> bool {
        self.trust.enrolled.contains_key(&Identity::Node(name.clone()))
    }

    /// Checks that `identity` is one of the nodes that `pool` declares.
    pub(super) fn check_member(&self, pool: &Name, identity: &Identity) -> Result<(), TrustRejection> {
        let node = self.spec.as_deref().and_then(|spec| spec.fleet_node(identity.name().as_str()));
        match node.is_some_and(|node| node.pool == Some(pool)) {
            true => Ok(()),
            false => Err(TrustRejection::OtherPool { pool: pool.clone(), name: identity.name().clone() }),
        }
    }

    /// Returns the facts that the machine of a node reported when it joined.
    pub fn facts(&self, node: &Name) -> Option<&MachineFacts> {
        self.trust.enrolled.get(&Identity::Node(node.clone()))?.facts.as_ref()
    }

    /// True if a server has the name of `node`. The roles of an installed machine have one name.
    pub fn is_server(&self, node: &Name) -> bool {
        self.trust.enrolled.contains_key(&Identity::Server(node.clone()))
    }

    /// Returns all labels of a node. A declared label wins over a reported one, and only the machines of pools report any.
    pub fn labels(&self, node: &FleetNode<'_>) -> BTreeMap<String, String> {
        let Some(facts) = node.pool.and_then(|_| self.facts(&node.name)) else { return node.labels() };
        let mut labels = facts.labels();
        labels.extend(node.labels());
        labels
    }
}
