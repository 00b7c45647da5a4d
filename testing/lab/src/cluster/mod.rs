//! Clusters of real processes on this machine, for tests and benchmarks. Like any test, they report failures by panicking.

#![allow(clippy::print_stderr, reason = "a failed test tells what it saw")]

mod dev;
mod environment;
mod local;

use std::time::{Duration, Instant};

pub use self::dev::DevCluster;
pub use self::environment::{Outcome, TestEnvironment, built_program, example};
pub use self::local::LocalCluster;

/// The timeout for waits in tests. It is generous, for slow machines.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` is true.
pub fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "waited in vain for {what}");
        back_off(start);
    }
}

/// Sleeps between two polls of a wait that began at `start`. Most polls start a process, and must leave the CPUs to the cluster.
fn back_off(start: Instant) {
    std::thread::sleep((start.elapsed() / 4).clamp(Duration::from_millis(50), Duration::from_millis(300)));
}

/// Sends an HTTP request with the header lines `more` over a new connection. Returns the status, or 0, and the body.
pub fn request_with(url: &str, method: &str, more: &str, body: &str) -> (u16, String) {
    use std::io::{Read, Write};
    let rest = url.strip_prefix("http://").unwrap();
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    // As in browsers and curl, the subdomains of localhost need no DNS.
    let address =
        host.split_once(".localhost:").map_or_else(|| host.to_owned(), |(_, port)| format!("127.0.0.1:{port}"));
    let Ok(mut stream) = std::net::TcpStream::connect(address) else { return (0, String::new()) };
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let head = format!(
        "{method} /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Type: application/json\r\n{more}Content-Length: {}\r\n\r\n",
        body.len()
    );
    if stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body.as_bytes())).is_err() {
        return (0, String::new());
    }
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let code = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
    (code, answer.split_once("\r\n\r\n").map_or(String::new(), |(_, body)| body.to_owned()))
}
