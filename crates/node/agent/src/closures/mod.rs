//! The closures that replicas run from: fetching them into the Nix store, and keeping them there as long as they are needed.

mod fetch;
mod store;

pub(crate) use fetch::{ClosureFetcher, FetchedClosure};
pub(crate) use store::{Closures, planned_closures};
