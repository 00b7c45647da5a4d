use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinError;

/// Runs slow work on the blocking thread pool.
///
/// On a single-threaded runtime the work runs inline, which keeps simulations deterministic.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if is_single_threaded() { Ok(work()) } else { tokio::task::spawn_blocking(work).await }
}

/// Returns true if this runtime is single-threaded.
pub(crate) fn is_single_threaded() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread
}
