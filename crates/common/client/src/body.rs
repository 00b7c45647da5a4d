use bytes::{Bytes, BytesMut};
use reqwest::Response;

/// The maximum size of a trust response in bytes: enough for 100,000 revoked certificates.
pub(crate) const MAX_TRUST_BYTES: usize = 16 << 20;
/// The maximum size of an error response in bytes.
pub(crate) const MAX_ERROR_BYTES: usize = 64 << 10;

/// Reads a response body up to `max_bytes`. A longer one is truncated, and then fails to parse.
///
/// The other end may be anyone who has got hold of a certificate, so use this for every body that is read as a whole.
///
/// # Errors
/// The connection was lost.
pub async fn read_body(mut response: Response, max_bytes: usize) -> Result<Bytes, reqwest::Error> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await?
        && body.len() + chunk.len() <= max_bytes
    {
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::thread;

    use super::*;
    use crate::{Http, HttpOptions};

    #[tokio::test]
    async fn an_endless_body_is_cut_off() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        thread::spawn(move || {
            let (mut connection, _) = listener.accept().unwrap();
            // A response is only accepted after its request.
            assert!(connection.read(&mut [0; 1024]).unwrap() > 0);
            connection.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            while connection.write_all(&[b' '; 4096]).is_ok() {}
        });
        let response = Http::new(HttpOptions::default(), None).client().get(url).send().await.unwrap();
        let body = read_body(response, 100_000).await.unwrap();
        assert!((1..=100_000).contains(&body.len()), "{}", body.len());
    }
}
