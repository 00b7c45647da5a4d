use std::future::poll_fn;
use std::pin::pin;

use icefield_api::ErrorCode;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

use crate::error::ApiError;

/// Runs a long computation on a thread where it does not block other tasks.
pub(crate) async fn blocking<T: Send + 'static>(compute: impl FnOnce() -> T + Send + 'static) -> Result<T, ApiError> {
    icefield_raft::blocking(compute).await.map_err(|error| {
        tracing::error!(%error, "cannot compute a response; this is a bug in Icefield");
        ApiError::new(ErrorCode::Internal, "internal server error; see the server log")
    })
}

/// Runs a future that may compute for a long time between its waits. The other tasks move to another thread meanwhile.
///
/// Unlike [`blocking`], this leaves no work running when it is dropped. So a client that disconnects does not get its slot back while the
/// server still computes for it.
pub(crate) async fn may_block<F: Future>(future: F) -> F::Output {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return future.await;
    }
    let mut future = pin!(future);
    poll_fn(|context| block_in_place(|| future.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_it_computes() {
        let computation = may_block(async {
            tokio::task::yield_now().await;
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            receiver.recv_timeout(Duration::from_secs(10))
        });
        assert_eq!(tokio::spawn(computation).await.unwrap(), Ok(()));
    }
}
