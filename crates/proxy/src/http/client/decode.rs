//! The head of an answer in HTTP/1.1, and the framing of its body (RFC 9112, 6.3 and 7.1). Nothing here does I/O.

use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes, BytesMut};
use httparse::Status;
use hyper::body::Frame;
use hyper::header::{CONNECTION, CONTENT_LENGTH, HeaderName, HeaderValue, TRANSFER_ENCODING};
use hyper::{HeaderMap, Method, Response, StatusCode};

use crate::http::connection::MAX_HEAD;
use crate::http::headers::{has_token, tokens};

/// The most fields in a head, and in trailers.
const MAX_FIELDS: usize = 100;
/// The longest line with the size of a chunk and its extensions, in bytes. The chunk keeps it in memory until the client has read it.
const MAX_SIZE_LINE: usize = 256;

/// The error for bytes that are no answer, or have no certain end.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the replica's answer is malformed")]
pub(in crate::http) struct MalformedAnswer;

/// The head of a final answer, or of one that switches protocols.
pub(super) struct AnswerHead {
    pub(super) response: Response<()>,
    pub(super) framing: Framing,
    /// True if another request may follow the body.
    pub(super) keeps_alive: bool,
}

/// The part of a body that comes next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    /// This many bytes, and then the end.
    Length(u64),
    /// All bytes until the replica closes the connection.
    UntilClose,
    ChunkSize,
    /// This many bytes of a chunk, and then its line break.
    Chunk(u64),
    Trailers,
}

impl AnswerHead {
    /// Takes the head of the answer to a request with `method` from `unread`, and drops interim answers. Returns `None` if more bytes
    /// are needed.
    pub(super) fn take(unread: &mut BytesMut, method: &Method) -> Result<Option<Self>, MalformedAnswer> {
        while !unread.is_empty() {
            let (mut fields, mut parsed) = ([MaybeUninit::uninit(); MAX_FIELDS], httparse::Response::new(&mut []));
            let bytes = &unread[..unread.len().min(MAX_HEAD)];
            let status =
                httparse::ParserConfig::default().parse_response_with_uninit_headers(&mut parsed, bytes, &mut fields);
            let Some(length) = complete(status.map_err(|_| MalformedAnswer)?, bytes, MAX_HEAD)? else { break };
            let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok()).ok_or(MalformedAnswer)?;
            let (is_http11, headers) = (parsed.version == Some(1), header_map(parsed.headers)?);
            unread.advance(length);
            if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
                return Self::new(status, is_http11, headers, method).map(Some);
            }
        }
        Ok(None)
    }

    fn new(status: StatusCode, is_http11: bool, headers: HeaderMap, method: &Method) -> Result<Self, MalformedAnswer> {
        // Many programs answer HEAD with a body after all. If it came late, it would be taken for the answer to the next client.
        let is_last = method == Method::HEAD || status.is_informational();
        let mut keeps_alive = is_http11 && !is_last && !has_token(&headers, &CONNECTION, "close");
        let framing = if status.is_informational() || status == StatusCode::NO_CONTENT {
            Framing::END
        } else if method == Method::HEAD || status == StatusCode::NOT_MODIFIED {
            // The header is passed on to the client, so it must be valid.
            content_length(&headers)?;
            Framing::END
        } else if headers.contains_key(TRANSFER_ENCODING) {
            // With any other coding, the proxy would remove its name without decoding it.
            let mut codings = tokens(&headers, &TRANSFER_ENCODING);
            let is_chunked = codings.next().is_some_and(|coding| coding.eq_ignore_ascii_case(b"chunked"));
            if !is_http11 || !is_chunked || codings.next().is_some() {
                return Err(MalformedAnswer);
            }
            keeps_alive &= !headers.contains_key(CONTENT_LENGTH);
            Framing::ChunkSize
        } else {
            content_length(&headers)?.map_or(Framing::UntilClose, Framing::Length)
        };
        let mut response = Response::new(());
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Ok(Self { response, framing, keeps_alive: keeps_alive && framing != Framing::UntilClose })
    }
}

impl Framing {
    /// The state after the last byte of a body.
    pub(super) const END: Self = Self::Length(0);

