use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Body;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use crate::accept::wait_for_shutdown;
use crate::write_timeout::WriteTimeout;
use crate::{ConnectionSlot, HttpService, Limits};

/// The grace period for an unauthenticated client's open requests after the authentication timeout.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the requests of a connection, whose client must authenticate by `until`.
pub(crate) async fn exchange<S, B>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    http2: bool,
    service: S,
    limits: &Limits,
    slot: Arc<ConnectionSlot>,
    until: Instant,
    mut shutdown: watch::Receiver<bool>,
) where
    S: HttpService<B>,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let stream = TokioIo::new(WriteTimeout::new(stream, limits.write_timeout));
    // Authenticated clients need no timer, and most connections are theirs.
    let mut authentication = (!slot.is_authenticated()).then(|| Box::pin(sleep_until(until)));
    // HTTP/1.1 and HTTP/2 only differ in their types.
    macro_rules! run {
        ($connection:expr) => {{
            let mut connection = Box::pin($connection);
            loop {
                tokio::select! {
                    served = connection.as_mut() => break served,
                    () = due(&mut authentication) => {
                        authentication = None;
                        if !slot.is_authenticated() {
                            connection.as_mut().graceful_shutdown();
                            break timeout(SHUTDOWN_TIMEOUT, connection).await.unwrap_or(Ok(()));
                        }
                    }
                    () = wait_for_shutdown(&mut shutdown) => {
                        connection.as_mut().graceful_shutdown();
                        break connection.await;
                    }
                }
            }
        }};
    }
    let served = match &limits.http2 {
        Some(limits2) if http2 => {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder
                .timer(TokioTimer::new())
                .max_concurrent_streams(limits2.streams)
                .max_header_list_size(limits.head_bytes)
                .keep_alive_interval(limits2.ping_interval)
                .keep_alive_timeout(limits2.ping_timeout);
            match limits2.window {
                None => builder.adaptive_window(true),
                // The connection's window has room for the bodies of all requests. Otherwise requests that wait, and
                // whose bodies nobody reads yet, could block the bodies of the other requests.
                Some(window) => builder
                    .initial_stream_window_size(window)
                    .initial_connection_window_size(window.saturating_mul(limits2.streams)),
            };
            run!(builder.serve_connection(stream, service))
        }
        _ => {
            let mut builder = http1::Builder::new();
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(limits.head_timeout)
                .max_headers(limits.headers)
                .max_buf_size(limits.buffer);
            run!(builder.serve_connection(stream, service))
        }
    };
    if let Err(error) = served {
        tracing::debug!(%error, "connection closed early");
    }
}

/// Completes when the timer expires, or never if there is none.
async fn due(timer: &mut Option<Pin<Box<Sleep>>>) {
    match timer {
        Some(timer) => timer.await,
        None => std::future::pending().await,
    }
}
