//! Percent-encodes the bytes in HTTP/1 request targets that most servers accept but hyper rejects, as in `/?query=up{job="web"}`.
//!
//! This has to happen before hyper sees them, so it must know where each request starts. It follows only canonical framing. After anything
//! else it leaves the rest of the connection alone, so it can never change a body. hyper remains the only judge of what is valid.

use std::io::BufRead as _;

/// The number of bytes at the start of each line that are examined.
const LINE_PREFIX: usize = 48;

/// The position in a stream of requests.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Position {
    #[default]
    Method,
    Path,
    Query,
    Header,
    /// Inside a body, or a chunk with its CRLF, with this many bytes left.
    Data(u64),
    ChunkSize,
    Trailer,
    /// After an upgrade, trailers or unusual framing.
    Unknown,
}

/// The escaping state of one connection.
#[derive(Default)]
pub(super) struct TargetEscaper {
    position: Position,
    /// The first [`LINE_PREFIX`] bytes of the current line.
    line: Vec<u8>,
    /// True if the current line so far ends with CR.
    ends_with_cr: bool,
    content_length: u64,
    is_chunked: bool,
}

impl TargetEscaper {
    pub(super) const fn is_in_body(&self) -> bool {
        matches!(self.position, Position::Data(_))
    }

    /// Processes the next bytes of the connection. Returns their replacement; `None` if they need none.
    pub(super) fn escape(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let mut rejected = Vec::new();
        let mut at = 0;
        while at < input.len() && self.position != Position::Unknown {
            let rest = &input[at..];
            if let Position::Data(left) = self.position {
                let taken = left.min(rest.len() as u64);
                self.position = self.data(left - taken);
                at += taken as usize;
                continue;
            }
            let end = find_line_feed(rest);
            let part = &rest[..end.unwrap_or(rest.len())];
            if matches!(self.position, Position::Method | Position::Path | Position::Query) {
                self.scan_request_line(part, at, &mut rejected);
            }
            self.line.extend_from_slice(&part[..part.len().min(LINE_PREFIX - self.line.len())]);
            self.ends_with_cr = part.last().map_or(self.ends_with_cr, |last| *last == b'\r');
            if end.is_some() {
                self.position = self.after_line().unwrap_or(Position::Unknown);
                self.line.clear();
                self.ends_with_cr = false;
            }
            at += part.len() + 1;
        }
        (!rejected.is_empty()).then(|| percent_encode(input, &rejected))
    }

    /// Adds the offsets of the bytes to escape to `rejected`. `part` starts at `offset`.
    fn scan_request_line(&mut self, part: &[u8], mut offset: usize, rejected: &mut Vec<usize>) {
        for chunk in part.utf8_chunks() {
            for byte in chunk.valid().bytes() {
                match (self.position, byte) {
                    (Position::Method, b' ') => self.position = Position::Path,
                    (Position::Path, b'?') => self.position = Position::Query,
                    (Position::Path, b'<' | b'>' | b'`') | (Position::Query, b'<' | b'>' | b'"') => {
                        rejected.push(offset)
                    }
                    _ => {}
                }
                offset += 1;
            }
            if self.position != Position::Method {
                rejected.extend(offset..offset + chunk.invalid().len());
            }
            offset += chunk.invalid().len();
        }
    }

    const fn data(&self, left: u64) -> Position {
        match left {
            0 if self.is_chunked => Position::ChunkSize,
            0 => Position::Method,
            _ => Position::Data(left),
        }
    }

    /// Returns the position after the current line; `None` if that is uncertain.
    fn after_line(&mut self) -> Option<Position> {
        if !self.ends_with_cr {
            return None;
        }
        let is_empty = self.line == b"\r";
        match self.position {
            Position::Method | Position::Trailer if is_empty => Some(Position::Method),
            Position::Path | Position::Query => {
                self.content_length = 0;
                self.is_chunked = false;
                Some(Position::Header)
            }
            Position::Header if is_empty && self.is_chunked => Some(Position::ChunkSize),
            Position::Header if is_empty => Some(self.data(self.content_length)),
            Position::Header if self.value_of("upgrade:").is_some() => None,
            Position::Header => {
                // hyper closes the connection unless the last coding is `chunked`, and if lengths differ.
                self.is_chunked |= self.value_of("transfer-encoding:").is_some();
                if let Some(digits) = self.value_of("content-length:") {
                    self.content_length = number(digits, 10)?;
                }
                Some(Position::Header)
            }
            Position::ChunkSize => match number(&self.line, 16)? {
                0 => Some(Position::Trailer),
                size => size.checked_add(2).map(Position::Data),
            },
            _ => None,
        }
    }

