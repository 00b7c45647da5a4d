use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinError;

/// Runs work that may take long on a thread where it does not block other tasks.
///
/// On a single-threaded runtime it runs the work at once. The order of events then depends on nothing but the clock, so
/// that a simulation gives the same result each time.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if is_single() { Ok(work()) } else { tokio::task::spawn_blocking(work).await }
}

/// Returns true if this runtime is single-threaded.
pub(crate) fn is_single() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread
}
