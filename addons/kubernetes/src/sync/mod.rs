//! Acts on what Prometheus knows of a cluster.
//!
//! A pass keeps no state of its own: it replays the history that it needs. So it can run from anywhere, be interrupted, and be repeated.

mod locality;
mod reservations;
mod risks;

use icefield::CommandError;
use icefield_spec::Millis;

use crate::Kubernetes;
use crate::prometheus::{Prometheus, now};

/// Marks nodes at risk, shifts Istio's traffic away from their zones, and reserves capacity for the replicas that are forecast within
/// `ahead`. `report` gets a line for each change, and for each thing that could not be done.
///
/// # Errors
/// Prometheus or the API server fails. What was not reached stays as it is.
pub(crate) async fn sync(
    api: &Kubernetes,
    prometheus: &Prometheus,
    ahead: Millis,
    report: &mut dyn FnMut(String),
) -> Result<(), CommandError> {
    let now = now();
    let nodes = risks::mark_nodes(api, prometheus, now, report).await?;
    locality::shift_weights(api, &nodes, report).await?;
    reservations::reserve(api, prometheus, now, ahead, report).await
}
