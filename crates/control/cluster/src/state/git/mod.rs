//! Hosted git repositories and GitOps sources.

pub(super) mod gitops;
pub(super) mod repositories;
