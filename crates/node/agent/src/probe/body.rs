use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Error, HeaderMap};

/// The maximum body size to read, in bytes.
const MAX_BODY_BYTES: usize = 64 << 10;

/// The maximum length of a body's excerpt in a message, in characters.
const MAX_EXCERPT: usize = 200;

/// Returns the start of a body as one line. It is empty for binary data and for HTML, whose start says nothing.
pub(super) fn excerpt(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(8 * MAX_EXCERPT)]);
    let line: String = text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_EXCERPT).collect();
    let is_binary = line.contains(|c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER);
    if is_binary || line.starts_with('<') { String::new() } else { line }
}

/// Reads up to 64 KiB of a body. Also returns the trailers, if it reaches them.
pub(super) async fn read(mut body: Incoming) -> Result<(Vec<u8>, Option<HeaderMap>), Error> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = match frame {
            // Many servers close the connection without a TLS `close_notify`. Use what was received.
            Err(_) if !bytes.is_empty() => break,
            frame => frame?,
        };
        match frame.into_data() {
            Ok(data) => bytes.extend_from_slice(&data[..data.len().min(MAX_BODY_BYTES - bytes.len())]),
            Err(frame) => return Ok((bytes, frame.into_trailers().ok())),
        }
        if bytes.len() >= MAX_BODY_BYTES {
            break;
        }
    }
    Ok((bytes, None))
}
