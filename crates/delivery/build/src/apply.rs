//! The steps of an apply that the CLI, `icefield dev` and the git pipeline share.

use std::sync::atomic::{AtomicBool, Ordering};

use icefield_api::{ApplyRequest, ApplyResponse, TraceParent};
use icefield_cache::Packages;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_nix::{Nix, NixConfig};
use icefield_spec::Spec;

use crate::packages::{self, SendError};

/// The sources of what a spec refers to, and the other settings of an apply.
#[derive(Default)]
pub struct ApplyOptions<'a> {
    /// The store with the spec's packages; by default the user's.
    pub packages: Option<Packages>,
    /// The Nix whose store has the spec's closures; `None` if the nodes get them in another way.
    pub nix: Option<NixConfig>,
    /// Receives a line for each upload.
    pub report: Option<&'a dyn Fn(&str)>,
    /// Cancels the apply if it is set by the end of the uploads.
    pub cancel: Option<&'a AtomicBool>,
    /// The span that the trace of the rollout continues.
    pub trace: Option<TraceParent>,
}

/// Uploads what the cluster lacks of a request's spec, and applies it. [`RolloutWatch`](icefield_command::rollout::RolloutWatch) can then
/// follow the rollout.
///
/// # Errors
/// An upload has failed, the cluster has rejected the request, or it was cancelled.
pub async fn apply(
    client: &Client,
    request: &ApplyRequest,
    options: &ApplyOptions<'_>,
) -> Result<ApplyResponse, SendError> {
    upload(client, &request.spec, options).await?;
    if options.cancel.is_some_and(|cancel| cancel.load(Ordering::Relaxed)) {
        return Err(SendError::Other(CommandError::new("cancelled; nothing was changed")));
    }
    client.apply_traced(request, options.trace).await.map_err(SendError::Client)
}

/// Uploads the packages and closures of `spec` that the cluster lacks.
///
/// # Errors
/// One of them cannot be read or stored.
pub async fn upload(client: &Client, spec: &Spec, options: &ApplyOptions<'_>) -> Result<(), SendError> {
    // Without Nix, the spec was built elsewhere.
    let nix = options
        .nix
        .clone()
        .filter(|_| !packages::closures_of(spec).is_empty())
        .and_then(|config| Nix::find(config).ok());
    // A spec without either must not need a state directory.
    if spec.packages().is_empty() && nix.is_none() {
        return Ok(());
    }
    let report = options.report.unwrap_or(&|_| {});
    let store = options.packages.clone().map_or_else(packages::open, Ok).map_err(SendError::Other)?;
    packages::send_from(&store, client, spec.packages(), report).await?;
    match nix {
        Some(nix) => packages::publish(client, (&nix, &store), spec, report).await.map_err(SendError::Other),
        None => Ok(()),
    }
}
