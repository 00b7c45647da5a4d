//! The node's side of the cluster network.
//!
//! Three inputs meet in the `reconciler`: the node's view from the servers (`watcher`), the ready replicas from service discovery, and
//! the local users and ports from the agent's loop. It turns them into the datapath and into the table of `names`. Both outlive the
//! agent, and the view is persisted for a boot without servers.

mod datapath;
mod link;
mod names;
mod probe;
mod reconciler;
mod watcher;

pub(crate) use datapath::NodeDatapath;
pub(crate) use link::{NatDetector, open_link};
pub(crate) use reconciler::{LocalWorkloads, NetworkReconciler, NetworkStatus};
pub(crate) use watcher::NetworkWatcher;
