//! The endpoints of services, for the replicas of this node: as answers to DNS queries, and as files.

mod endpoint_files;
mod host_names;
mod queried;
mod zone;

pub(crate) use endpoint_files::{EndpointFiles, used_services};
pub(crate) use zone::Discovery;
