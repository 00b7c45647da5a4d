//! The pkt-line format: a length of four hex digits, which includes itself, followed by the payload.

use std::io::Read;

use crate::PushError;

/// The flush-pkt, which terminates a list.
pub(crate) const FLUSH: &[u8] = b"0000";

/// The maximum payload of a sent packet, in bytes. The protocol allows slightly more.
pub(super) const MAX_PAYLOAD: usize = 60_000;

/// Encodes at most [`MAX_PAYLOAD`] bytes as a pkt-line.
pub(crate) fn packet(data: impl AsRef<[u8]>) -> Vec<u8> {
    let data = data.as_ref();
    [format!("{:04x}", data.len() + 4).as_bytes(), data].concat()
}

/// Reads a pkt-line as text, without the trailing newline; `None` for [`FLUSH`].
pub(super) fn read_line(input: &mut dyn Read) -> Result<Option<String>, PushError> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = std::str::from_utf8(&length).ok().and_then(|digits| usize::from_str_radix(digits, 16).ok());
    let mut data = match length {
        Some(0) => return Ok(None),
        Some(length @ 4..) => vec![0; length - 4],
        _ => return Err(PushError::rejected("git protocol error: invalid pkt-line")),
    };
    input.read_exact(&mut data)?;
    Ok(Some(String::from_utf8_lossy(data.strip_suffix(b"\n").unwrap_or(&data)).into_owned()))
}
