use std::panic::resume_unwind;
use std::sync::OnceLock;

use reqwest::{RequestBuilder, Response};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// Sends a request to a party that may be hostile, such as a node or a team's log sink.
///
/// The connection runs on a dedicated thread. HTTP lets a server send endless informational responses such as `100 Continue`, and the
/// library parses megabytes of them without yielding. On the caller's thread, that would stall Raft messages or an agent's heartbeats.
///
/// Dropping the future ends the request. Do not use the request's client in any other way, because it reuses connections.
///
/// # Errors
/// Those of [`RequestBuilder::send`].
pub async fn send_untrusted(request: RequestBuilder) -> Result<Response, reqwest::Error> {
    let Some(runtime) = runtime() else { return request.send().await };
    // A set aborts its tasks when it is dropped.
    let mut task = JoinSet::new();
    task.spawn_on(async move { request.send().await }, runtime.handle());
    let joined = task.join_next().await.expect("the set has a task");
    // The runtime never ends, so the task was not cancelled.
    joined.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}

/// Returns the runtime for these connections, which starts with the first of them. Returns `None` while it cannot start.
fn runtime() -> Option<&'static Runtime> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if RUNTIME.get().is_none() {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name("untrusted").enable_all().build().ok()?;
        if let Err(second) = RUNTIME.set(runtime) {
            second.shutdown_background();
        }
    }
    RUNTIME.get()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::thread;
    use std::time::Duration;

    use rustix::time::{ClockId, clock_gettime};

    use super::*;
    use crate::{Http, HttpOptions};

    #[tokio::test]
    async fn endless_1xx_responses_do_not_block_the_caller() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = thread::spawn(move || {
            let (mut connection, _) = listener.accept().unwrap();
            assert!(connection.read(&mut [0; 1024]).unwrap() > 0);
            let responses = b"HTTP/1.1 100 Continue\r\n\r\n".repeat(1_000);
            while connection.write_all(&responses).is_ok() {
                thread::sleep(Duration::from_millis(5));
            }
        });
        let request = Http::new(HttpOptions::default(), None).client().get(url);
        let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
        let before = used();
        assert!(tokio::time::timeout(Duration::from_secs(1), send_untrusted(request)).await.is_err());
        assert!(used() - before < Duration::from_millis(30), "{:?}", used() - before);
        // The server ends when the connection is closed.
        server.join().unwrap();
    }
}
