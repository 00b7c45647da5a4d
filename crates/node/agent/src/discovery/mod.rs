//! Service discovery for local replicas, through DNS and endpoint files.

mod endpoint_files;
mod host_names;
mod queried;
mod zone;

pub(crate) use endpoint_files::{EndpointFiles, used_services};
pub(crate) use zone::{Discovery, ReadyEndpoints};
