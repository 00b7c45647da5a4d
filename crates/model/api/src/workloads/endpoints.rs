use std::collections::{BTreeMap, BTreeSet};

use icefield_plan::Endpoint;
use icefield_spec::{Millis, Name, ReplicaIndex, Revision, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Endpoints;
use crate::protocol::bounded;

/// The response to a watch on one service's endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceEndpoints {
    /// The index, which rises with every change of the list. A watch waits for one greater than a given index. 0 if
    /// this server does not know it yet.
    pub index: u64,
    /// The endpoints and their hash.
    #[serde(flatten)]
    pub endpoints: Endpoints,
}

/// The endpoints of all services, as a full snapshot or a delta.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointChanges {
    /// The schema version of the response.
    pub schema: u32,
    /// The cluster's name; absent before the first apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Name>,
    /// The cursor to send with the next request, to get only later changes.
    pub cursor: EndpointCursor,
    /// True for a full snapshot, in which unlisted services do not exist. False for a delta.
    pub full: bool,
    /// The endpoints, by service.
    pub services: BTreeMap<ServiceName, Vec<Endpoint>>,
    /// The services that no longer exist.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub gone: BTreeSet<ServiceName>,
}

/// A position in the changes of endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointCursor {
    /// The leader's term. Each leader has its own index.
    pub epoch: u64,
    /// The index, which rises with every change.
    pub index: u64,
}

/// A long poll for changes to the endpoints of some services. It identifies the client's state by hashes, so any server can serve it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointWatch {
    /// The known [`EndpointUpdate::directory`].
    pub directory: Option<Revision>,
    /// The services to watch, each with the hash of its known endpoints.
    #[serde(deserialize_with = "bounded::map::<_, _, _, { EndpointWatch::MAX_SERVICES }>")]
    pub services: BTreeMap<ServiceName, Option<Revision>>,
    /// The maximum time to wait for a change; at most five minutes.
    pub wait: Millis,
}

impl EndpointWatch {
    /// The maximum number of services of one request.
    pub const MAX_SERVICES: usize = 50_000;
}

/// The response to an [`EndpointWatch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointUpdate {
    /// The cluster's name; absent before the first apply.
    pub cluster: Option<Name>,
    /// True if the cluster is so large that only the requested services are sent. Otherwise all are.
    pub on_demand: bool,
    /// The hash of the two values above and of the names of all services.
    pub directory: Revision,
    /// The names of all services; absent if the directory is unchanged, or if `name_changes` has the delta.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub names: Option<BTreeSet<ServiceName>>,
    /// The changes since the known directory. They are only sent if both directories are on demand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_changes: Option<NameChanges>,
    /// The services whose endpoints differ from the watcher's cached copy.
    pub services: BTreeMap<ServiceName, EndpointDelta>,
}

/// The delta between two sets of services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NameChanges {
    /// The services that are new.
    pub added: BTreeSet<ServiceName>,
    /// The services that are gone.
    pub removed: BTreeSet<ServiceName>,
}

impl NameChanges {
    /// Compares two sets.
    pub fn between(before: &BTreeSet<ServiceName>, after: &BTreeSet<ServiceName>) -> Self {
        Self { added: after - before, removed: before - after }
    }

    /// Applies the delta to `before`.
    pub fn apply(self, before: &BTreeSet<ServiceName>) -> BTreeSet<ServiceName> {
        before.difference(&self.removed).cloned().chain(self.added).collect()
    }

    /// Reverts the delta on `after`.
    pub fn revert(&self, after: &BTreeSet<ServiceName>) -> BTreeSet<ServiceName> {
        after.difference(&self.added).chain(&self.removed).cloned().collect()
    }
}

/// The delta between two lists of a service's endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointDelta {
    /// The hash of the list that it starts from; absent for an empty one.
    pub from: Option<Revision>,
    /// The hash of the resulting list.
    pub to: Revision,
    /// The endpoints that are new or have changed.
    pub set: Vec<Endpoint>,
    /// The indexes of the endpoints that are gone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<ReplicaIndex>,
}

impl EndpointDelta {
    /// Compares two lists, which are sorted by index.
    pub fn between(before: Option<&Endpoints>, after: &Endpoints) -> Self {
        fn find(list: &[Endpoint], index: ReplicaIndex) -> Option<&Endpoint> {
            list.get(list.binary_search_by_key(&index, |endpoint| endpoint.index).ok()?)
        }
        let old = before.map_or(&[][..], |before| &before.endpoints);
        let set = after.endpoints.iter().filter(|endpoint| find(old, endpoint.index) != Some(endpoint));
        let removed =
            old.iter().map(|endpoint| endpoint.index).filter(|index| find(&after.endpoints, *index).is_none());
        Self {
            from: before.map(|before| before.revision),
            to: after.revision,
            set: set.cloned().collect(),
            removed: removed.collect(),
        }
    }

    /// Applies the delta; `None` if it is not based on `known`.
    pub fn apply(self, known: Option<&Endpoints>) -> Option<Endpoints> {
        let old = match self.from {
            Some(from) => known.filter(|known| known.revision == from)?.endpoints.as_slice(),
            None => &[],
        };
        let mut all: BTreeMap<_, _> =
            old.iter().cloned().chain(self.set).map(|endpoint| (endpoint.index, endpoint)).collect();
        for index in &self.removed {
            all.remove(index);
        }
        Some(Endpoints { revision: self.to, endpoints: all.into_values().collect() })
    }
}