    /// Takes the next frame of the body from `unread`. Returns `None` at the [end](Self::END), and if more bytes are needed.
    pub(super) fn take(&mut self, unread: &mut BytesMut) -> Result<Option<Frame<Bytes>>, MalformedAnswer> {
        while !unread.is_empty() {
            match self {
                Self::Length(0) => break,
                Self::Chunk(0) if unread[..] == *b"\r" => break,
                Self::Chunk(0) if unread.starts_with(b"\r\n") => {
                    unread.advance(2);
                    *self = Self::ChunkSize;
                }
                Self::Chunk(0) => return Err(MalformedAnswer),
                Self::Length(left) | Self::Chunk(left) => {
                    let length = unread.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
                    *left -= length as u64;
                    return Ok(Some(take_data(unread, length)));
                }
                Self::UntilClose => return Ok(Some(take_data(unread, unread.len()))),
                Self::ChunkSize => match take_chunk_size(unread)? {
                    Some(0) => *self = Self::Trailers,
                    Some(size) => *self = Self::Chunk(size),
                    None => break,
                },
                Self::Trailers => {
                    let Some(trailers) = take_trailers(unread)? else { break };
                    *self = Self::END;
                    return Ok((!trailers.is_empty()).then(|| Frame::trailers(trailers)));
                }
            }
        }
        Ok(None)
    }
}

fn take_data(unread: &mut BytesMut, length: usize) -> Frame<Bytes> {
    Frame::data(if length == unread.len() { std::mem::take(unread) } else { unread.split_to(length) }.freeze())
}

fn take_chunk_size(unread: &mut BytesMut) -> Result<Option<u64>, MalformedAnswer> {
    let bytes = &unread[..unread.len().min(MAX_SIZE_LINE)];
    // The parser reads an empty line as zero, and lets an extension go on after a bare line feed.
    let line = bytes.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
    let status = httparse::parse_chunk_size(line).map_err(|_| MalformedAnswer)?;
    if !line.first().is_some_and(u8::is_ascii_hexdigit) || status.is_partial() && line.ends_with(b"\n") {
        return Err(MalformedAnswer);
    }
    let Some((length, size)) = complete(status, line, MAX_SIZE_LINE)? else { return Ok(None) };
    unread.advance(length);
    Ok(Some(size))
}

fn take_trailers(unread: &mut BytesMut) -> Result<Option<HeaderMap>, MalformedAnswer> {
    let (bytes, mut fields) = (&unread[..unread.len().min(MAX_HEAD)], [httparse::EMPTY_HEADER; MAX_FIELDS]);
    let status = httparse::parse_headers(bytes, &mut fields).map_err(|_| MalformedAnswer)?;
    let Some((length, fields)) = complete(status, bytes, MAX_HEAD)? else { return Ok(None) };
    if bytes[..length].split_inclusive(|byte| *byte == b'\n').any(|line| !line.ends_with(b"\r\n")) {
        return Err(MalformedAnswer);
    }
    let trailers = header_map(fields)?;
    unread.advance(length);
    Ok(Some(trailers))
}

/// Returns the result of parsing `bytes`; `None` if more are needed, and an error if that would be more than `limit`.
fn complete<T>(status: Status<T>, bytes: &[u8], limit: usize) -> Result<Option<T>, MalformedAnswer> {
    match status {
        Status::Complete(parsed) => Ok(Some(parsed)),
        Status::Partial if bytes.len() < limit => Ok(None),
        Status::Partial => Err(MalformedAnswer),
    }
}

/// Copies the fields. Values that shared the buffer would keep all of it alive in the header table of a client of HTTP/2.
fn header_map(fields: &[httparse::Header<'_>]) -> Result<HeaderMap, MalformedAnswer> {
    let mut headers = HeaderMap::with_capacity(fields.len());
    for field in fields {
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(|_| MalformedAnswer)?;
        headers.append(name, HeaderValue::from_bytes(field.value).map_err(|_| MalformedAnswer)?);
    }
    Ok(headers)
}

/// Returns the length that the headers give. If they give several, all must be the same.
fn content_length(headers: &HeaderMap) -> Result<Option<u64>, MalformedAnswer> {
    let mut length = None;
    for digits in tokens(headers, &CONTENT_LENGTH) {
        // `parse` would also take a sign.
        let digits = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'));
        let given: u64 = digits.and_then(|digits| digits.parse().ok()).ok_or(MalformedAnswer)?;
        if *length.get_or_insert(given) != given {
            return Err(MalformedAnswer);
        }
    }
    Ok(length)
}
