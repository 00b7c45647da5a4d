//! Measures the round-trip time to another node.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use icefield_api::RoundTrips;

/// The number of round trips, and the delay between them.
const PROBE_COUNT: usize = 5;
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Measures the RTT to `peer` with TCP handshakes. The peer's kernel completes them, so agent load does not skew the result and no extra
/// port is needed. It blocks.
pub(super) fn measure(peer: &str) -> Option<RoundTrips> {
    // A peer that cannot be reached has no round trip time.
    let address = peer.to_socket_addrs().ok()?.next()?;
    let trip = |_| {
        std::thread::sleep(PROBE_INTERVAL);
        let start = Instant::now();
        let connection = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok()?;
        let took = start.elapsed().as_secs_f32();
        // A reset leaves no socket in TIME_WAIT.
        rustix::net::sockopt::set_socket_linger(&connection, Some(Duration::ZERO)).ok()?;
        Some(took)
    };
    // The first round trip includes ARP or neighbour discovery.
    let mut times = (0..=PROBE_COUNT).map(trip).collect::<Option<Vec<f32>>>()?.split_off(1);
    let jitter = times.windows(2).map(|pair| (pair[1] - pair[0]).abs()).sum::<f32>() / (PROBE_COUNT - 1) as f32;
    times.sort_by(f32::total_cmp);
    Some(RoundTrips { time: times[PROBE_COUNT / 2], jitter })
}
