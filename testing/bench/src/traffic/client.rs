//! The clients: h2load for a full load, and one of our own for requests at even intervals.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use super::testbed::{CLIENT, Testbed};
use crate::Failure;

/// Runs h2load, and returns the number of its requests. None may fail.
pub(super) fn h2load(testbed: &Testbed, arguments: &str) -> Result<f64, Failure> {
    let words: Vec<&str> = std::iter::once("h2load").chain(arguments.split_whitespace()).collect();
    let text = String::from_utf8(testbed.command((CLIENT, 1), &words).output()?.stdout)?;
    let count = |what: &str| text.split(what).next()?.rsplit(' ').next()?.parse::<u32>().ok();
    match (count(" succeeded"), count(" failed")) {
        (Some(succeeded @ 1..), Some(0)) => Ok(succeeded.into()),
        _ => Err(format!("h2load {arguments}: {text}").into()),
    }
}

/// A client with one connection and no retries.
pub(super) struct LoadClient {
    address: SocketAddr,
    stream: Option<BufReader<TcpStream>>,
}

impl LoadClient {
    pub(super) const fn new(address: SocketAddr) -> Self {
        Self { address, stream: None }
    }

    /// Sends a request and reads its response, which must have the status 200.
    pub(super) fn get(&mut self) -> io::Result<()> {
        let mut stream = self.stream.take().map_or_else(|| TcpStream::connect(self.address).map(BufReader::new), Ok)?;
        stream.get_ref().set_read_timeout(Some(Duration::from_secs(10)))?;
        stream.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: bench.test\r\n\r\n")?;
        let mut head = String::new();
        while stream.read_line(&mut head)? > 2 {}
        head.make_ascii_lowercase();
        let length = head.split("content-length: ").nth(1).and_then(|rest| rest.lines().next()?.parse().ok());
        let length = if head.starts_with("http/1.1 200") { length } else { None };
        stream.read_exact(&mut vec![
            0;
            length.ok_or_else(|| io::Error::other(
                head.lines().next().unwrap_or("no response")
            ))?
        ])?;
        self.stream = if head.contains("connection: close") { None } else { Some(stream) };
        Ok(())
    }

    /// Sends a request every `interval` for as long as `should_continue`. Returns the time of each in milliseconds, or its error.
    pub(super) fn repeat(&mut self, interval: Duration, should_continue: impl Fn() -> bool) -> Vec<io::Result<f64>> {
        let start = Instant::now();
        let mut results = Vec::new();
        while should_continue() {
            std::thread::sleep((interval * results.len() as u32).saturating_sub(start.elapsed()));
            let sent = Instant::now();
            results.push(self.get().map(|()| sent.elapsed().as_secs_f64() * 1e3));
        }
        results
    }
}
