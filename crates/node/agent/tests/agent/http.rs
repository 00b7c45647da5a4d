//! Sends GET requests without a library, in the form that the servers use.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::fixture::token;

/// Sends a request for `path` and returns the connection.
pub(crate) async fn send_request(target: SocketAddr, path: &str) -> TcpStream {
    let authorization = format!("Authorization: Bearer {}\r\n", token().of_node("n1").reveal());
    send_request_with(target, path, &authorization).await
}

/// Sends a request for `path` with other lines in its head.
pub(crate) async fn send_request_with(target: SocketAddr, path: &str, head: &str) -> TcpStream {
    let mut stream = TcpStream::connect(target).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {target}\r\nConnection: close\r\n{head}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

/// Returns the status and the body of a response, with its chunks joined.
pub(crate) async fn get(target: SocketAddr, path: &str) -> (u16, Vec<u8>) {
    let mut reply = Vec::new();
    send_request(target, path).await.read_to_end(&mut reply).await.unwrap();
    let end = reply.windows(4).position(|window| window == b"\r\n\r\n").unwrap();
    let head = String::from_utf8_lossy(&reply[..end]).to_ascii_lowercase();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let body = &reply[end + 4..];
    (status, if head.contains("transfer-encoding: chunked") { unchunk(body) } else { body.to_vec() })
}

fn unchunk(mut body: &[u8]) -> Vec<u8> {
    let mut whole = Vec::new();
    loop {
        let end = body.windows(2).position(|window| window == b"\r\n").unwrap();
        let length = usize::from_str_radix(std::str::from_utf8(&body[..end]).unwrap(), 16).unwrap();
        if length == 0 {
            return whole;
        }
        body = &body[end + 2..];
        whole.extend_from_slice(&body[..length]);
        body = &body[length + 2..];
    }
}
