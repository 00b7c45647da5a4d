use std::path::PathBuf;

use axum::Router;
use icefield_api::{EvaluateRequest, EvaluateResponse};
use icefield_spec::Spec;

/// Evaluates Starlark files, given the applied spec. It may block, and must be safe with any files.
pub type Evaluator = fn(EvaluateRequest, Option<Spec>) -> EvaluateResponse;

/// Optional server components that the binary supplies.
#[derive(Debug, Clone, Default)]
pub struct Extras {
    /// Unauthenticated routes, at `/` and under `/dashboard/`.
    pub pages: Router,
    /// The evaluation of files that are dropped on the dashboard.
    pub evaluator: Option<Evaluator>,
    /// A PEM file with the CAs that are trusted for servers outside the cluster.
    pub authorities: PathBuf,
    /// The directories with the executables that are allowed as alert receivers.
    pub alert_programs: Vec<PathBuf>,
    /// The address of the chrony that knows the error of this machine's clock.
    pub chrony: Option<std::net::SocketAddr>,
    /// True if the whole cluster is on a developer's machine; see [`Spec::make_gateways_local`].
    pub is_local: bool,
    /// True if applied specs lose their default waiting times; see [`Spec::skip_default_waits`].
    pub skips_waits: bool,
}

impl Extras {
    /// Returns true if a path is one of those for [`Self::pages`].
    pub(crate) fn is_page(path: &str) -> bool {
        path == "/" || path.starts_with("/dashboard/")
    }
}
