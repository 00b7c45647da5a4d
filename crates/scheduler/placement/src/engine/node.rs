use std::sync::Arc;

use icefield_spec::Name;

use crate::Host;

/// A node in the scheduler's index. It may be referenced by name without existing in the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) name: Name,
    /// The node's capacity, labels and state; `None` if the node does not exist.
    pub(crate) host: Option<Arc<Host>>,
}
