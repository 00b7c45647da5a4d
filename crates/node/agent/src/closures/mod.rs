//! Fetches closures into the Nix store and manages their GC roots.

mod fetch;
mod store;

pub(crate) use fetch::{ClosureFetcher, FetchedClosure};
pub(crate) use store::{Closures, planned_closures};