    fn value_of(&self, name: &str) -> Option<&[u8]> {
        let (start, value) = self.line.split_at_checked(name.len())?;
        start.eq_ignore_ascii_case(name.as_bytes()).then_some(value)
    }
}

fn find_line_feed(bytes: &[u8]) -> Option<usize> {
    // Unlike `position`, this searches whole words at a time. Cookies make lines of kilobytes.
    let mut reader = bytes;
    let last = reader.skip_until(b'\n').ok()?.checked_sub(1)?;
    (bytes[last] == b'\n').then_some(last)
}

/// Parses the rest of a line. Without its CR, it was longer than [`LINE_PREFIX`].
fn number(rest: &[u8], radix: u32) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(rest.strip_suffix(b"\r")?.trim_ascii()).ok()?, radix).ok()
}

fn percent_encode(input: &[u8], offsets: &[usize]) -> Vec<u8> {
    let mut output = Vec::with_capacity(input.len() + 2 * offsets.len());
    let mut copied = 0;
    for &offset in offsets {
        output.extend_from_slice(&input[copied..offset]);
        output.extend_from_slice(percent_encoding::percent_encode_byte(input[offset]).as_bytes());
        copied = offset + 1;
    }
    output.extend_from_slice(&input[copied..]);
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    const RAW: &str = "GET /<\"`?<\"` HTTP/1.1\r\nA: <\"\r\n\r\n";
    const ESCAPED: &str = "GET /%3C\"%60?%3C%22` HTTP/1.1\r\nA: <\"\r\n\r\n";

    #[track_caller]
    fn assert_escapes(input: &str, expected: &str) {
        for size in 1..=input.len() {
            let mut escaper = TargetEscaper::default();
            let reads = input.as_bytes().chunks(size);
            let output: Vec<u8> =
                reads.flat_map(|read| escaper.escape(read).unwrap_or_else(|| read.to_vec())).collect();
            assert_eq!(String::from_utf8(output).unwrap(), expected, "reads of {size} bytes");
        }
    }

    #[test]
    fn targets_are_escaped_and_bodies_are_not() {
        let length = RAW.len();
        for rest in [
            "\r\n\r\n".to_owned(),
            format!("content-LENGTH:\t{length} \r\n\r\n{RAW}"),
            format!("Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n{RAW}\r\n1\r\n\n\r\n0\r\n\r\n"),
            format!("Transfer-Encoding: chunked\r\nContent-Length: 4\r\n\r\n{length:x}\r\n{RAW}\r\n0\r\n\r\n"),
        ] {
            let post = format!("POST / HTTP/1.1\r\n{rest}");
            assert_escapes(&format!("{RAW}{post}{RAW}{RAW}"), &format!("{ESCAPED}{post}{ESCAPED}{ESCAPED}"));
        }
        assert_eq!(TargetEscaper::default().escape(b"GET /\xc3\xa4\xe4 ").unwrap(), b"GET /\xc3\xa4%E4 ");
    }

    #[test]
    fn nothing_is_changed_after_unusual_framing() {
        for rest in [
            "Upgrade: tcp\r\n\r\n",
            "Content-Length: 99\n\r\n",
            &format!("Content-Length: {:060}\r\n\r\n", 99),
            "Transfer-Encoding: chunked\r\n\r\nff;a\r\n",
            "Transfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n",
            "Transfer-Encoding: chunked\r\n\r\n0\r\nA: b\r\n\r\n",
        ] {
            let input = format!("POST / HTTP/1.1\r\n{rest}{RAW}");
            assert_escapes(&input, &input);
        }
    }
}
