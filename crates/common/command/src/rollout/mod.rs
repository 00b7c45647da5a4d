//! Watches a rollout from the client's side. The leader's decisions are in `icefield-cluster`.

mod failure_logs;
mod progress;
mod scope;
mod status_follower;
mod websites;

pub use failure_logs::LogSource;
pub use progress::{FailedObject, Failure, Progress, Tally, Unfinished, progress, service_progress};
pub use scope::{RolloutScope, RolloutWatch, selected_base};
pub use status_follower::StatusFollower;
pub use websites::{Website, websites};
