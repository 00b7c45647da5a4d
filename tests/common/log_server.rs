//! Fake log sinks with fault injection.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

/// The behaviour of a [`LogServer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SinkBehavior {
    /// Accepts everything.
    Healthy,
    /// Rejects any request that contains this string.
    Rejecting(&'static str),
    /// Responds that it is overloaded.
    Busy,
    /// Accepts everything, but never finishes the response.
    Endless,
}

/// An HTTP server that keeps the requests that it has accepted.
pub(crate) struct LogServer {
    pub(crate) address: SocketAddr,
    behavior: Arc<Mutex<SinkBehavior>>,
    accepted: Arc<Mutex<Vec<(String, Value)>>>,
}

impl LogServer {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let behavior = Arc::new(Mutex::new(SinkBehavior::Healthy));
        let accepted = Arc::new(Mutex::new(Vec::new()));
        let server = Self { address, behavior: Arc::clone(&behavior), accepted: Arc::clone(&accepted) };
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let behavior = Arc::clone(&behavior);
                let accepted = Arc::clone(&accepted);
                std::thread::spawn(move || serve(&stream, &behavior, &accepted));
            }
        });
        server
    }

    pub(crate) fn set(&self, behavior: SinkBehavior) {
        *self.behavior.lock() = behavior;
    }

    /// Returns the lowercased head and the body of each accepted request.
    pub(crate) fn accepted(&self) -> Vec<(String, Value)> {
        self.accepted.lock().clone()
    }
}

/// Serves a connection until it closes.
fn serve(mut stream: &TcpStream, behavior: &Mutex<SinkBehavior>, accepted: &Mutex<Vec<(String, Value)>>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head).ok()? == 0 {
                return None;
            }
        }
        let head = head.to_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0);
        let mut body = vec![0; length];
        reader.read_exact(&mut body).ok()?;
        let text = String::from_utf8(body).unwrap();
        let behavior = *behavior.lock();
        let answer = match behavior {
            SinkBehavior::Rejecting(word) if text.contains(word) => {
                "400 Bad Request\r\nContent-Length: 9\r\n\r\nit is bad"
            }
            SinkBehavior::Healthy | SinkBehavior::Rejecting(_) | SinkBehavior::Endless => {
                accepted.lock().push((head, serde_json::from_str(&text).unwrap()));
                if behavior == SinkBehavior::Endless {
                    "200 OK\r\n\r\n"
                } else {
                    "200 OK\r\nContent-Length: 2\r\n\r\n{}"
                }
            }
            SinkBehavior::Busy => "503 Service Unavailable\r\nContent-Length: 4\r\n\r\nbusy",
        };
        stream.write_all(format!("HTTP/1.1 {answer}").as_bytes()).ok()?;
        if behavior == SinkBehavior::Endless {
            loop {
                stream.write_all(&[b' '; 1024]).ok()?;
            }
        }
    }
}

/// Starts a syslog server for TCP. Returns its address, and the messages that it will get.
pub(crate) fn syslog_tcp() -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let messages = Arc::new(Mutex::new(Vec::new()));
    let got = Arc::clone(&messages);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(stream);
            let mut length = Vec::new();
            while reader.read_until(b' ', &mut length).is_ok_and(|read| read > 0) {
                let number: usize = String::from_utf8(std::mem::take(&mut length)).unwrap().trim().parse().unwrap();
                let mut message = vec![0; number];
                reader.read_exact(&mut message).unwrap();
                got.lock().push(String::from_utf8(message).unwrap());
            }
        }
    });
    (address, messages)
}

/// Starts a syslog server for UDP, like [`syslog_tcp`].
pub(crate) fn syslog_udp() -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let messages = Arc::new(Mutex::new(Vec::new()));
    let got = Arc::clone(&messages);
    std::thread::spawn(move || {
        let mut buffer = [0; 1 << 16];
        while let Ok(length) = socket.recv(&mut buffer) {
            got.lock().push(String::from_utf8_lossy(&buffer[..length]).into_owned());
        }
    });
    (address, messages)
}
