//! Counts the bytes in outbound tunnels, and reports their rates to the agent through a file.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use icefield_spec::{Flow, ServiceName};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The interval between writes of the traffic report.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The time constant of the rate's moving average, in seconds: older traffic decays to 37 % in this time.
const DECAY_SECS: f64 = 20.0;
/// The minimum rate for a flow to be reported, in bytes per second.
const MIN_RATE: f64 = 1_024.0;

/// The counter of each caller and called service.
static COUNTERS: Mutex<BTreeMap<(ServiceName, ServiceName), Counter>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Counter {
    /// The bytes transferred since the last report.
    bytes: Arc<AtomicU64>,
    rate: f64,
}

/// A socket whose bytes are counted.
pub(crate) struct CountedSocket {
    pub(crate) socket: TcpStream,
    bytes: Arc<AtomicU64>,
}

impl CountedSocket {
    pub(super) fn new(socket: TcpStream, caller: &ServiceName, service: &ServiceName) -> Self {
        let bytes = Arc::clone(&COUNTERS.lock().entry((caller.clone(), service.clone())).or_default().bytes);
        Self { socket, bytes }
    }

    fn count(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.bytes.fetch_add(bytes as u64, Relaxed);
        }
        written
    }
}

impl AsyncRead for CountedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(context, buffer);
        self.count(read.map_ok(|()| buffer.filled().len() - before)).map_ok(drop)
    }
}

impl AsyncWrite for CountedSocket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.count(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, parts);
        self.count(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

/// Keeps the file up to date while there is traffic; never returns. The agent ignores a file that is old.
pub(crate) async fn report_traffic() {
    loop {
        let began = Instant::now();
        tokio::time::sleep(REPORT_INTERVAL).await;
        let flows = take_flows(began.elapsed().as_secs_f64());
        if !flows.is_empty()
            && let Ok(Err(error)) = tokio::task::spawn_blocking(move || super::report::write(Flow::FILE, &flows)).await
        {
            tracing::warn!(throttled = true, %error, "cannot write the traffic report for the agent");
        }
    }
}

/// Adds the bytes of the last `seconds` to the rates, and returns the largest flows.
fn take_flows(seconds: f64) -> Vec<Flow> {
    let mut flows = Vec::new();
    COUNTERS.lock().retain(|(caller, service), Counter { bytes, rate }| {
        let recent = bytes.swap(0, Relaxed) as f64 / seconds;
        *rate = recent + (*rate - recent) * (-seconds / DECAY_SECS).exp();
        flows.extend((*rate >= MIN_RATE).then(|| Flow {
            caller: caller.clone(),
            service: service.clone(),
            rate: *rate as u64,
        }));
        *rate >= MIN_RATE || Arc::strong_count(bytes) > 1
    });
    flows.sort_by_key(|flow| std::cmp::Reverse(flow.rate));
    flows.truncate(Flow::MAX_PER_NODE);
    flows
}
